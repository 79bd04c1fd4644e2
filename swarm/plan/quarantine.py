"""Quarantines objects that make a planner crash, so that the planner can continue with all other objects.

A planner wraps its work on an object in `with working_on(id):`. A bug that the object's data triggers is then raised as
`PlanningError`, which carries the ID. `actors/manager/planner_loop.py` runs the planner. It restarts the planner from
the store, because the planner's memory may be partly updated, and passes the ID to `Planner.start` in `quarantined_ids`. The
planner retries the object once it has changed, or under a new leader, and therefore also after a daemon upgrade.
"""

from __future__ import annotations

from collections.abc import Collection
from types import TracebackType
from typing import TypeAlias

from swarm.model.objects import ClusterFile, Revision, StoreObject, Task, make_name_key

ObjectIds: TypeAlias = Collection[str]
"""A collection of IDs of services, nodes, secrets or configs."""


class PlanningError(Exception):
    """Raised when a planner hits a bug while processing the objects in `ids`. The original exception is its `__cause__`."""

    def __init__(self, ids: ObjectIds) -> None:
        super().__init__(", ".join(list(ids)[:5]))
        self.ids = ids


class working_on:  # lower case, like other context managers
    """A context manager that attributes any exception to the objects being planned: `with working_on(service.id):`.

    If blocks are nested, the innermost one applies.
    """

    __slots__ = ("_ids",)

    def __init__(self, *ids: str) -> None:
        self._ids = ids

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, trace: TracebackType | None) -> None:
        if isinstance(error, Exception) and not isinstance(error, PlanningError):
            raise PlanningError(self._ids) from error


def get_quarantine_id(store_object: StoreObject) -> str:
    """Return the ID under which an object is quarantined.

    Tasks and revisions use the ID of their service. All versions of a secret or config use the same ID, which is the
    store key of the name.
    """
    if isinstance(store_object, ClusterFile):
        return make_name_key(store_object.kind, store_object.name)
    return store_object.service_id if isinstance(store_object, Task | Revision) else store_object.id
