"""Protocol buffers from tables, beside bytes that the format's documentation has, and damaged ones."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.csi.protobuf import MAP, Table, decode, encode

INNER: Table = {"name": (1, str), "on": (2, bool)}
TABLE: Table = {
    "number": (1, int),
    "text": (2, str),
    "inner": (3, INNER),
    "list": (4, [INNER]),
    "map": (15, MAP),
    "words": (16, [str]),
}
EMPTY: dict[str, Any] = {"number": 0, "text": "", "list": [], "map": {}, "words": []}
INNERS = st.fixed_dictionaries({"name": st.text(), "on": st.booleans()})


def test_the_bytes_are_those_of_the_format() -> None:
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
def test_what_is_written_is_read(values: dict[str, Any]) -> None:
    assert decode(TABLE, encode(TABLE, values)) == values


def test_unknown_fields_are_skipped_and_missing_ones_have_their_zeros() -> None:
    newer: Table = {"a": (20, int), "b": (21, str), "c": (22, INNER)}
    data = encode(newer, {"a": 7, "b": "new", "c": {"name": "x"}})
    fixed = bytes([23 << 3 & 0x7F | 0x80 | 1, 1]) + bytes(8) + bytes([24 << 3 & 0x7F | 0x80 | 5, 1]) + bytes(4)
    assert decode(TABLE, data + fixed) == EMPTY == decode(TABLE, b"")


@pytest.mark.parametrize(
    "data",
    ["08", "0a", "12", "1205", "0b", "0d0000", "0900", "08011001", "08ffffffffffffffffffffff01", "120180", "1a0180"],
)
def test_bytes_that_are_no_message_are_refused(data: str) -> None:
    with pytest.raises(ValueError):
        decode(TABLE, bytes.fromhex(data))
