"""Runs planners on a separate store, as `actors/manager/planner_loop.py` runs them, but without waiting for anything.

Each plan is committed at once, its events mark keys dirty for every planner, and due wakes are planned again. Previews
run a rehearsal on a copy of the state, and the planners' tests use one as well. Time is a number that the owner
advances. If the planners never come to rest, one of them has a bug, and the rehearsal raises `Restless`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any

from attrs import define, field

from swarm.model.changes import Group, GroupResult
from swarm.model.events import Event
from swarm.model.ids import Ids, Instant, Version
from swarm.model.store.store import Store
from swarm.plan.base import Plan, Planner
from swarm.plan.quarantine import Stumbled

ROUNDS_MAX = 10_000
"""Calls of planners without coming to rest.

No real state needs nearly as many, since one call changes hundreds of tasks.
"""

PROPOSALS_MAX = 100
"""Calls of one planner for one look at what it would change."""


class Restless(RuntimeError):
    """The planners never come to rest. The text names the busy ones and their keys."""


@define
class _Seat:
    """One planner, and the state that its loop would hold."""

    planner: Planner[Any]
    memory: Any = None
    keys: dict[str, None] = field(factory=dict)
    wake: dict[str, Instant] = field(factory=dict)
    aside: frozenset[str] = frozenset()
    """The objects that the planner has failed on."""


class Rehearsal:
    """A store and the planners that run on it; see the module."""

    def __init__(
        self, store: Store, planners: Sequence[Planner[Any]], now: Instant, ids: Ids, *, quarantines: bool = False
    ) -> None:
        """With `quarantines`, a planner skips the objects that it fails on, as on the leader. Otherwise `Stumbled` is raised."""
        self._quarantines = quarantines
        self.store = store
        self.now = now
        self.listener: Callable[[Sequence[Event]], None] | None = None
        """Called with the events of each commit, after it is applied."""
        self._ids = ids
        self._seats = [_Seat(planner) for planner in planners]
        self.new_leader()

    def new_leader(self) -> None:
        """Reset every planner and plan everything, as after a change of leadership."""
        for seat in self._seats:
            self._start(seat)

    def _start(self, seat: _Seat) -> None:
        try:
            # Planners that never report what they work `about` need not accept the second argument.
            seat.memory, keys = seat.planner.start(self.store, *([seat.aside] if seat.aside else []))
        except Stumbled as bug:
            self._quarantine(seat, bug)
        else:
            seat.keys = dict.fromkeys(keys)
            seat.wake = {}

    def _quarantine(self, seat: _Seat, bug: Stumbled) -> None:
        """Restart a planner without the objects that it failed on, since its memory may be half changed."""
        if not self._quarantines or seat.aside.issuperset(bug.ids):
            raise bug
        seat.aside = seat.aside.union(bug.ids)
        self._start(seat)

    def commit(self, groups: Sequence[Group], index: Version | None = None) -> tuple[list[GroupResult], list[Event]]:
        """Apply groups as the log entry `index`, by default the next one, and mark the affected keys dirty."""
        results, events = self.store.apply(groups, Version(self.store.version + 1) if index is None else index)
        for seat in self._seats:
            try:
                for event in events:
                    seat.keys.update(dict.fromkeys(seat.planner.dirty(event, seat.memory)))
            except Stumbled as bug:
                self._quarantine(seat, bug)
        if self.listener is not None:
            self.listener(events)
        return results, events

    def proposals(self) -> list[Group]:
        """What the planners would change now. Nothing of it is committed, as if all of it was refused."""
        found: list[Group] = []
        for seat in self._seats:
            self._wake(seat)
            for _ in range(PROPOSALS_MAX):
                if not seat.keys:
                    break
                plan = self._planned(seat)[1]
                found += plan.groups
                seat.keys.update(dict.fromkeys(plan.again))
        return found

    def _wake(self, seat: _Seat) -> None:
        for key in [key for key, instant in seat.wake.items() if instant <= self.now]:
            seat.keys[key] = None

    def plan_once(self) -> bool:
        """Call the first planner that has work. False when none has."""
        for seat in self._seats:
            self._wake(seat)
            if seat.keys:
                self._call(seat)
                return True
        return False

    def plan_concurrently(self) -> Iterator[None]:
        """Call every planner that has work on the same state, then commit their plans. Yields after each call."""
        plans = []
        for seat in self._seats:
            self._wake(seat)
            if seat.keys:
                plans.append((seat, *self._planned(seat)))
                yield
        for seat, keys, plan in plans:
            self._commit_plan(seat, keys, plan)

    def settle(self) -> None:
        """Plan and commit until no planner has work at this instant."""
        for _ in self.settling():
            pass

    def settling(self) -> Iterator[None]:
        """As `settle`, yielding after each call of a planner, for callers that must not block for long."""
        for _ in range(ROUNDS_MAX):
            if not self.plan_once():
                return
            yield
        busy = "; ".join(f"{seat.planner.name}: {', '.join(list(seat.keys)[:5])}" for seat in self._seats if seat.keys)
        raise Restless(f"no rest after {ROUNDS_MAX} calls: {busy}")

    def next_wake(self) -> Instant | None:
        """The earliest instant at which a planner wants to run again."""
        return min((instant for seat in self._seats for instant in seat.wake.values()), default=None)

    def _planned(self, seat: _Seat) -> tuple[list[str], Plan[Any]]:
        """The next keys of a planner, and its plan for them."""
        keys = list(islice(seat.keys, seat.planner.slice_keys))
        for key in keys:
            del seat.keys[key]
            seat.wake.pop(key, None)
        try:
            plan = seat.planner.plan(self.store, keys, seat.memory, self.now, self._ids)
        except Stumbled as bug:
            self._quarantine(seat, bug)
            return [], Plan(seat.memory)
        seat.memory = plan.memory
        seat.wake.update(plan.wake)
        return keys, plan

    def _call(self, seat: _Seat) -> None:
        self._commit_plan(seat, *self._planned(seat))

    def _commit_plan(self, seat: _Seat, keys: Sequence[str], plan: Plan[Any]) -> None:
        if plan.groups:
            results, _ = self.commit(plan.groups)
            if any(results):
                seat.keys.update(dict.fromkeys(keys))
        seat.keys.update(dict.fromkeys(plan.again))
