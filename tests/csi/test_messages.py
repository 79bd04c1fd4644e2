"""Tests the table-driven protobuf codec against the examples in the protobuf documentation, and against corrupt input."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.csi.protobuf import STRING_MAP_SCHEMA, MessageSchema, decode, encode

INNER: MessageSchema = {"name": (1, str), "on": (2, bool)}
TABLE: MessageSchema = {
    "number": (1, int),
    "text": (2, str),
    "inner": (3, INNER),
    "list": (4, [INNER]),
    "map": (15, STRING_MAP_SCHEMA),
    "words": (16, [str]),
}
EMPTY: dict[str, Any] = {"number": 0, "text": "", "list": [], "map": {}, "words": []}
INNERS = st.fixed_dictionaries({"name": st.text(), "on": st.booleans()})


def test_encoding_matches_the_protobuf_documentation() -> None:
    assert encode({"a": (1, int)}, {"a": 150}) == bytes.fromhex("089601")
    assert encode({"b": (2, str)}, {"b": "testing"}) == bytes.fromhex("120774657374696e67")
    assert encode({"c": (3, {"a": (1, int)})}, {"c": {"a": 150}}) == bytes.fromhex("1a03089601")
    assert encode({"a": (1, int)}, {"a": -1}) == bytes.fromhex("08ffffffffffffffffff01")


@given(
    st.fixed_dictionaries(
        {
            "number": st.integers(-(1 << 63), (1 << 63) - 1),
            "text": st.text(),
            "list": st.lists(INNERS, max_size=3),
            "map": st.dictionaries(st.text(), st.text(), max_size=3),
            "words": st.lists(st.text(), max_size=3),
        },
        optional={"inner": INNERS},
    )
)
def test_messages_round_trip(values: dict[str, Any]) -> None:
    assert decode(TABLE, encode(TABLE, values)) == values


def test_unknown_fields_are_skipped_and_missing_ones_get_zero_values() -> None:
    newer: MessageSchema = {"a": (20, int), "b": (21, str), "c": (22, INNER)}
    data = encode(newer, {"a": 7, "b": "new", "c": {"name": "x"}})
    fixed = bytes([23 << 3 & 0x7F | 0x80 | 1, 1]) + bytes(8) + bytes([24 << 3 & 0x7F | 0x80 | 5, 1]) + bytes(4)
    assert decode(TABLE, data + fixed) == EMPTY == decode(TABLE, b"")


@pytest.mark.parametrize(
    "data",
    ["08", "0a", "12", "1205", "0b", "0d0000", "0900", "08011001", "08ffffffffffffffffffffff01", "120180", "1a0180"],
)
def test_malformed_messages_are_rejected(data: str) -> None:
    with pytest.raises(ValueError):
        decode(TABLE, bytes.fromhex(data))
