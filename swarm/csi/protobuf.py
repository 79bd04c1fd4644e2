"""A minimal Protocol Buffers codec for messages that are described by tables: `{field name: (number, type)}`. Pure.

A type is `str`, `int` (also for enums), `bool`, `STRING_MAP_SCHEMA` (string to string), a table, or a list of one of these. The
decoder skips unknown fields, so a newer plugin may send more. An omitted field gets its zero value, except that an
omitted nested message is absent from the result.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeAlias

MessageSchema: TypeAlias = "Mapping[str, tuple[int, Any]]"

STRING_MAP_SCHEMA: MessageSchema = {"key": (1, str), "value": (2, str)}
VARINT, FIXED64, BYTES, FIXED32 = 0, 1, 2, 5
_FIXED_SIZES = {FIXED64: 8, FIXED32: 4}
_VARINT_BYTES_MAX = 10
_SIGN_BIT = 1 << 63


def encode(schema: MessageSchema, values: Mapping[str, Any]) -> bytes:
    """Serialize a message. Zeros and empty strings are omitted, as the format specifies."""
    assert values.keys() <= schema.keys(), "a message must have only the fields that its schema defines"
    out = bytearray()
    for name, (number, kind) in schema.items():
        value = values.get(name)
        if value is None:
            continue
        if kind is STRING_MAP_SCHEMA:
            # On the wire, a map is a repeated message with a key and a value.
            value, kind = [{"key": key, "value": text} for key, text in value.items()], [STRING_MAP_SCHEMA]
        if isinstance(kind, list):
            for item in value:
                out += _encode_field(number, kind[0], item)
        elif value or isinstance(kind, Mapping):
            out += _encode_field(number, kind, value)
    return bytes(out)


def decode(schema: MessageSchema, data: bytes) -> dict[str, Any]:
    """Parse a message into its fields. Raises `ValueError` if the bytes are not a valid message of this type."""
    values: dict[str, Any] = {
        name: _make_zero_value(kind) for name, (_, kind) in schema.items() if not _is_message_type(kind)
    }
    names = {number: name for name, (number, _) in schema.items()}
    offset = 0
    while offset < len(data):
        key, offset = _read_varint(data, offset)
        value, offset = _read_value(data, offset, key & 7)
        name = names.get(key >> 3)
        if name is None:
            continue
        kind = schema[name][1]
        if kind is STRING_MAP_SCHEMA:
            item = _decode_field(name, STRING_MAP_SCHEMA, value)
            values[name][item["key"]] = item["value"]
        elif isinstance(kind, list):
            values[name].append(_decode_field(name, kind[0], value))
        else:
            values[name] = _decode_field(name, kind, value)
    return values


def _is_message_type(field_type: Any) -> bool:
    return isinstance(field_type, Mapping) and field_type is not STRING_MAP_SCHEMA


def _make_zero_value(field_type: Any) -> Any:
    if field_type is STRING_MAP_SCHEMA:
        return {}
    return [] if isinstance(field_type, list) else field_type()


def _encode_field(field_number: int, field_type: Any, value: Any) -> bytes:
    if field_type in (int, bool):
        return _encode_varint(field_number << 3 | VARINT) + _encode_varint(int(value) % (1 << 64))
    data = value.encode() if field_type is str else encode(field_type, value)
    return _encode_varint(field_number << 3 | BYTES) + _encode_varint(len(data)) + data


def _decode_field(name: str, field_type: Any, value: int | bytes | None) -> Any:
    if isinstance(value, int) and field_type is int:
        # Negative integers are encoded as 64-bit two's complement.
        return value - 2 * _SIGN_BIT if value >= _SIGN_BIT else value
    if isinstance(value, int) and field_type is bool:
        return bool(value)
    if isinstance(value, bytes) and field_type is str:
        return value.decode()
    if isinstance(value, bytes) and isinstance(field_type, Mapping):
        return decode(field_type, value)
    raise ValueError(f"the field {name} has an unexpected type")


def _encode_varint(value: int) -> bytes:
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def _read_varint(data: bytes, offset: int) -> tuple[int, int]:
    value = 0
    for shift, byte in enumerate(data[offset : offset + _VARINT_BYTES_MAX]):
        value |= (byte & 0x7F) << 7 * shift
        if byte < 0x80:
            return value % (1 << 64), offset + shift + 1
    raise ValueError("the protobuf message ends in the middle of a varint")


def _read_value(data: bytes, offset: int, wire_type: int) -> tuple[int | bytes | None, int]:
    """Return a field's value and the offset of the next field. The value is None for fixed-width wire types, which none
    of the schemas use.
    """
    if wire_type == VARINT:
        return _read_varint(data, offset)
    value: bytes | None = None
    if wire_type == BYTES:
        size, offset = _read_varint(data, offset)
        value, end = data[offset : offset + size], offset + size
    elif wire_type in _FIXED_SIZES:
        end = offset + _FIXED_SIZES[wire_type]
    else:
        raise ValueError(f"unknown wire type {wire_type}")
    if end > len(data):
        raise ValueError("the protobuf message ends in the middle of a field")
    return value, end
