"""The effects of a committed batch, in order: the input of every planner and every watcher."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from attrs import frozen

from swarm.model.changes import Kind
from swarm.model.objects import StoreObject

T = TypeVar("T", bound=StoreObject)


@frozen(weakref_slot=False)
class Event:
    """One object before and after a change. `before` is None for a creation, `after` for a deletion."""

    kind: Kind
    before: StoreObject | None
    after: StoreObject | None

    @property
    def object(self) -> StoreObject:
        """The object after the change, or before it if it was deleted."""
        found = self.after if self.after is not None else self.before
        assert found is not None, "an event has at least one side"
        return found

    def alters(self, cls: type[T], part: Callable[[T], Any]) -> bool:
        """Whether the object, which is of this class, was created or deleted, or differs in this part."""
        before, after = self.before, self.after
        return not isinstance(before, cls) or not isinstance(after, cls) or part(before) != part(after)
