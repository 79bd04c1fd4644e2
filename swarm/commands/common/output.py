"""Prints command results as JSON or as fields, and formats sizes, ages and times.

Lines and tables are printed by `streams.py`, which has fewer imports.
"""

from __future__ import annotations

import base64
import json
import re
import select
import sys
from collections.abc import Iterable
from datetime import UTC, datetime
from enum import Enum, IntEnum
from typing import Any

import attrs

from swarm.commands.common.streams import direct_commands as direct_commands
from swarm.commands.common.streams import escape_controls
from swarm.commands.common.streams import fit_table as fit_table
from swarm.commands.common.streams import measure_width as measure_width
from swarm.commands.common.streams import note as note
from swarm.commands.common.streams import print_lines as print_lines
from swarm.commands.common.streams import print_names as print_names
from swarm.commands.common.streams import print_table as print_table
from swarm.commands.common.streams import redirect_to_devnull as redirect_to_devnull
from swarm.commands.common.streams import sanitize as sanitize
from swarm.commands.common.streams import set_command_prefix as set_command_prefix
from swarm.commands.common.streams import write as write
from swarm.commands.common.streams import write_stderr as write_stderr
from swarm.model.ids import SHORT_ID_LENGTH as SHORT_ID_LENGTH
from swarm.model.text.quantities import format_span, pluralize

_COLOR_PATTERN = "\x1b\\[[0-9;:]*m"
_CONTROL_CHARACTER_PATTERN = re.compile(
    f"{_COLOR_PATTERN}|[\0-\x08\x0b-\x1f\x7f-\x9f\u200e\u200f\u2028-\u202e\u2066-\u2069]"
)
"""Matches ANSI color sequences, and characters that control a terminal or reorder text. The characters are escaped in
log output. Color sequences are passed through, and the color is reset at the end of the line.
"""
_SECRET_FIELDS = frozenset({"registry_auth", "root_key"})
_HEX_FIELDS = frozenset({"raft_id"})
"""The names of the 63-bit integer fields. JSON parsers would keep only 53 bits of such a number, so these fields are
printed as hex strings, as in logs and error messages.
"""


def to_json(value: Any) -> Any:
    """Convert a model object to plain JSON: fields by name, enums as lowercase names, bytes as text or base64.

    Secret fields that are set become `"***"`, and Raft member IDs become hexadecimal strings.
    """
    if attrs.has(type(value)):
        names = (field.name for field in attrs.fields(type(value)))
        return {name: _field_to_json(name, getattr(value, name)) for name in names} | _get_type_tag(value)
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


def _field_to_json(name: str, value: Any) -> Any:
    if name in _SECRET_FIELDS and value:
        return "***"
    return f"{value:x}" if name in _HEX_FIELDS else to_json(value)


_TYPE_TAGS_BY_CLASS = {
    "ProcessSpec": "process",
    "ContainerSpec": "container",
    "GenericSpec": "generic",
    "Replicated": "replicated",
    "Global": "global",
    "ReplicatedJob": "replicated-job",
    "GlobalJob": "global-job",
}


def _get_type_tag(value: Any) -> dict[str, str]:
    """Return the `type` entry that identifies which member of a union `value` is. The value's fields alone would be
    ambiguous.
    """
    name = _TYPE_TAGS_BY_CLASS.get(type(value).__name__)
    return {"type": name} if name else {}


def write_bytes(data: bytes, *, to_stderr: bool = False) -> None:
    """Write binary data, like `write` does for text. Stdout is flushed first, to keep the two streams in order."""
    stream = sys.stderr if to_stderr else sys.stdout
    try:
        sys.stdout.flush()
        stream.buffer.write(data)
        if to_stderr:
            stream.flush()
    except BrokenPipeError:
        redirect_to_devnull(sys.stdout)
        redirect_to_devnull(sys.stderr)
        raise SystemExit(0) from None


def escape_for_terminal(data: bytes) -> bytes:
    """Escape everything in `data` that could control a terminal, except colors."""
    text = data.decode(errors="backslashreplace").replace("\r\n", "\n")
    escaped = _CONTROL_CHARACTER_PATTERN.sub(
        lambda match: match[0] if match[0][1:] else match[0].encode("unicode_escape").decode(), text
    )
    if "\x1b[" in escaped:
        escaped = "\n".join(f"{line}\x1b[0m" if "\x1b[" in line else line for line in escaped.split("\n"))
    return escaped.encode()


def is_terminal(stderr: bool) -> bool:
    return (sys.stderr if stderr else sys.stdout).isatty()


def exit_if_reader_gone() -> None:
    """Exit if the reader has closed the output pipe. This is detected even when there is nothing to write."""
    watched = select.poll()
    watched.register(sys.stdout.fileno(), 0)
    if any(events & select.POLLERR for _, events in watched.poll(0)):
        redirect_to_devnull(sys.stdout)
        raise SystemExit(0)


def flush_stdout() -> bool:
    """Flush stdout. Return False if the reader has closed the pipe, in which case later output is discarded."""
    try:
        sys.stdout.flush()
    except BrokenPipeError:
        redirect_to_devnull(sys.stdout)
        return False
    return True


def dump_json(document: Any, indent: int | None = None) -> str:
    """Serialize plain JSON, keeping printable characters as they are. `json` alone would leave C1 controls unescaped."""
    lines = json.dumps(document, indent=indent, ensure_ascii=False).split("\n")
    return "\n".join([escape_controls(line, _escape_like_json) for line in lines])


def _escape_like_json(char: str) -> str:
    return json.dumps(char)[1:-1]


def print_json(value: Any) -> None:
    write(dump_json(to_json(value), indent=2) + "\n")


def format_json_line(value: Any) -> str:
    """Format a value as one line of JSON, for streams of documents."""
    return dump_json(to_json(value)) + "\n"


def warn(warnings: Iterable[str]) -> None:
    for warning in warnings:
        note(f"warning: {warning}")


def format_task_count(count: int) -> str:
    """Format a number of tasks, as in `1 task` or `2 tasks`."""
    return pluralize(count, "task")


def print_fields(fields: Iterable[tuple[str, str]]) -> None:
    """Print `Name:  value` lines with aligned values; lines with an empty value are left out."""
    rows = [(name, sanitize(value)) for name, value in fields if value]
    width = max((len(name) for name, _ in rows), default=0)
    print_lines(f"{name + ':':<{width + 1}} {value}" for name, value in rows)


def print_sections(objects: Iterable[Iterable[tuple[str, str]]]) -> None:
    """Print the fields of several objects, separated by an empty line."""
    for number, fields in enumerate(objects):
        if number:
            print_lines([""])
        print_fields(fields)


def format_age(now: float, timestamp: float) -> str:
    """Format an age such as `8 seconds`, `3 minutes`, `2 hours` or `5 days`. Return "" if `timestamp` is not set."""
    return format_span(now - timestamp) if timestamp > 0 else ""


def format_time(instant: float) -> str:
    """Format an instant as `2026-01-31 12:00:00 UTC`. Return "" if it is not set."""
    return datetime.fromtimestamp(instant, UTC).strftime("%Y-%m-%d %H:%M:%S UTC") if instant else ""
