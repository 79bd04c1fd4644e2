"""Indexes of the revisions that use something, such as a network or a volume."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias, TypeVar

from swarm.model.objects import Revision

K = TypeVar("K")

Users: TypeAlias = dict[K, dict[str, Revision]]
"""Revisions by what they use, then by their store key. What none uses has no entry."""


def put_user(index: Users[K], keys: Iterable[K], revision: Revision, *, is_stored: bool) -> None:
    """Add or remove a revision's uses, each of which is named once. A revision never changes."""
    for key in keys:
        if is_stored:
            index.setdefault(key, {})[revision.id] = revision
            continue
        del index[key][revision.id]
        if not index[key]:
            del index[key]
