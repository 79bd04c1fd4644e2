"""The contract of every planner: a view goes in, changes come out, and nothing else has an effect.

`actors/manager/planner_loop.py` runs the planners. It collects the dirty keys of each committed batch, calls `plan`
with a bounded number of them, commits the resulting groups, and calls again. Planners are level-triggered: a new leader
marks every key dirty, and planning one's own committed result gives no changes.

An object that a planner fails on must not block the others, so all work on an object's data runs inside `about`
(`plan/quarantine.py`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Generic, Protocol, TypeVar

from attrs import field, frozen

from swarm.model.changes import Group
from swarm.model.events import Event
from swarm.model.ids import Ids, Instant
from swarm.model.store.view import StoreView

M = TypeVar("M")


@frozen
class Plan(Generic[M]):
    """The result of one call of a planner.

    Each of `groups` commits atomically, in order; a refused group makes its keys dirty again. `memory` replaces the
    planner's memory. It is lost with the leadership, so anything that must survive belongs in the store. `wake` maps a
    key to the instant at which to plan it again even if nothing changes; it replaces the key's earlier wake. Planned
    keys that are not in `wake` have none. `again` names keys whose planning was cut short and must continue at once.
    """

    memory: M
    groups: tuple[Group, ...] = ()
    wake: dict[str, Instant] = field(factory=dict)
    again: tuple[str, ...] = ()


class Planner(Protocol[M]):
    """One kind of decision, such as placing tasks or deleting old records."""

    name: str
    """The planner's name in traces, and as the author of its changes."""
    slice_keys: int
    """Most keys in one call of `plan`, chosen so that a turn stays under 10 ms."""

    def start(self, view: StoreView, aside: Collection[str] = ()) -> tuple[M, Iterable[str]]:
        """The memory of a new leader, and the keys that it must plan first (usually all).

        `aside` has the ids of objects that this planner has failed on: it decides nothing about them (see
        `plan/quarantine.py`).
        """
        ...

    def dirty(self, event: Event, memory: M) -> Iterable[str]:
        """The keys that this event affects. Must be cheap: no scan of the store."""
        ...

    def plan(self, view: StoreView, keys: Collection[str], memory: M, now: Instant, ids: Ids) -> Plan[M]:
        """The changes for these keys. Depends on nothing but its arguments."""
        ...
