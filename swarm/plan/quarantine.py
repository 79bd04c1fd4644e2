"""Sets aside objects that a planner fails on, with the reason, so that the planner goes on with all others.

A planner wraps its work on an object in `with about(id):`. A bug that the object's data triggers then comes out as
`Stumbled`, with the id. `actors/manager/planner_loop.py`, which runs the planner, starts it again from the store, since
its memory may be half changed, and passes the id in `aside` to `Planner.start`. The planner returns to the object once
it has changed, or under a new leader, and so also in a newer version of the daemon.
"""

from __future__ import annotations

from collections.abc import Collection
from types import TracebackType
from typing import TypeAlias

from swarm.model.objects import ClusterFile, Revision, StoreObject, Task, name_key

Ids: TypeAlias = Collection[str]
"""Ids of services, nodes and files."""


class Stumbled(Exception):
    """A bug ended the work on these objects. The bug is the cause of this exception."""

    def __init__(self, ids: Ids) -> None:
        super().__init__(", ".join(list(ids)[:5]))
        self.ids = ids


class about:  # lower case, since it reads as a word of the `with` statement
    """Names the objects that a planner works on: `with about(service.id):`. The innermost one counts."""

    __slots__ = ("_ids",)

    def __init__(self, *ids: str) -> None:
        self._ids = ids

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, trace: TracebackType | None) -> None:
        if isinstance(error, Exception) and not isinstance(error, Stumbled):
            raise Stumbled(self._ids) from error


def subject(object: StoreObject) -> str:
    """The id under which an object is set aside.

    Tasks and revisions have that of their service, versions of a file that of its name.
    """
    if isinstance(object, ClusterFile):
        return name_key(object.kind, object.name)
    return object.service_id if isinstance(object, Task | Revision) else object.id
