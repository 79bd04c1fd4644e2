"""Ordered sets of ids with minimal memory, for the store's indexes.

One id is stored as the string itself, a few as a tuple, many as a dict. So 100,000 slots with one task each take no
more than their dict entries. The empty set is `()`; indexes drop the entry instead of keeping an empty set.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

IdSet: TypeAlias = "str | tuple[str, ...] | dict[str, None]"

TUPLE_MAX = 8
"""A tuple of this length is still cheaper to copy (0.1 us) than a dict is to keep (over 350 bytes)."""
EMPTY: tuple[str, ...] = ()


def with_id(ids: IdSet, id: str) -> IdSet:
    """The set with `id` added at its end. Changes a dict in place. `id` must not be in the set yet."""
    if isinstance(ids, dict):
        ids[id] = None
        return ids
    if isinstance(ids, str):
        return (ids, id)
    if not ids:
        return id
    if len(ids) < TUPLE_MAX:
        return (*ids, id)
    many = dict.fromkeys(ids)
    many[id] = None
    return many


def without_id(ids: IdSet, id: str) -> IdSet:
    """The set without `id`, which must be in it; `EMPTY` if it was the last. Changes a dict in place."""
    if isinstance(ids, dict):
        del ids[id]
        return ids if ids else EMPTY
    if isinstance(ids, str):
        assert ids == id, "an index entry belongs to another task"
        return EMPTY
    left = tuple([other for other in ids if other != id])
    assert len(left) == len(ids) - 1, "an index entry is missing"
    return left[0] if len(left) == 1 else left


def each(ids: IdSet) -> Iterable[str]:
    """The ids in the order in which they were added."""
    return (ids,) if isinstance(ids, str) else ids


class PrefixIndex:
    """Ids by their first two characters, to find those with a prefix without a scan of the table.

    Ids are uniform base 36, so each bucket holds 1/1296 of them. An id takes one pointer.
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
        """The ids that start with `prefix`, sorted."""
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
