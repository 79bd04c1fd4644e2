"""Defines the planner interface: a planner reads a view of the store, returns changes, and has no side effects.

`actors/manager/planner_loop.py` runs the planners. It collects the dirty keys of each committed batch, calls `plan`
with a bounded number of them, commits the resulting transactions, and repeats. Planners are level-triggered: a new
leader marks every key dirty, and replanning a planner's own committed result produces no changes.

An object that makes a planner crash must not block the others, so all work on an object's data runs inside `working_on`
(see `plan/quarantine.py`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Generic, Protocol, TypeVar

from attrs import field

from swarm.classes import frozen
from swarm.model.changes import Transaction
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant
from swarm.model.store.view import StoreView

M = TypeVar("M")


@frozen
class Plan(Generic[M]):
    """The result of one call to a planner.

    The transactions in `groups` are committed in order, each atomically. If one is rejected, its keys become dirty
    again. `memory` replaces the planner's in-memory state. It is lost when leadership changes, so anything durable
    belongs in the store. `wake` maps a key to the time at which to replan it even if nothing changes, and replaces the
    key's previous wakeup. A planned key that is missing from `wake` has no wakeup. `again` lists the keys whose
    planning was cut short and must continue immediately.
    """

    memory: M
    groups: tuple[Transaction, ...] = ()
    wake: dict[str, Instant] = field(factory=dict)
    again: tuple[str, ...] = ()


class Planner(Protocol[M]):
    """The interface of a planner, which makes one kind of decision, such as scheduling tasks or deleting old records."""

    name: str
    """The planner's name, used in traces and as the author of its changes."""
    slice_keys: int
    """The maximum number of keys per call to `plan`, chosen to keep a turn under 10 ms."""

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[M, Iterable[str]]:
        """Return the planner's initial memory on a new leader, and the keys to plan first (usually all of them).

        `quarantined_ids` holds the IDs of quarantined objects, which the planner must skip (see `plan/quarantine.py`).
        """
        ...

    def dirty(self, event: Event, memory: M) -> Iterable[str]:
        """Return the keys that this event affects. This must be cheap and must not scan the store.

        Keys are planned in this order, so sort those that come from a set.
        """
        ...

    def plan(self, view: StoreView, keys: Collection[str], memory: M, now: Instant, ids: IdGenerator) -> Plan[M]:
        """Compute the changes for these keys. The result depends only on the arguments."""
        ...
