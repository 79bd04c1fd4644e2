"""Defines the events that the store emits, in order, for each committed batch of changes. Every planner and watcher
consumes these events.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from attrs import evolve

from swarm.classes import frozen
from swarm.model.changes import Kind
from swarm.model.objects import StoreObject

T = TypeVar("T", bound=StoreObject)


@frozen(weakref_slot=False)
class Event:
    """A stored object before and after a change. `before` is None for a creation, and `after` is None for a deletion."""

    kind: Kind
    before: StoreObject | None
    after: StoreObject | None

    @property
    def object(self) -> StoreObject:
        """The object after the change, or its last state if it was deleted."""
        obj = self.after if self.after is not None else self.before
        assert obj is not None, "an event must have an old or a new object"
        return obj

    @property
    def is_noop(self) -> bool:
        """Whether the object was written unchanged, as a transaction does in order to conflict with concurrent ones."""
        before, after = self.before, self.after
        return before is not None and after is not None and evolve(before, version=after.version) == after

    def alters(self, cls: type[T], get_value: Callable[[T], Any]) -> bool:
        """Return True if the object, an instance of `cls`, was created or deleted, or if `get_value(object)` changed."""
        before, after = self.before, self.after
        return not isinstance(before, cls) or not isinstance(after, cls) or get_value(before) != get_value(after)
