"""Encodes many values of one type as a column, writing repeated values once and sequences as a start and a step.

10,000 new tasks differ in little more than their IDs and slots, so with one column per field they take little more
space than those two fields. A column is a list whose first element identifies its form:

    [0, value]                       all values are equal
    [1, column, indexes]             few distinct values: a column of those, and an index into it for each row
    [2, values]                      all values, encoded as in `plain`
    [3, start, step]                 an ascending sequence of integers
    [4, column, column, ...]         objects of one class, none of them None: one column per field

Objects are compared by identity rather than equality. This is fast, and code that creates many objects shares their
common parts. Decoding restores the sharing, so a follower needs no more memory than the leader.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from functools import cache
from typing import Any, cast

import attrs

from swarm.classes import get_default_factory, get_stored_fields
from swarm.model.codec.construct import make_constructor
from swarm.model.codec.plain import CodecError, get_decoder, get_encoder
from swarm.model.codec.plain_class import is_enum, unwrap_newtype

SAME, FEW, VALUES, RANGE, FIELDS = range(5)
DICTIONARY_REPEATS_MIN = 2
"""The minimum average number of occurrences of each distinct value for a column to be dictionary-encoded."""
RANGE_STEP_MAX = 1 << 31
"""The largest step for encoding an integer column as a range (start and step). Values with a larger step are unlikely
to be a sequence, and may overflow msgpack's 64-bit integers.
"""

Column = list[Any]


@cache
def get_column_codec(type: Any) -> ColumnCodec:
    """Return the column codec for a declared type. The result is cached."""
    kind = unwrap_newtype(type)
    if kind in (str, int, float, bool, bytes):
        return ScalarColumn(kind)
    if is_enum(kind):
        return EnumColumn(kind)
    if attrs.has(kind):
        return ClassColumn(kind)
    return ColumnCodec(type)


class ColumnCodec:
    """A column codec for values of any declared type. It detects repeated values by object identity."""

    def __init__(self, type: Any) -> None:
        self.type = type
        self._encode: Callable[[Any], Any] = get_encoder(type)
        self._decode: Callable[[Any], Any] = get_decoder(type)

    def encode(self, values: Sequence[Any]) -> Column:
        """Encode a non-empty sequence of values as a column, choosing the most compact form."""
        by_id = {id(value): value for value in values}
        if len(by_id) == 1:
            return [SAME, self._encode(values[0])]
        if len(by_id) * DICTIONARY_REPEATS_MIN <= len(values):
            return self._encode_dictionary(by_id, list(map(id, values)))
        return self.encode_distinct(values)

    def encode_distinct(self, values: Sequence[Any]) -> Column:
        """Encode values that rarely repeat as a column."""
        encode = self._encode
        return [VALUES, [encode(value) for value in values]]

    def _encode_dictionary(self, by_key: dict[Any, Any], keys: list[Any]) -> Column:
        numbers = {key: number for number, key in enumerate(by_key)}
        indexes = [numbers[key] for key in keys]
        return [FEW, self.encode_distinct(list(by_key.values())), _pack_indexes(indexes, len(by_key))]

    def decode(self, column: Any, count: int) -> list[Any]:
        """Decode a column of `count` values. Raises `CodecError` if the column is malformed or has a different length."""
        form = column[0] if isinstance(column, list) and column else None
        if form == SAME and len(column) == 2:
            return [self._decode(column[1])] * count
        if form == FEW and len(column) == 3:
            indexes = _unpack_indexes(column[2], count)
            values = self.decode(column[1], max(indexes, default=-1) + 1)
            return [values[index] for index in indexes]
        values = self.decode_form(form, column, count)
        if len(values) != count:
            raise CodecError(f"expected {count} values in a column of {self.type}, got {len(values)}")
        return values

    def decode_form(self, form: Any, column: list[Any], count: int) -> list[Any]:
        """Decode a column in any encoding other than `SAME` (all values are equal) and `FEW` (dictionary-encoded)."""
        if form != VALUES or len(column) != 2 or not isinstance(column[1], list):
            raise CodecError(f"a column of {self.type} has the unknown encoding {form!r}")
        decode = self._decode
        return [decode(value) for value in column[1]]


class ScalarColumn(ColumnCodec):
    """A column codec for strings, numbers and bytes. It detects repeated values by equality."""

    def encode(self, values: Sequence[Any]) -> Column:
        first = values[0]
        values = list(values)
        if values.count(first) == len(values):
            return [SAME, first]
        if self.type is int:
            step = values[1] - first
            if 0 < step <= RANGE_STEP_MAX and values == list(range(first, first + step * len(values), step)):
                return [RANGE, first, step]
        distinct = dict.fromkeys(values)
        if len(distinct) * DICTIONARY_REPEATS_MIN <= len(values):
            return self._encode_dictionary({value: value for value in distinct}, values)
        return [VALUES, values]

    def encode_distinct(self, values: Sequence[Any]) -> Column:
        return [VALUES, list(values)]

    def decode_form(self, form: Any, column: list[Any], count: int) -> list[Any]:
        """Decode a range or a list of scalars. For speed, the types of all values are checked at once, as a set."""
        if form == RANGE and self.type is int and len(column) == 3:
            _, start, step = column
            if type(start) is int and type(step) is int and step:
                return list(range(start, start + step * count, step))
        if (
            form == VALUES
            and len(column) == 2
            and isinstance(column[1], list)
            and set(map(type, column[1])) <= {self.type}
        ):
            return column[1]
        return super().decode_form(form, column, count)


class EnumColumn(ColumnCodec):
    """A column codec that encodes enum members by their values."""

    def encode(self, values: Sequence[Any]) -> Column:
        raw = [value._value_ for value in values]
        if raw.count(raw[0]) == len(raw):
            return [SAME, raw[0]]
        return self._encode_dictionary({value: value for value in dict.fromkeys(raw)}, raw)

    def encode_distinct(self, values: Sequence[Any]) -> Column:
        """Encode raw values, which the caller has already extracted from the enum members."""
        return [VALUES, list(values)]


class ClassColumn(ColumnCodec):
    """A column codec for instances of one attrs class. If the instances differ, it writes one column per field."""

    def __init__(self, type: Any) -> None:
        super().__init__(type)
        fields = get_stored_fields(type)
        self._names = [field.name for field in fields]
        self._codecs = [get_column_codec(cast(Any, field.type)) for field in fields]
        self._defaults: list[Callable[[], Any] | None] = [get_default_factory(field) for field in fields]
        self._construct = make_constructor(type)

    def encode_distinct(self, values: Sequence[Any]) -> Column:
        """Encode one column per field. Unlike in `plain.py`, trailing fields are written even if all values are the
        default.
        """
        if not self._names:
            return super().encode_distinct(values)
        columns = [
            codec.encode([getattr(value, name) for value in values])
            for name, codec in zip(self._names, self._codecs, strict=True)
        ]
        return [FIELDS, *columns]

    def decode_form(self, form: Any, column: list[Any], count: int) -> list[Any]:
        """Build objects from the columns of their fields. Missing fields get their default, and unknown fields are ignored."""
        if form != FIELDS:
            return super().decode_form(form, column, count)
        columns = [codec.decode(part, count) for codec, part in zip(self._codecs, column[1:], strict=False)]
        for default in self._defaults[len(columns) :]:
            if default is None:
                raise CodecError(f"a column of {self.type.__name__} lacks required fields")
            columns.append([default() for _ in range(count)])
        return list(map(self._construct, *columns))


def _pack_indexes(indexes: list[int], distinct_count: int) -> bytes:
    if distinct_count <= 1 << 8:
        return bytes(indexes)
    return struct.pack(f"<{len(indexes)}{'H' if distinct_count <= 1 << 16 else 'I'}", *indexes)


def _unpack_indexes(packed: Any, count: int) -> Sequence[int]:
    if not isinstance(packed, bytes) or not count or len(packed) not in (count, 2 * count, 4 * count):
        raise CodecError(f"a dictionary-encoded column of {count} values has corrupt indexes")
    width = len(packed) // count
    if width == 1:
        return packed
    return cast("tuple[int, ...]", struct.unpack(f"<{count}{'H' if width == 2 else 'I'}", packed))
