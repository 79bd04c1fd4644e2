"""Prints the results of commands as JSON or as fields, and puts sizes, ages and times into words.

Lines and tables come from `streams.py`, which loads less.
"""

from __future__ import annotations

import base64
import json
import select
import sys
from collections.abc import Iterable
from datetime import UTC, datetime
from enum import Enum, IntEnum
from typing import Any

import attrs

from swarm.commands.common.streams import columns as columns
from swarm.commands.common.streams import fitted as fitted
from swarm.commands.common.streams import note as note
from swarm.commands.common.streams import plain as plain
from swarm.commands.common.streams import print_lines as print_lines
from swarm.commands.common.streams import print_table as print_table
from swarm.commands.common.streams import silence as silence
from swarm.commands.common.streams import tell as tell
from swarm.commands.common.streams import write as write
from swarm.model.ids import SHORT_ID as SHORT_ID

_SECRET_FIELDS = frozenset({"registry_auth", "root_key"})
_HEX_FIELDS = frozenset({"raft_id"})
"""Numbers of 63 bits, of which JSON readers keep 53: printed as text, the way logs and errors name a member."""


def to_json(value: Any) -> Any:
    """Turn any model object into plain JSON: fields by name, enums as lower-case words, bytes as text or base64.

    Secret fields that are set become `"***"`, IDs of Raft members hexadecimal.
    """
    if attrs.has(type(value)):
        names = (field.name for field in attrs.fields(type(value)))
        return {name: _field(name, getattr(value, name)) for name in names} | _variant(value)
    if isinstance(value, IntEnum):
        return value.name.lower()
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, dict):
        return {str(key): to_json(item) for key, item in value.items()}
    if isinstance(value, list | tuple | frozenset | set):
        return [to_json(item) for item in value]
    if isinstance(value, bytes):
        try:
            return value.decode()
        except UnicodeDecodeError:
            return base64.b64encode(value).decode()
    return value


def _field(name: str, value: Any) -> Any:
    if name in _SECRET_FIELDS and value:
        return "***"
    return f"{value:x}" if name in _HEX_FIELDS else to_json(value)


_VARIANTS = {
    "ProcessSpec": "process",
    "ContainerSpec": "container",
    "GenericSpec": "generic",
    "Replicated": "replicated",
    "Global": "global",
    "ReplicatedJob": "replicated-job",
    "GlobalJob": "global-job",
}


def _variant(value: Any) -> dict[str, str]:
    """The name of a union's member, which its fields alone would not show."""
    name = _VARIANTS.get(type(value).__name__)
    return {"type": name} if name else {}


def write_bytes(data: bytes, *, to_stderr: bool = False) -> None:
    """Write data that may not be text, as `write` does. On stderr it appears after everything written to stdout
    before."""
    stream = sys.stderr if to_stderr else sys.stdout
    try:
        sys.stdout.flush()
        stream.buffer.write(data)
        if to_stderr:
            stream.flush()
    except BrokenPipeError:
        silence(sys.stdout)
        silence(sys.stderr)
        raise SystemExit(0) from None


def is_terminal(stderr: bool) -> bool:
    return (sys.stderr if stderr else sys.stdout).isatty()


def end_when_unread() -> None:
    """End the command if the reader of its output pipe is gone, even when there is nothing to write."""
    watched = select.poll()
    watched.register(sys.stdout.fileno(), 0)
    if any(what & select.POLLERR for _, what in watched.poll(0)):
        silence(sys.stdout)
        raise SystemExit(0)


def deliver() -> bool:
    """Flush stdout. Returns False when its reader is gone; later output is discarded then."""
    try:
        sys.stdout.flush()
    except BrokenPipeError:
        silence(sys.stdout)
        return False
    return True


def print_json(value: Any) -> None:
    write(json.dumps(to_json(value), indent=2, ensure_ascii=False) + "\n")


def json_line(value: Any) -> str:
    """One JSON document on one line, for documents that follow each other."""
    return json.dumps(to_json(value), ensure_ascii=False) + "\n"


def warn(warnings: Iterable[str]) -> None:
    for warning in warnings:
        note(f"warning: {warning}")


def counted(count: int, noun: str) -> str:
    """`1 service`, `2 services`."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def tasks(count: int) -> str:
    """`1 task`, `2 tasks`."""
    return counted(count, "task")


def print_fields(fields: Iterable[tuple[str, str]]) -> None:
    """Print `Name:  value` lines with aligned values; lines with an empty value are left out."""
    shown = [(name, plain(value)) for name, value in fields if value]
    width = max((len(name) for name, _ in shown), default=0)
    print_lines(f"{name + ':':<{width + 1}} {value}" for name, value in shown)


def print_sections(objects: Iterable[Iterable[tuple[str, str]]]) -> None:
    """Print the fields of several objects, separated by an empty line."""
    for number, fields in enumerate(objects):
        if number:
            print_lines([""])
        print_fields(fields)


def age(now: float, then: float) -> str:
    """An age such as `8 seconds`, `3 minutes`, `2 hours` or `5 days`; empty when `then` is not set."""
    if then <= 0:
        return ""
    seconds = max(0, int(now - then))
    for unit, length in (("day", 86_400), ("hour", 3_600), ("minute", 60)):
        if seconds >= 2 * length:
            return f"{seconds // length} {unit}s"
    if seconds >= 60:
        return "1 minute"
    return f"{seconds} second{'' if seconds == 1 else 's'}"


def time(instant: float) -> str:
    """`2026-01-31 12:00:00 UTC`; empty when the instant is not set."""
    return datetime.fromtimestamp(instant, UTC).strftime("%Y-%m-%d %H:%M:%S UTC") if instant else ""


def size(number_bytes: int) -> str:
    """A size such as `512 MiB` or `2 GiB`."""
    amount = float(number_bytes)
    for unit in ("B", "KiB", "MiB", "GiB", "TiB"):
        if amount < 1024 or unit == "TiB":
            return f"{amount:.4g} {unit}"
        amount /= 1024
    raise AssertionError("the loop returns")
