"""Committed entries reach the store in order and without loss, split across turns."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.actors.raft.log.feed import APPLY_BATCH_BYTES, StoreFeed
from swarm.actors.raft.messages import ApplyEntries
from swarm.raft.messages import Entry, EntryKind


class Anything:
    """A stub for the Raft core or the proposals, whose methods all do nothing."""

    def __getattr__(self, name: str) -> Any:
        return lambda *args: None


class Store:
    """A fake store that accepts every message immediately."""

    def __init__(self) -> None:
        self.taken: list[ApplyEntries] = []

    def offer(self, message: ApplyEntries) -> bool:
        self.taken.append(message)
        return True


def feed_entries(sizes: list[int]) -> list[ApplyEntries]:
    store, anything = Store(), Anything()
    feed = StoreFeed(anything, anything, anything, anything)
    feed._store = store  # type: ignore[assignment]
    feed.send_committed(tuple(Entry(index, 1, EntryKind.NORMAL, bytes(size)) for index, size in enumerate(sizes, 1)))
    return store.taken


@pytest.mark.parametrize(
    ("sizes", "turns"),
    [
        ([100] * 5, [5]),
        ([APPLY_BATCH_BYTES // 2] * 5, [2, 2, 1]),
        ([100, 10 * APPLY_BATCH_BYTES, 100], [2, 1]),
        ([APPLY_BATCH_BYTES], [1]),
    ],
)
def test_burst_is_split_across_turns(sizes: list[int], turns: list[int]) -> None:
    taken = feed_entries(sizes)
    assert [len(message.entries) for message in taken] == turns
    assert [entry.index for message in taken for entry in message.entries] == list(range(1, len(sizes) + 1))
    assert [message.through for message in taken] == [message.entries[-1].index for message in taken]
