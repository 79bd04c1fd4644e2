"""Messages, memberships and descriptions with one odd value in them: `BadMessage`, or a value whose fields have their types."""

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
from tests.odd_values import with_one_odd_value
from tests.raft.net import member

MEMBERSHIP = RaftMembership((member(1), member(2, learner=True)), (5, 6))
META = SnapshotMeta(3, 2, MEMBERSHIP)
ENTRIES = (Entry(5, 1, EntryKind.NORMAL, b"a"), Entry(6, 2, EntryKind.EMPTY, b""))


def has_its_types(value: object) -> bool:
    if isinstance(value, Entry):
        return (type(value.index), type(value.term), type(value.kind), type(value.data)) == (int, int, EntryKind, bytes)
    if isinstance(value, tuple):
        return all(map(has_its_types, value))
    if attrs.has(type(value)):
        return all(has_its_types(getattr(value, field.name)) for field in attrs.fields(type(value)))
    return type(value) in (int, bool, str, bytes)


@pytest.mark.parametrize(
    ("data", "decode"),
    [
        (codec.encode(Append(1, 2, 3, 4, 5, 6, ENTRIES)), codec.decode),
        (codec.encode(Append(1, 2, 3, 4, 5, 6, ENTRIES[:1])), codec.decode),
        (codec.encode(SnapshotChunk(1, 2, 3, META, 0, 4, b"x")), codec.decode),
        (codec.encode(AppendReply(1, 2, 3, 4, True, 2, 1)), codec.decode),
        (codec.encode(Vote(1, 2, 3, 4, 5, True)), codec.decode),
        (codec.encode_meta(META), codec.decode_meta),
        (codec.encode_membership(MEMBERSHIP), codec.decode_membership),
    ],
)
def test_one_odd_value_is_refused_or_harmless(data: bytes, decode: Callable[[bytes], object]) -> None:
    """An entry whose term was a list went into the log, and ended the member at the next comparison."""
    chance = random.Random(1)
    for _ in range(1000):
        try:
            assert has_its_types(decode(with_one_odd_value(data, chance)))
        except BadMessage:
            pass
