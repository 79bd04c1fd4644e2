"""Protocol buffers for messages that tables describe: `{field name: (number, type)}`. Pure.

A type is `str`, `int` (enums too), `bool`, `MAP` (text by text), a table, or a list of one of these. A reader skips fields that
it does not know, so a newer driver may say more. What a message leaves out has its zero; a message in it that is left out is
missing in the result.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeAlias

Table: TypeAlias = "Mapping[str, tuple[int, Any]]"

MAP: Table = {"key": (1, str), "value": (2, str)}
VARINT, FIXED64, BYTES, FIXED32 = 0, 1, 2, 5
_FIXED = {FIXED64: 8, FIXED32: 4}
_VARINT_BYTES_MAX = 10
_SIGN = 1 << 63


def encode(table: Table, values: Mapping[str, Any]) -> bytes:
    """The bytes of a message. Zeros and empty texts are left out, as the format has it."""
    assert values.keys() <= table.keys(), "a message has the fields of its table"
    out = bytearray()
    for name, (number, kind) in table.items():
        value = values.get(name)
        if value is None:
            continue
        if kind is MAP:
            value, kind = [{"key": key, "value": text} for key, text in value.items()], [MAP]
        if isinstance(kind, list):
            for one in value:
                out += _field(number, kind[0], one)
        elif value or isinstance(kind, Mapping):
            out += _field(number, kind, value)
    return bytes(out)


def decode(table: Table, data: bytes) -> dict[str, Any]:
    """The fields of a message. `ValueError` when the bytes are no message of this kind."""
    found: dict[str, Any] = {name: _zero(kind) for name, (_, kind) in table.items() if not _is_message(kind)}
    names = {number: name for name, (number, _) in table.items()}
    at = 0
    while at < len(data):
        key, at = _read_varint(data, at)
        value, at = _read_value(data, at, key & 7)
        name = names.get(key >> 3)
        if name is None:
            continue
        kind = table[name][1]
        if kind is MAP:
            item = _typed(name, MAP, value)
            found[name][item["key"]] = item["value"]
        elif isinstance(kind, list):
            found[name].append(_typed(name, kind[0], value))
        else:
            found[name] = _typed(name, kind, value)
    return found


def _is_message(kind: Any) -> bool:
    return isinstance(kind, Mapping) and kind is not MAP


def _zero(kind: Any) -> Any:
    if kind is MAP:
        return {}
    return [] if isinstance(kind, list) else kind()


def _field(number: int, kind: Any, value: Any) -> bytes:
    if kind in (int, bool):
        return _varint(number << 3 | VARINT) + _varint(int(value) % (1 << 64))
    data = value.encode() if kind is str else encode(kind, value)
    return _varint(number << 3 | BYTES) + _varint(len(data)) + data


def _typed(name: str, kind: Any, value: int | bytes | None) -> Any:
    if isinstance(value, int) and kind is int:
        return value - 2 * _SIGN if value >= _SIGN else value
    if isinstance(value, int) and kind is bool:
        return bool(value)
    if isinstance(value, bytes) and kind is str:
        return value.decode()
    if isinstance(value, bytes) and isinstance(kind, Mapping):
        return decode(kind, value)
    raise ValueError(f"the field {name} has another type")


def _varint(value: int) -> bytes:
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def _read_varint(data: bytes, at: int) -> tuple[int, int]:
    value = 0
    for shift, byte in enumerate(data[at : at + _VARINT_BYTES_MAX]):
        value |= (byte & 0x7F) << 7 * shift
        if byte < 0x80:
            return value % (1 << 64), at + shift + 1
    raise ValueError("the message ends within a number")


def _read_value(data: bytes, at: int, wire_type: int) -> tuple[int | bytes | None, int]:
    """A field's value and the offset behind it. None for what no table has."""
    if wire_type == VARINT:
        return _read_varint(data, at)
    value: bytes | None = None
    if wire_type == BYTES:
        size, at = _read_varint(data, at)
        value, end = data[at : at + size], at + size
    elif wire_type in _FIXED:
        end = at + _FIXED[wire_type]
    else:
        raise ValueError(f"there is no wire type {wire_type}")
    if end > len(data):
        raise ValueError("the message ends within a field")
    return value, end
