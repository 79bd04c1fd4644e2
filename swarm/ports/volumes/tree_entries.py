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

from swarm.ports.volumes.tree_copy import CopyBroken

RUN_BYTES_MAX = 16 << 20
"""Limits a run of blocks, which the receiver buffers. Senders use at most 256 KiB."""
_OFFSET_MAX = (1 << 63) - 1
_ID_MAX = (1 << 32) - 1
_TIME_NS_MAX = (1 << 62) * 10**9


class MalformedEntry(CopyBroken):
    """A line of a pass does not follow the format."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"the other node sent a malformed entry: {reason}")


def parse_entry(line: bytes | bytearray, *, is_first: bool) -> dict[str, Any]:
    """Return the fields of a line. Raises `MalformedEntry`."""
    try:
        entry = json.loads(line)
    except (ValueError, RecursionError):
        raise MalformedEntry("it is not JSON") from None
    if not isinstance(entry, dict):
        raise MalformedEntry("it is not an object")
    for key, value in entry.items():
        if key in _CHECKS and not _is_valid(key, value):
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


def _is_valid(key: str, value: object) -> bool:
    try:
        return _CHECKS[key](value)
    except ValueError:  # from decoding hexadecimal, base64 or a file name
        return False


def _check_range(least: int, most: int) -> Callable[[object], bool]:
    return lambda value: type(value) is int and least <= value <= most


def _is_path(value: object) -> bool:
    return isinstance(value, str) and b"\0" not in bytes.fromhex(value)


def _is_owner(value: object) -> bool:
    return isinstance(value, list) and len(value) == 2 and all(map(_check_range(0, _ID_MAX), value))


def _is_attribute_map(value: object) -> bool:
    if not isinstance(value, dict):
        return False
    for name, content in value.items():
        if b"\0" in os.fsencode(name) or not isinstance(content, str):
            return False
        base64.b64decode(content)
    return True


_CHECKS: dict[str, Callable[[object], bool]] = {
    **dict.fromkeys(("needs", "at", "size"), _check_range(0, _OFFSET_MAX)),
    **dict.fromkeys(("base", "number"), _check_range(-1, _OFFSET_MAX)),
    **dict.fromkeys(("name", "link", "twin", "was"), _is_path),
    "bytes": _check_range(0, RUN_BYTES_MAX),
    "mode": _check_range(0, 0o177777),
    "time": _check_range(-_TIME_NS_MAX, _TIME_NS_MAX),
    "owner": _is_owner,
    "more": _is_attribute_map,
}
