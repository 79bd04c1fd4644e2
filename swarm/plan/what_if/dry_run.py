"""Runs planners on a separate store, the way `actors/manager/planner_loop.py` does but without waiting for anything.

Each plan is committed immediately, its events mark keys dirty for every planner, and due wakeups are replanned.
Previews use a dry run on a copy of the state, and so do the planners' tests. Time is just a number that the caller
advances. If the planners never converge, one of them has a bug, and the dry run raises `NoConvergenceError`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any

from attrs import define, field

from swarm.model.changes import Transaction, TransactionResult
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant, Version
from swarm.model.store.store import Store
from swarm.plan.base import Plan, Planner
from swarm.plan.quarantine import PlanningError

PLANNER_CALLS_MAX = 10_000
"""The maximum number of planner calls before a dry run is considered not to converge.

No real state needs nearly this many, because one call changes hundreds of tasks.
"""

PROPOSAL_CALLS_MAX = 100
"""The maximum number of times that a planner is called while its proposed changes are being collected."""


class NoConvergenceError(RuntimeError):
    """Raised when the planners never converge. The message names the busy planners and their keys."""


@define
class _PlannerState:
    """One planner, together with the state that its planner loop would hold."""

    planner: Planner[Any]
    memory: Any = None
    keys: dict[str, None] = field(factory=dict)
    wake: dict[str, Instant] = field(factory=dict)
    aside: frozenset[str] = frozenset()
    """The IDs of the objects that this planner has quarantined."""


class DryRun:
    """A store and a set of planners that run on it in simulated time. See the module docstring."""

    def __init__(
        self,
        store: Store,
        planners: Sequence[Planner[Any]],
        now: Instant,
        ids: IdGenerator,
        *,
        quarantines: bool = False,
    ) -> None:
        """Create a dry run and start its planners.

        If `quarantines` is true, a planner skips objects that make it crash, as on the leader. Otherwise
        `PlanningError` is raised.
        """
        self._quarantines = quarantines
        self.store = store
        self.now = now
        self.listener: Callable[[Sequence[Event]], None] | None = None
        """A callback that receives the events of each commit after it is applied."""
        self._ids = ids
        self._seats = [_PlannerState(planner) for planner in planners]
        self.restart_planners()

    def restart_planners(self) -> None:
        """Reset every planner and replan everything, as after a leader change."""
        for seat in self._seats:
            self._start_planner(seat)

    def _start_planner(self, planner_state: _PlannerState) -> None:
        try:
            # Planners that never use `working_on` need not accept the second argument.
            planner_state.memory, keys = planner_state.planner.start(
                self.store, *([planner_state.aside] if planner_state.aside else [])
            )
        except PlanningError as bug:
            self._quarantine(planner_state, bug)
        else:
            planner_state.keys = dict.fromkeys(keys)
            planner_state.wake = {}

    def _quarantine(self, planner_state: _PlannerState, error: PlanningError) -> None:
        """Restart a planner, excluding the objects that made it crash. The restart is needed because the crash may have
        left the planner's state partly updated.
        """
        # If these objects are already quarantined, restarting would only crash again.
        if not self._quarantines or planner_state.aside.issuperset(error.ids):
            raise error
        planner_state.aside = planner_state.aside.union(error.ids)
        self._start_planner(planner_state)

    def commit(
        self, groups: Sequence[Transaction], index: Version | None = None
    ) -> tuple[list[TransactionResult], list[Event]]:
        """Apply the transactions as the log entry at `index` (by default, the next index), and mark the affected keys
        as dirty.
        """
        results, events = self.store.apply(groups, Version(self.store.version + 1) if index is None else index)
        for seat in self._seats:
            try:
                for event in events:
                    seat.keys.update(dict.fromkeys(seat.planner.dirty(event, seat.memory)))
            except PlanningError as bug:
                self._quarantine(seat, bug)
        if self.listener is not None:
            self.listener(events)
        return results, events

    def collect_proposals(self) -> list[Transaction]:
        """Return the transactions that the planners would propose now. Nothing is committed, as if all of them were
        rejected.
        """
        proposals: list[Transaction] = []
        for seat in self._seats:
            self._queue_due_wakeups(seat)
            for _ in range(PROPOSAL_CALLS_MAX):
                if not seat.keys:
                    break
                plan = self._plan_next_keys(seat)[1]
                proposals += plan.groups
                seat.keys.update(dict.fromkeys(plan.again))
        return proposals

    def _queue_due_wakeups(self, planner_state: _PlannerState) -> None:
        for key in [key for key, instant in planner_state.wake.items() if instant <= self.now]:
            planner_state.keys[key] = None

    def plan_once(self) -> bool:
        """Call the first planner that has work, and commit its plan. Return False if no planner has work."""
        for seat in self._seats:
            self._queue_due_wakeups(seat)
            if seat.keys:
                self._plan_and_commit(seat)
                return True
        return False

    def plan_concurrently(self) -> Iterator[None]:
        """Run all planners that have work against the same store state, and only then commit their plans. Yield after
        each planner call.
        """
        plans = []
        for seat in self._seats:
            self._queue_due_wakeups(seat)
            if seat.keys:
                plans.append((seat, *self._plan_next_keys(seat)))
                yield
        for seat, keys, plan in plans:
            self._commit_plan(seat, keys, plan)

    def settle(self) -> None:
        """Plan and commit until no planner has work left at the current time."""
        for _ in self.settle_in_slices():
            pass

    def settle_in_slices(self) -> Iterator[None]:
        """Do the same work as `settle`, but yield after each planner call so that the caller does not block for long."""
        for _ in range(PLANNER_CALLS_MAX):
            if not self.plan_once():
                return
            yield
        busy = "; ".join(f"{seat.planner.name}: {', '.join(list(seat.keys)[:5])}" for seat in self._seats if seat.keys)
        raise NoConvergenceError(f"planners did not converge after {PLANNER_CALLS_MAX} calls: {busy}")

    def get_next_wakeup(self) -> Instant | None:
        """Return the earliest time at which a planner has asked to run again, or None."""
        return min((instant for seat in self._seats for instant in seat.wake.values()), default=None)

    def _plan_next_keys(self, planner_state: _PlannerState) -> tuple[list[str], Plan[Any]]:
        """Call a planner with its next batch of dirty keys, and return those keys and the plan."""
        keys = list(islice(planner_state.keys, planner_state.planner.slice_keys))
        for key in keys:
            del planner_state.keys[key]
            planner_state.wake.pop(key, None)
        try:
            plan = planner_state.planner.plan(self.store, keys, planner_state.memory, self.now, self._ids)
        except PlanningError as bug:
            self._quarantine(planner_state, bug)
            return [], Plan(planner_state.memory)
        planner_state.memory = plan.memory
        planner_state.wake.update(plan.wake)
        return keys, plan

    def _plan_and_commit(self, planner_state: _PlannerState) -> None:
        self._commit_plan(planner_state, *self._plan_next_keys(planner_state))

    def _commit_plan(self, planner_state: _PlannerState, keys: Sequence[str], plan: Plan[Any]) -> None:
        if plan.groups:
            results, _ = self.commit(plan.groups)
            if any(results):
                planner_state.keys.update(dict.fromkeys(keys))
        planner_state.keys.update(dict.fromkeys(plan.again))
