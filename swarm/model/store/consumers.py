"""Indexes the revisions that use an object, such as a network or a volume."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias, TypeVar

from swarm.model.objects import Revision

K = TypeVar("K")

ConsumerIndex: TypeAlias = dict[K, dict[str, Revision]]
"""An index of revisions by the object that they use, and then by their store key. An unused object has no entry."""


def update_consumer_index(index: ConsumerIndex[K], keys: Iterable[K], revision: Revision, *, is_stored: bool) -> None:
    """Add a revision to the index under each of `keys`, or remove it. The keys must be unique. Revisions are immutable."""
    for key in keys:
        if is_stored:
            index.setdefault(key, {})[revision.id] = revision
            continue
        del index[key][revision.id]
        if not index[key]:
            del index[key]
