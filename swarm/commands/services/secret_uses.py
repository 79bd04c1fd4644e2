"""Applies `--secret` and `--config` to a service, and formats the result for `svc inspect` and `svc history`.

Within a task, a secret or config is identified by its path, so a new file replaces any existing file at the same path.
Files are removed by name, regardless of their path.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from attrs import evolve

from swarm.commands.common.parse import parse_fields
from swarm.model.specs import ContainerSpec, FileReference, ProcessSpec, RuntimeSpec, TaskSpec
from swarm.model.states import FileKind

_FILE_REFERENCE_FIELDS = frozenset({"source", "target", "uid", "gid", "mode"})
_FIELD_ALIASES = {"src": "source", "dst": "target", "destination": "target"}
_DIRECTORY_VARIABLES = {FileKind.SECRET: "$CREDENTIALS_DIRECTORY", FileKind.CONFIG: "$CONFIGURATION_DIRECTORY"}
"""The environment variables that tell plain processes which directories hold their secrets and configs. The names are
the same as in systemd.
"""


def parse_file_reference(kind: FileKind, text: str) -> FileReference:
    """Parse `NAME`, `NAME:TARGET` or `source=NAME,target=/etc/key,uid=10,gid=10,mode=0400`. The result uses the newest
    version."""
    flag_text = f"--{kind.value} {text!r}"
    if "=" not in text:
        name, colon, target = text.partition(":")
        values = {"source": name, "target": target} if colon else {"source": name}
    else:
        values = parse_fields(text.split(","), flag_text, _FILE_REFERENCE_FIELDS, _FIELD_ALIASES)
    if not all(values.get(field, "-") for field in _FILE_REFERENCE_FIELDS) or "source" not in values:
        raise ValueError(
            f"{flag_text} is not a {kind.value}: write NAME, NAME:TARGET or source=NAME,target=TARGET,mode=0400"
        )
    return FileReference(
        kind,
        values["source"],
        target=values.get("target", ""),
        uid=_parse_number_field(flag_text, "uid", values),
        gid=_parse_number_field(flag_text, "gid", values),
        mode=_parse_number_field(flag_text, "mode", values, base=8),
    )


def _parse_number_field(label: str, field: str, values: Mapping[str, str], base: int = 10) -> int | None:
    if field not in values:
        return None
    try:
        return int(values[field], base)
    except ValueError:
        raise ValueError(f"{label}: {field} is not {'an octal' if base == 8 else 'a'} number") from None


def apply_file_flags(task: TaskSpec, flags: Mapping[str, Any]) -> TaskSpec:
    """Return the task spec with the flags that add or remove secrets and configs applied. If a flag is invalid, raise a
    `ValueError` that names the flag.
    """
    files = task.files
    for kind in FileKind:
        files = _apply_secret_or_config_flags(files, kind, task.runtime, flags)
    return evolve(task, files=files)


def _apply_secret_or_config_flags(
    current_references: Sequence[FileReference], kind: FileKind, runtime: RuntimeSpec, flags: Mapping[str, Any]
) -> tuple[FileReference, ...]:
    flag = f"--{kind.value}"
    removals = {name.casefold() for name in flags.get(f"{kind.value}_rm", ())}
    unknown = removals - {use.name.casefold() for use in current_references if use.kind is kind}
    if unknown:
        raise ValueError(f"{flag}-rm {min(unknown)}: the service does not use this {kind.value}")
    remaining = {
        (use.kind, use.get_relative_path(runtime), use.part): use
        for use in current_references
        if use.kind is not kind or use.name.casefold() not in removals
    }
    typed: dict[tuple[FileKind, str, int], FileReference] = {}
    for text in (*flags.get(kind.value, ()), *flags.get(f"{kind.value}_add", ())):
        use = parse_file_reference(kind, text)
        if typed.setdefault((kind, use.get_relative_path(runtime), use.part), use) != use:
            raise ValueError(f"{flag} {text}: {use.target or use.name} is given twice, with different values")
    return tuple({**remaining, **typed}.values())


def format_file_references(task: TaskSpec, kind: FileKind) -> str:
    """Format a task's secrets or configs, as in `db-password (version 3) at /run/secrets/db-password, mode 0400; ...`."""
    return "; ".join(_format_file_reference(use, task.runtime) for use in task.files if use.kind is kind)


def _format_file_reference(reference: FileReference, runtime: RuntimeSpec) -> str:
    path = reference.target or reference.name
    if isinstance(runtime, ContainerSpec):
        path = reference.container_path
    elif isinstance(runtime, ProcessSpec):
        path = f"{_DIRECTORY_VARIABLES[reference.kind]}/{path}"
    if reference.part:
        return f"{reference.name} (version {reference.number}) unpacked at {path}"
    ids = [f"{label} {id}" for label, id in (("uid", reference.uid), ("gid", reference.gid)) if id is not None]
    mode = [f"mode {reference.mode:04o}"] if reference.mode is not None else []
    return ", ".join([f"{reference.name} (version {reference.number}) at {path}", *ids, *mode])
