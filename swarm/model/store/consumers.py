"""Indexes the revisions that use an object, such as a network or a volume."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias, TypeVar

from swarm.model.objects import Revision

K = TypeVar("K")

ConsumerIndex: TypeAlias = dict[K, dict[str, Revision]]
"""A two-level index of service revisions. The outer key is the object that a revision uses, and the inner key is the
revision's store key. An unused object has no entry.
"""


def update_consumer_index(index: ConsumerIndex[K], keys: Iterable[K], revision: Revision, *, is_stored: bool) -> None:
    """Add a revision to the index under each of `keys` if `is_stored` is True, and otherwise remove it. `keys` must not
    contain duplicates. Revisions are immutable, so entries never need updating.
    """
    for key in keys:
        if is_stored:
            index.setdefault(key, {})[revision.id] = revision
            continue
        del index[key][revision.id]
        if not index[key]:
            del index[key]
