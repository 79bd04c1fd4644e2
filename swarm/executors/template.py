"""Expands placeholders such as `{{.Task.Slot}}` in a task's spec. The node does this before it starts the task.

As with Docker, they work in the environment, hostname and mounts of containers. They also work in a container's
command, but many programs use such braces themselves, so an argument with an unknown placeholder is passed on
unchanged.

Beyond Docker's, `{{index .Task.Secrets "db-password"}}` and `.Task.Configs` stand for the path of a file, for programs
that want it as an argument. The content is never inserted, because everyone can read command lines.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from difflib import get_close_matches

from attrs import evolve

from swarm.executors.base import ExecutorError, Workload
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.quote import brief
from swarm.model.specs import ContainerSpec, FileUse, Mount, ProcessSpec, ServiceSpec
from swarm.model.states import FileKind
from swarm.model.template_text import ENV, TemplateError, Value
from swarm.model.template_text import expand as expand  # executors of others import it from here

_ROOTS = ("Service", "Node", "Task")
_FIELD = re.compile(r"(?<![\w.)])\.([A-Za-z_]\w*)")
"""The first name of a placeholder."""


def values_of(workload: Workload) -> dict[str, Value]:
    """The values of a task's placeholders, as nested mappings: `values["Service"]["Name"]`."""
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
            "Slot": _slot(workload),
            "Secrets": _places(workload, FileKind.SECRET),
            "Configs": _places(workload, FileKind.CONFIG),
        },
    }


def _slot(workload: Workload) -> str:
    """The slot's number, which starts at 0 for jobs. A task of a global service has its node's ID instead."""
    return workload.spec.part(workload.slot, workload.node_id)


def _places(workload: Workload, kind: FileKind) -> dict[str, Value]:
    """The paths under which the task itself finds its files of this kind, by name."""
    in_container = isinstance(workload.spec.task.runtime, ContainerSpec)
    uses = [use for use in workload.spec.task.files if use.kind is kind]
    return {use.name: use.container_path if in_container else workload.path_of(use) for use in uses}


def expand_workload(workload: Workload) -> Workload:
    """The workload with all placeholders expanded. Raises an `ExecutorError` that says where a wrong one is."""
    try:
        return evolve(workload, spec=_expand_spec(workload.spec, values_of(workload)))
    except TemplateError as error:
        raise ExecutorError(str(error)) from None


def expand_file(workload: Workload, use: FileUse, contents: Mapping[FileUse, bytes]) -> bytes:
    """The content of a secret or config that is a template, as one task gets it. `contents` are all its files.

    Besides the placeholders, `{{env "NAME"}}`, `{{secret "NAME"}}` and `{{config "NAME"}}` stand for a variable of the task
    and for its other files, by the name or the target. Raises `ExecutorError`, whose text has nothing of a secret.
    """
    tables: dict[str, dict[str, str]] = {ENV: _environment(expand_workload(workload)), "secret": {}, "config": {}}
    for other, data in contents.items():
        for name in (other.name, other.target or other.name):
            tables[other.kind.value][name] = _text(data)
    try:
        return expand(_text(contents[use]), values_of(workload), tables).encode(errors="surrogateescape")
    except TemplateError as error:
        why = "its template has a wrong placeholder" if use.kind is FileKind.SECRET else str(error)
        raise ExecutorError(f"{use.kind.value} {use.name}: {why}") from None


def _text(data: bytes) -> str:
    return data.decode(errors="surrogateescape")


def _environment(workload: Workload) -> dict[str, str]:
    runtime = workload.spec.task.runtime
    entries = runtime.env if isinstance(runtime, ContainerSpec | ProcessSpec) else ()
    return {name: value for name, equals, value in (entry.partition("=") for entry in entries) if equals}


def check(spec: ServiceSpec) -> None:
    """Raise `TemplateError` (a `ValueError`) when a placeholder of the spec cannot be expanded on any node."""
    sample = Workload(TaskId("t"), ServiceId("s"), RevisionNumber(1), Slot(1), NodeId("n"), "host", spec)
    _expand_spec(spec, values_of(sample))


def _expand_spec(spec: ServiceSpec, values: Mapping[str, Value]) -> ServiceSpec:
    runtime = spec.task.runtime
    expanded = runtime
    match runtime:
        case ProcessSpec():
            expanded = evolve(
                runtime,
                command=tuple(
                    [_expand_at(f"argument {number}", text, values) for number, text in enumerate(runtime.command, 1)]
                ),
                env=_expand_env(runtime.env, values),
                dir=_expand_at("directory", runtime.dir, values),
            )
        case ContainerSpec():
            expanded = evolve(
                runtime,
                command=tuple([_expand_known(text, values) for text in runtime.command]),
                args=tuple([_expand_known(text, values) for text in runtime.args]),
                env=_expand_env(runtime.env, values),
                hostname=_expand_at("hostname", runtime.hostname, values),
                mounts=tuple(_expand_mount(mount, values) for mount in runtime.mounts),
            )
    return spec if expanded == runtime else evolve(spec, task=evolve(spec.task, runtime=expanded))


def _expand_known(text: str, values: Mapping[str, Value]) -> str:
    try:
        return expand(text, values)
    except TemplateError:
        return text  # `docker ps --format '{{.Names}}'` has placeholders of its own


def _expand_env(env: Sequence[str], values: Mapping[str, Value]) -> tuple[str, ...]:
    """Expand values only. An entry without `=` stays as it is, and so does a value with braces of another program."""
    entries: list[str] = []
    for entry in env:
        name, equals, value = entry.partition("=")
        if _is_ours(value):
            value = _expand_at(f"environment variable {brief(name)}", value, values)
        entries.append(name + equals + value)
    return tuple(entries)


def _is_ours(text: str) -> bool:
    """Whether a text has placeholders of the cluster, or what may be mistyped ones.

    `{{ correspondent }}` and `{{.Names}}` are for the program itself.
    """
    return "{{" in text and any(get_close_matches(name, _ROOTS, 1, 0.75) for name in _FIELD.findall(text))


def _expand_mount(mount: Mount, values: Mapping[str, Value]) -> Mount:
    target = brief(mount.target)

    def expand_labels(what: str, labels: Mapping[str, str]) -> dict[str, str]:
        return {key: _expand_at(f"{what} {brief(key)} of mount {target}", text, values) for key, text in labels.items()}

    return evolve(
        mount,
        source=_expand_at(f"source of mount {target}", mount.source, values),
        target=_expand_at(f"target of mount {target}", mount.target, values),
        labels=expand_labels("label", mount.labels),
        driver_options=expand_labels("driver option", mount.driver_options),
    )


def _expand_at(where: str, text: str, values: Mapping[str, Value]) -> str:
    try:
        return expand(text, values)
    except TemplateError as error:
        raise TemplateError(f"{where}: {error}") from None
