"""Expands placeholders such as `{{.Task.Slot}}` in a task's spec and files. The node does this before it starts the task.

As an extension to Docker's placeholders, `{{index .Task.Secrets "db-password"}}` and `.Task.Configs` expand to the path
of a file, for programs that take it as an argument. The content is never inserted, because command lines are
world-readable.

`swarm.model.templates` decides which strings are templates. This module supplies the values of a `Workload`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from attrs import evolve

from swarm.executors.base import ExecutorError, Workload
from swarm.model.one_off import apply_overrides
from swarm.model.specs import ContainerSpec, FileReference
from swarm.model.templates.context import build_context
from swarm.model.templates.files import build_lookup_tables, describe_file_error, expand_file_content
from swarm.model.templates.specs import expand_spec
from swarm.model.templates.specs import validate_templates as validate_templates
from swarm.model.text.templates import TemplateError, TemplateLimitError, TemplateValue
from swarm.model.text.templates import expand_template as expand_template  # executors of others import it from here

FILES_GROWTH_BYTES_MAX = 16 << 20
"""The maximum number of bytes that expansion may add to a task's files. The node keeps them in memory."""


def build_template_values(workload: Workload) -> dict[str, TemplateValue]:
    """Return the values of a task's placeholders as nested mappings, such as `values["Service"]["Name"]`."""
    in_container = isinstance(workload.spec.task.runtime, ContainerSpec)
    return build_context(
        workload.spec,
        service_id=str(workload.service_id),
        node_id=str(workload.node_id),
        hostname=workload.hostname or workload.description.hostname,
        platform=workload.description.platform,
        task_id=str(workload.task_id),
        task_name=workload.name,
        slot=workload.slot,
        locate_file=lambda use: use.container_path if in_container else workload.path_of(use),
    )


def expand_workload(workload: Workload) -> Workload:
    """Return the workload with all placeholders expanded, and with the overrides of a one-off task applied. Raises an
    `ExecutorError` that names the location of an invalid placeholder.
    """
    try:
        spec = expand_spec(workload.spec, build_template_values(workload))
    except TemplateError as error:
        raise ExecutorError(str(error)) from None
    return evolve(workload, spec=spec if workload.one_off is None else apply_overrides(spec, workload.one_off))


def expand_file(workload: Workload, use: FileReference, contents: Mapping[FileReference, bytes]) -> bytes:
    """Return the content of one templated secret or config. See `expand_files`."""
    return dict(expand_files(workload, [use], contents))[use]


def expand_files(
    workload: Workload, templates: Collection[FileReference], contents: Mapping[FileReference, bytes]
) -> Iterator[tuple[FileReference, bytes]]:
    """Yield each of the `templates` with its expanded content for this task. `contents` holds all of the task's files.

    In addition to the usual placeholders, `{{env "NAME"}}` expands to one of the task's environment variables, and
    `{{secret "NAME"}}` and `{{config "NAME"}}` to its other files, by name or target. Raises `ExecutorError`, whose
    message never includes secret data.
    """
    if not templates:
        return
    tables = build_lookup_tables(expand_workload(workload).spec, contents)
    values, growth = build_template_values(workload), 0
    for use in templates:
        try:
            data = expand_file_content(contents[use], values, tables)
            growth += len(data) - len(contents[use])
            if growth > FILES_GROWTH_BYTES_MAX:
                raise TemplateLimitError(
                    f"expanding templates adds more than {FILES_GROWTH_BYTES_MAX >> 20} MiB to the task's secrets and configs"
                )
        except TemplateError as error:
            raise ExecutorError(describe_file_error(use.kind, use.name, error)) from None
        yield use, data
