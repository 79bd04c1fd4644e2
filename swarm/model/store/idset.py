"""Implements memory-efficient ordered sets of IDs for the store's indexes.

A single ID is stored as the string itself, a few as a tuple, and many as a dict. 100,000 slots with one task each
therefore take no more memory than their dict entries. The empty set is `()`; indexes drop the entry rather than keep an
empty set.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

IdSet: TypeAlias = "str | tuple[str, ...] | dict[str, None]"

TUPLE_LENGTH_MAX = 8
"""The maximum size of an ID set that is stored as a tuple. At this size, copying the tuple on each change (0.1 us) is
still cheaper than keeping a dict (over 350 bytes).
"""
EMPTY_ID_SET: tuple[str, ...] = ()


def add_id(ids: IdSet, id: str) -> IdSet:
    """Return the set with `id` appended. `id` must not be in the set yet. A set that is stored as a dict is modified in
    place.
    """
    if isinstance(ids, dict):
        ids[id] = None
        return ids
    if isinstance(ids, str):
        return (ids, id)
    if not ids:
        return id
    if len(ids) < TUPLE_LENGTH_MAX:
        return (*ids, id)
    many = dict.fromkeys(ids)
    many[id] = None
    return many


def remove_id(ids: IdSet, id: str) -> IdSet:
    """Return the set without `id`, or `EMPTY_ID_SET` if no IDs remain. `id` must be in the set. A set that is stored as
    a dict is modified in place.
    """
    if isinstance(ids, dict):
        del ids[id]
        return ids if ids else EMPTY_ID_SET
    if isinstance(ids, str):
        assert ids == id, "the only ID in the set must be the ID that is being removed"
        return EMPTY_ID_SET
    remaining = tuple([other for other in ids if other != id])
    assert len(remaining) == len(ids) - 1, "the ID to remove must be in the index"
    return remaining[0] if len(remaining) == 1 else remaining


def iter_ids(ids: IdSet) -> Iterable[str]:
    """Return the IDs in the order in which they were added."""
    return (ids,) if isinstance(ids, str) else ids


class PrefixIndex:
    """An index of IDs by their first two characters, for finding IDs by prefix without scanning the table.

    IDs are uniformly distributed in base 36, so each bucket holds 1/1296 of them. Each ID costs one pointer.
    """

    __slots__ = ("_buckets",)

    def __init__(self) -> None:
        self._buckets: dict[str, list[str]] = {}

    def add(self, id: str) -> None:
        head = id[:2]
        bucket = self._buckets.get(head)
        if bucket is None:
            self._buckets[head] = [id]
        else:
            bucket.append(id)

    def remove(self, id: str) -> None:
        bucket = self._buckets[id[:2]]
        bucket.remove(id)
        if not bucket:
            del self._buckets[id[:2]]

    def find(self, prefix: str) -> list[str]:
        """Return the IDs that start with `prefix`, sorted."""
        head = prefix[:2]
        if len(head) == 2:
            return sorted(id for id in self._buckets.get(head, ()) if id.startswith(prefix))
        return sorted(
            id
            for key, bucket in self._buckets.items()
            if key.startswith(head)
            for id in bucket
            if id.startswith(prefix)
        )
