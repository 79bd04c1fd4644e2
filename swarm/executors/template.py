"""Expands placeholders such as `{{.Task.Slot}}` in a task's spec. The node does this before it starts the task.

As in Docker, placeholders work in the environment, hostname, and mounts of containers. They also work in a container's
command, but many programs use the same braces themselves, so an argument with an unknown placeholder is passed through
unchanged.

As an extension to Docker's placeholders, `{{index .Task.Secrets "db-password"}}` and `.Task.Configs` expand to the path
of a file, for programs that take it as an argument. The content is never inserted, because command lines are
world-readable.

All strings in a spec share one `ExpansionBudget`, and each templated file has its own. The managers admit a spec with a smaller
budget than the nodes use, which leaves a margin for longer values on the node and for specs that earlier releases
stored.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from difflib import get_close_matches

from attrs import evolve, field, frozen

from swarm.executors.base import ExecutorError, Workload
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.one_off import apply_overrides
from swarm.model.rules.containers import PATH_LENGTH_MAX
from swarm.model.rules.limits import list_template_strings
from swarm.model.specs import ContainerSpec, FileReference, Mount, ProcessSpec, ServiceSpec
from swarm.model.states import FileKind
from swarm.model.text.quote import truncate_input
from swarm.model.text.templates import (
    ENV_FUNCTION_NAME,
    ExpansionBudget,
    LookupTables,
    TemplateError,
    TemplateLimitError,
    TemplateValue,
)
from swarm.model.text.templates import expand_template as expand_template  # executors of others import it from here
from swarm.moved import add_released_names

ADMISSION_EXPANSION_STEPS_MAX = 10_000
"""The maximum number of template expansion steps that the leader allows for one spec. It is enough for the 1,000
placeholders that a spec may have.
"""
ADMISSION_EXPANDED_CHARACTERS_MAX = 1 << 20
FILE_PLACEHOLDERS_MAX = 10_000
"""The maximum number of placeholders in one templated secret or config."""
FILES_GROWTH_BYTES_MAX = 16 << 20
"""The maximum number of bytes that expansion may add to a task's files. The node keeps them in memory."""

_ROOT_FIELD_NAMES = ("Service", "Node", "Task")
_MISSPELLING_SIMILARITY_MIN = 0.75
"""The minimum `difflib` ratio at which a name is treated as a misspelling of one of `_ROOT_FIELD_NAMES`."""
_LETTER_REMOVAL_TABLES = {root: str.maketrans("", "", root) for root in _ROOT_FIELD_NAMES}
_FIRST_FIELD_PATTERN = re.compile(r"\.(?<![\w.)]\.)([A-Za-z_]\w{0,11})")
"""Matches the first field name in a placeholder, capturing at most 12 characters. A longer name is cut to 12
characters, which is outside `_SIMILAR_NAME_LENGTHS`, so it is ignored.
"""
_SIMILAR_NAME_LENGTHS = range(3, 12)
"""The range of lengths that a field name can have and still be a plausible misspelling of one of `_ROOT_FIELD_NAMES`."""
_FIELDS_PER_BUDGET_STEP = 4
_BUDGET_STEPS_PER_COMPARISON = 10
"""The number of budget steps that one `difflib` comparison costs."""
_SAMPLE_ID = "x" * 25
"""A stand-in for an ID during validation, with the length of a real one."""


def build_template_values(workload: Workload) -> dict[str, TemplateValue]:
    """Return the values of a task's placeholders as nested mappings, such as `values["Service"]["Name"]`."""
    return {
        "Service": {
            "ID": str(workload.service_id),
            "Name": workload.spec.name,
            "Labels": dict(workload.spec.labels),
        },
        "Node": {
            "ID": str(workload.node_id),
            "Hostname": workload.hostname or workload.description.hostname,
            "Platform": {
                "Architecture": workload.description.platform.architecture,
                "OS": workload.description.platform.os,
            },
        },
        "Task": {
            "ID": str(workload.task_id),
            "Name": workload.name,
            "Slot": _format_slot(workload),
            "Secrets": _map_file_paths(workload, FileKind.SECRET),
            "Configs": _map_file_paths(workload, FileKind.CONFIG),
        },
    }


def _format_slot(workload: Workload) -> str:
    """Return the value of `.Task.Slot`: the slot number, which starts at 0 for jobs, or the node ID for a task of a
    global service.
    """
    return workload.spec.format_task_suffix(workload.slot, workload.node_id)


def _map_file_paths(workload: Workload, kind: FileKind) -> dict[str, TemplateValue]:
    """Map the names of the task's secrets or configs to their paths as the task sees them."""
    in_container = isinstance(workload.spec.task.runtime, ContainerSpec)
    uses = [use for use in workload.spec.task.files if use.kind is kind]
    return {use.name: use.container_path if in_container else workload.path_of(use) for use in uses}


def expand_workload(workload: Workload) -> Workload:
    """Return the workload with all placeholders expanded, and with the overrides of a one-off task applied. Raises an
    `ExecutorError` that names the location of an invalid placeholder.
    """
    try:
        spec = _expand_spec(workload.spec, build_template_values(workload), ExpansionBudget())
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
    tables: dict[str, Mapping[str, str]] = {ENV_FUNCTION_NAME: _parse_environment(expand_workload(workload))}
    for kind in FileKind:
        uses = [use for use in contents if use.kind is kind]
        tables[kind.value] = _TemplateFiles(
            {name: contents[use] for use in uses for name in (use.name, use.target) if name}
        )
    values, growth = build_template_values(workload), 0
    for use in templates:
        try:
            data = _expand_file_content(contents[use], values, tables)
            growth += len(data) - len(contents[use])
            if growth > FILES_GROWTH_BYTES_MAX:
                raise TemplateLimitError(
                    f"expanding templates adds more than {FILES_GROWTH_BYTES_MAX >> 20} MiB to the task's secrets and configs"
                )
        except TemplateError as error:
            may_leak = use.kind is FileKind.SECRET and not isinstance(error, TemplateLimitError)
            reason = "the template has an invalid placeholder" if may_leak else str(error)
            raise ExecutorError(f"{use.kind.value} {use.name}: {reason}") from None
        yield use, data


def _expand_file_content(data: bytes, values: Mapping[str, TemplateValue], tables: LookupTables) -> bytes:
    if data.count(b"{{") > FILE_PLACEHOLDERS_MAX:
        raise TemplateLimitError(f"the template has more than {FILE_PLACEHOLDERS_MAX} placeholders")
    return expand_template(_decode_text(data), values, tables).encode(errors="surrogateescape")


@frozen(eq=False)
class _TemplateFiles(Mapping[str, str]):
    """A mapping of a task's secrets or configs by name. A file is decoded only when a template reads it, since a task
    may have 250 MB of files.
    """

    _contents: Mapping[str, bytes] = field(repr=False)

    def __getitem__(self, name: str) -> str:
        return _decode_text(self._contents[name])

    def __contains__(self, name: object) -> bool:
        return name in self._contents

    def __iter__(self) -> Iterator[str]:
        return iter(self._contents)

    def __len__(self) -> int:
        return len(self._contents)


def _decode_text(data: bytes) -> str:
    return data.decode(errors="surrogateescape")


def _parse_environment(workload: Workload) -> dict[str, str]:
    runtime = workload.spec.task.runtime
    entries = runtime.env if isinstance(runtime, ContainerSpec | ProcessSpec) else ()
    return {name: value for name, equals, value in (entry.partition("=") for entry in entries) if equals}


def validate_templates(spec: ServiceSpec, former: ServiceSpec | None = None) -> None:
    """Raise `TemplateError` (a `ValueError`) if a placeholder in the spec would be invalid on every node, or is too
    expensive to expand.

    A stored spec (`former`) that exceeds the budget can still be updated, as long as its templates stay the same.
    """
    try:
        _expand_with_sample_values(spec)
    except TemplateLimitError:
        if (
            former is None
            or list_template_strings(spec) != list_template_strings(former)
            or not _exceeds_expansion_budget(former)
        ):
            raise


def _expand_with_sample_values(spec: ServiceSpec) -> None:
    task, service, node = TaskId(_SAMPLE_ID), ServiceId(_SAMPLE_ID), NodeId(_SAMPLE_ID)
    sample = Workload(task, service, RevisionNumber(1), Slot(1), node, "host", spec)
    _expand_spec(
        spec,
        build_template_values(sample),
        ExpansionBudget(ADMISSION_EXPANSION_STEPS_MAX, ADMISSION_EXPANDED_CHARACTERS_MAX),
    )


def _exceeds_expansion_budget(spec: ServiceSpec) -> bool:
    try:
        _expand_with_sample_values(spec)
    except TemplateError as error:
        return isinstance(error, TemplateLimitError)
    return False


def _expand_spec(spec: ServiceSpec, values: Mapping[str, TemplateValue], budget: ExpansionBudget) -> ServiceSpec:
    runtime, expander = spec.task.runtime, _SpecTemplateExpander(values, budget)
    expanded = runtime
    match runtime:
        case ProcessSpec():
            expanded = evolve(
                runtime,
                command=expander.expand_arguments(runtime.command, keep_unknown=False),
                env=expander.expand_env(runtime.env),
                dir=expander.expand_field("directory", runtime.dir),
            )
        case ContainerSpec():
            expanded = evolve(
                runtime,
                command=expander.expand_arguments(runtime.command, keep_unknown=True),
                args=expander.expand_arguments(runtime.args, keep_unknown=True),
                env=expander.expand_env(runtime.env),
                hostname=expander.expand_field("hostname", runtime.hostname),
                mounts=tuple(map(expander.expand_mount, runtime.mounts)),
            )
    return spec if expanded == runtime else evolve(spec, task=evolve(spec.task, runtime=expanded))


@frozen
class _SpecTemplateExpander:
    """Expands the fields of one spec within one budget."""

    values: Mapping[str, TemplateValue]
    budget: ExpansionBudget

    def expand_field(self, field_name: str, text: str) -> str:
        """Expand the placeholders in one spec field. On failure, re-raise the same type of error with the field name
        `field_name` prefixed to its message.
        """
        try:
            return expand_template(text, self.values, budget=self.budget)
        except TemplateError as error:
            raise type(error)(f"{field_name}: {error}") from None

    def expand_arguments(self, arguments: Sequence[str], *, keep_unknown: bool) -> tuple[str, ...]:
        """Expand a command line. With `keep_unknown`, an argument that has an invalid placeholder is left unchanged."""
        expanded = list(arguments)
        for index, text in enumerate(arguments):
            if "{{" not in text:
                continue
            try:
                expanded[index] = self.expand_field(f"argument {index + 1}", text)
            except TemplateError as error:
                # `docker ps --format '{{.Names}}'` has placeholders of its own. An exhausted budget says nothing about
                # whose placeholders they are, so it is always an error.
                if not keep_unknown or isinstance(error, TemplateLimitError):
                    raise
        return tuple(expanded)

    def expand_env(self, env: Sequence[str]) -> tuple[str, ...]:
        """Expand the placeholders in the values of `NAME=value` environment entries. An entry is left unchanged if it
        has no `=`, or if its `{{...}}` syntax is meant for the task's program rather than for the cluster.
        """
        entries = list(env)
        for index, entry in enumerate(env):
            name, _, value = entry.partition("=")
            if "{{" not in value:
                continue
            where = f"environment variable {truncate_input(name)}"
            try:
                is_ours = _has_cluster_placeholder(value, self.budget)
            except TemplateLimitError as error:
                raise TemplateLimitError(f"{where}: {error}") from None
            if is_ours:
                entries[index] = f"{name}={self.expand_field(where, value)}"
        return tuple(entries)

    def expand_mount(self, mount: Mount) -> Mount:
        """Expand the paths, labels and driver options of a mount."""
        texts = (mount.source, mount.target, *mount.labels.values(), *mount.driver_options.values())
        if not any("{{" in text for text in texts):
            return mount
        mount_target = truncate_input(mount.target)

        def expand_path(field_name: str, text: str) -> str:
            path = self.expand_field(f"{field_name} of mount {mount_target}", text)
            if len(path) > PATH_LENGTH_MAX and path != text:
                raise TemplateLimitError(
                    f"{field_name} of mount {mount_target}: the path expands to more than {PATH_LENGTH_MAX} characters"
                )
            return path

        def expand_labels(what: str, labels: Mapping[str, str]) -> dict[str, str]:
            return {
                key: self.expand_field(f"{what} {truncate_input(key)} of mount {mount_target}", text)
                if "{{" in text
                else text
                for key, text in labels.items()
            }

        return evolve(
            mount,
            source=expand_path("source", mount.source),
            target=expand_path("target", mount.target),
            labels=expand_labels("label", mount.labels),
            driver_options=expand_labels("driver option", mount.driver_options),
        )


def _has_cluster_placeholder(text: str, budget: ExpansionBudget) -> bool:
    """Return True if a string contains cluster placeholders, or likely misspellings of them.

    Placeholders such as `{{ correspondent }}` and `{{.Names}}` are meant for the program itself.
    """
    seen: set[str] = set()
    # Other dots, such as those of addresses and host names, are free: the expression skips them in linear time.
    for count, match in enumerate(_FIRST_FIELD_PATTERN.finditer(text), 1):
        if count % _FIELDS_PER_BUDGET_STEP == 0:
            budget.charge_steps(1)
        name = match[1]
        if name in seen or len(name) not in _SIMILAR_NAME_LENGTHS:
            continue
        seen.add(name)
        if name in _ROOT_FIELD_NAMES:
            return True
        budget.charge_steps(1)
        for root, without_letters in _LETTER_REMOVAL_TABLES.items():
            # The shared letters are an upper bound of the matches that `difflib` can find, and far cheaper to count.
            shared = len(name) - len(name.translate(without_letters))
            if 2 * shared >= _MISSPELLING_SIMILARITY_MIN * (len(name) + len(root)):
                budget.charge_steps(_BUDGET_STEPS_PER_COMPARISON)
                if get_close_matches(name, [root], 1, _MISSPELLING_SIMILARITY_MIN):
                    return True
    return False


add_released_names(__name__)
