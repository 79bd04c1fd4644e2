"""Parses and validates the JSON lines of a pass, whose format `tree_copy.py` describes. Pure.

The lines come from another node. After this check, the receiver can use every field without a type or range error. Unknown
fields are ignored, so that newer senders can add some.
"""

from __future__ import annotations

import base64
import json
import os
import stat
from collections.abc import Callable
from typing import Any

from swarm.ports.volumes.tree_copy import TreeCopyError

BLOCK_RUN_BYTES_MAX = 16 << 20
"""The maximum size of a run of consecutive blocks, which the receiver buffers in memory. Senders produce runs of at
most 256 KiB.
"""
_FILE_OFFSET_MAX = (1 << 63) - 1
_OWNER_ID_MAX = (1 << 32) - 1
_TIME_NS_MAX = (1 << 62) * 10**9


class MalformedEntry(TreeCopyError):
    """A line of a copy pass does not follow the format."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"the other node sent a malformed entry: {reason}")


def parse_entry(line: bytes | bytearray, *, is_first: bool) -> dict[str, Any]:
    """Return the fields of a line. Raises `MalformedEntry`."""
    try:
        entry = json.loads(line)
    except (ValueError, RecursionError):
        raise MalformedEntry("the line is not valid JSON") from None
    if not isinstance(entry, dict):
        raise MalformedEntry("the line is not a JSON object")
    for key, value in entry.items():
        if key in _FIELD_CHECKS and not _is_valid_field(key, value):
            raise MalformedEntry(f"the field {key} is invalid")
    for key in _list_required_fields(entry, is_first):
        if key not in entry:
            raise MalformedEntry(f"the field {key} is missing")
    return entry


def decode_path(encoded: str) -> str:
    """Return the path that a field holds in hexadecimal."""
    return os.fsdecode(bytes.fromhex(encoded))


def _list_required_fields(entry: dict[str, Any], is_first: bool) -> tuple[str, ...]:
    if is_first:
        return () if "needs" in entry else ("base", "number")
    if "at" in entry:
        return ("bytes",)
    if "name" in entry:
        has_content = not (stat.S_ISDIR(entry.get("mode", 0)) or "link" in entry or "twin" in entry)
        return ("mode", "owner", "time", "more", *(("size",) if has_content else ()))
    return () if "size" in entry else ("end",)


def _is_valid_field(key: str, value: object) -> bool:
    try:
        return _FIELD_CHECKS[key](value)
    except ValueError:  # from decoding hexadecimal, base64 or a file name
        return False


def _make_range_check(minimum: int, maximum: int) -> Callable[[object], bool]:
    return lambda value: type(value) is int and minimum <= value <= maximum


def _is_encoded_path(value: object) -> bool:
    return isinstance(value, str) and b"\0" not in bytes.fromhex(value)


def _is_valid_owner(value: object) -> bool:
    return isinstance(value, list) and len(value) == 2 and all(map(_is_owner_id, value))


def _is_attribute_map(value: object) -> bool:
    if not isinstance(value, dict):
        return False
    for name, content in value.items():
        if b"\0" in os.fsencode(name) or not isinstance(content, str):
            return False
        base64.b64decode(content)
    return True


_is_owner_id = _make_range_check(0, _OWNER_ID_MAX)
_FIELD_CHECKS: dict[str, Callable[[object], bool]] = {
    **dict.fromkeys(("needs", "at", "size"), _make_range_check(0, _FILE_OFFSET_MAX)),
    **dict.fromkeys(("base", "number"), _make_range_check(-1, _FILE_OFFSET_MAX)),
    **dict.fromkeys(("name", "link", "twin", "was"), _is_encoded_path),
    "bytes": _make_range_check(0, BLOCK_RUN_BYTES_MAX),
    "mode": _make_range_check(0, 0o177777),
    "time": _make_range_check(-_TIME_NS_MAX, _TIME_NS_MAX),
    "owner": _is_valid_owner,
    "more": _is_attribute_map,
}
