"""Tests for decoding messages, memberships and snapshot metadata that contain one unexpected value. The result must be
`BadMessage` or a correctly typed value.
"""

from __future__ import annotations

import random
from collections.abc import Callable

import attrs
import pytest

from swarm.raft import codec
from swarm.raft.codec import BadMessage
from swarm.raft.messages import (
    Append,
    AppendReply,
    Entry,
    EntryKind,
    RaftMembership,
    SnapshotChunk,
    SnapshotMeta,
    Vote,
)
from tests.odd_values import mutate_one_value
from tests.raft.net import make_member

MEMBERSHIP = RaftMembership((make_member(1), make_member(2, learner=True)), (5, 6))
META = SnapshotMeta(3, 2, MEMBERSHIP)
ENTRIES = (Entry(5, 1, EntryKind.NORMAL, b"a"), Entry(6, 2, EntryKind.EMPTY, b""))


def is_well_typed(value: object) -> bool:
    if isinstance(value, Entry):
        return (type(value.index), type(value.term), type(value.kind), type(value.data)) == (int, int, EntryKind, bytes)
    if isinstance(value, tuple):
        return all(map(is_well_typed, value))
    if attrs.has(type(value)):
        return all(is_well_typed(getattr(value, field.name)) for field in attrs.fields(type(value)))
    return type(value) in (int, bool, str, bytes)


@pytest.mark.parametrize(
    ("data", "decode"),
    [
        (codec.encode(Append(1, 2, 3, 4, 5, 6, ENTRIES)), codec.decode),
        (codec.encode(Append(1, 2, 3, 4, 5, 6, ENTRIES[:1])), codec.decode),
        (codec.encode(SnapshotChunk(1, 2, 3, META, 0, 4, b"x")), codec.decode),
        (codec.encode(AppendReply(1, 2, 3, 4, True, 2, 1)), codec.decode),
        (codec.encode(Vote(1, 2, 3, 4, 5, True)), codec.decode),
        (codec.encode_snapshot_meta(META), codec.decode_snapshot_meta),
        (codec.encode_membership(MEMBERSHIP), codec.decode_membership),
    ],
)
def test_unexpected_value_is_rejected_or_decodes_to_valid_types(data: bytes, decode: Callable[[bytes], object]) -> None:
    """An entry whose term was a list used to enter the log and crash the member at the next comparison."""
    chance = random.Random(1)
    for _ in range(1000):
        try:
            assert is_well_typed(decode(mutate_one_value(data, chance)))
        except BadMessage:
            pass
