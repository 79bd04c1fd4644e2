"""Applies `--secret` and `--config` to a service, and describes the result for `svc inspect` and `svc history`. Pure.

Within a task, a file is identified by its path, so a new one replaces another at the same path. Files are removed by
name, whatever their path.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from attrs import evolve

from swarm.commands.common.parse import fields_of
from swarm.model.specs import ContainerSpec, FileUse, ProcessSpec, RuntimeSpec, TaskSpec
from swarm.model.states import FileKind

_FIELDS = frozenset({"source", "target", "uid", "gid", "mode"})
_ALIASES = {"src": "source", "dst": "target", "destination": "target"}
_DIRECTORY = {FileKind.SECRET: "$CREDENTIALS_DIRECTORY", FileKind.CONFIG: "$CONFIGURATION_DIRECTORY"}
"""The variables with the directories in which plain processes find their files, as under systemd."""


def file_use(kind: FileKind, text: str) -> FileUse:
    """Parse `NAME`, `NAME:TARGET` or `source=NAME,target=/etc/key,uid=10,gid=10,mode=0400`. The result uses the newest
    version."""
    what = f"--{kind.value} {text!r}"
    if "=" not in text:
        name, colon, target = text.partition(":")
        values = {"source": name, "target": target} if colon else {"source": name}
    else:
        values = fields_of(text.split(","), what, _FIELDS, _ALIASES)
    if not all(values.get(field, "-") for field in _FIELDS) or "source" not in values:
        raise ValueError(
            f"{what} is not a {kind.value}: write NAME, NAME:TARGET or source=NAME,target=TARGET,mode=0400"
        )
    return FileUse(
        kind,
        values["source"],
        target=values.get("target", ""),
        uid=_number(what, "uid", values),
        gid=_number(what, "gid", values),
        mode=_number(what, "mode", values, base=8),
    )


def _number(what: str, field: str, values: Mapping[str, str], base: int = 10) -> int | None:
    if field not in values:
        return None
    try:
        return int(values[field], base)
    except ValueError:
        raise ValueError(f"{what}: {field} is not {'an octal' if base == 8 else 'a'} number") from None


def with_files(task: TaskSpec, flags: Mapping[str, Any]) -> TaskSpec:
    """The task with the given files added and removed. `ValueError` names the flag."""
    files = task.files
    for kind in FileKind:
        files = _changed(files, kind, task.runtime, flags)
    return evolve(task, files=files)


def _changed(
    stored: Sequence[FileUse], kind: FileKind, runtime: RuntimeSpec, flags: Mapping[str, Any]
) -> tuple[FileUse, ...]:
    flag = f"--{kind.value}"
    gone = {name.casefold() for name in flags.get(f"{kind.value}_rm", ())}
    unknown = gone - {use.name.casefold() for use in stored if use.kind is kind}
    if unknown:
        raise ValueError(f"{flag}-rm {min(unknown)}: the service does not use it")
    kept = {
        (use.kind, use.place(runtime)): use for use in stored if use.kind is not kind or use.name.casefold() not in gone
    }
    typed: dict[tuple[FileKind, str], FileUse] = {}
    for text in (*flags.get(kind.value, ()), *flags.get(f"{kind.value}_add", ())):
        use = file_use(kind, text)
        if typed.setdefault((kind, use.place(runtime)), use) != use:
            raise ValueError(f"{flag} {text}: {use.target or use.name} is given twice, with different values")
    return tuple({**kept, **typed}.values())


def uses_text(task: TaskSpec, kind: FileKind) -> str:
    """Describe the files: `db-password (version 3) at /run/secrets/db-password, mode 0400; ...`."""
    return "; ".join(_use_text(use, task.runtime) for use in task.files if use.kind is kind)


def _use_text(use: FileUse, runtime: RuntimeSpec) -> str:
    place = use.target or use.name
    if isinstance(runtime, ContainerSpec):
        place = use.container_path
    elif isinstance(runtime, ProcessSpec):
        place = f"{_DIRECTORY[use.kind]}/{place}"
    ids = [f"{what} {id}" for what, id in (("uid", use.uid), ("gid", use.gid)) if id is not None]
    mode = [f"mode {use.mode:04o}"] if use.mode is not None else []
    return ", ".join([f"{use.name} (version {use.number}) at {place}", *ids, *mode])
