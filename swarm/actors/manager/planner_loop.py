"""Runs one planner: watches the store, plans, proposes the changes, and waits for the outcome.

The loop is level-triggered. It starts with every key that the planner lists, and starts over whenever it loses track of
the store. It makes no decisions itself, and never plans while its last proposal is in flight. Changes that arrive
during a proposal accumulate, so a single change is planned immediately and a burst is planned in slices.

No exception from a planner ends its loop. The object that the planner was working on is quarantined (see
`plan/quarantine.py`), and the planner restarts from the store, since its memory may be only partly updated.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from itertools import islice
from typing import Generic, TypeVar

import trio

from swarm.actors.manager.wakeups import WakeupQueue
from swarm.actors.meters import PlannerMeter
from swarm.actors.quarantine import QuarantineRegistry
from swarm.actors.store.messages import Committed, ProposeChanges, WatchStore
from swarm.backoff import compute_backoff_delay_s
from swarm.classes import frozen
from swarm.model.changes import Kind, TransactionResult
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant
from swarm.model.objects import Service, Task
from swarm.model.store.view import StoreView
from swarm.plan.base import Planner
from swarm.plan.quarantine import PlanningError, get_quarantine_id
from swarm.ports.clock import Clock
from swarm.runtime import Actor, ErrorCode, LocalRef, Message, Turn, handles
from swarm.runtime.cell import Call

M = TypeVar("M")

log = logging.getLogger("swarm.control_loop")

STORE_WATCH_WINDOW = 256
"""The maximum number of committed store batches that the planner loop may lag behind. If the loop lags further, it
replans everything, which costs about as much as catching up.
"""
WAKEUP_CHECK_INTERVAL_MAX_S = 10.0
"""The maximum number of seconds between checks for due wakeups. The interval is capped because the wall clock may jump."""
IMMEDIATE_RETRIES_MAX = 3
"""The number of consecutive times that rejected transactions are replanned without a delay. An occasional rejection
only means that a concurrent change was committed first.
"""
REFUSAL_BACKOFF_MIN_S = 0.05
"""The initial backoff, in seconds, after the store repeatedly rejects a planner's transactions. The backoff doubles
each time, so that a planner that is always rejected does not flood the log.
"""
REFUSAL_BACKOFF_MAX_S = 5.0

BUG_BACKOFF_MIN_S = 1.0
"""The initial backoff before restarting a planner whose failure cannot be attributed to an object. It doubles each time."""
BUG_BACKOFF_MAX_S = 60.0
FAILURE_HISTORY_RESET_S = 3600.0
"""Seconds without a failure after which the failure history is reset."""
UNTHROTTLED_QUARANTINES_MAX = 100
"""The number of objects that can be quarantined before planner restarts are delayed. A higher number of failing objects
suggests a common cause, and quarantining each object costs two full planner restarts.
"""
QUARANTINE_DELAY_S = 0.1


@frozen
class _PlanProposalFinished(Message):
    """A message with the outcome of a planner's proposal. `results` is None if the outcome is unknown. `keys` includes
    the keys that the plan deferred.
    """

    keys: tuple[str, ...]
    results: tuple[TransactionResult, ...] | None


@frozen
class _LeadershipLost(Message):
    """A notification that this member is no longer the leader."""

    why: str


class ControlLoop(Actor, Generic[M]):
    """The actor that runs one planner for as long as this manager is the leader in `term`."""

    is_patient = True

    def __init__(
        self,
        planner: Planner[M],
        store: LocalRef,
        clock: Clock,
        ids: IdGenerator,
        term: int,
        quarantine: QuarantineRegistry | None = None,
        meter: PlannerMeter | None = None,
    ) -> None:
        self._planner = planner
        self._store = store
        self._clock = clock
        self._ids = ids
        self._term = term
        self._quarantine_registry = QuarantineRegistry() if quarantine is None else quarantine
        """The registry through which operators see the quarantined objects."""
        self._meter = PlannerMeter() if meter is None else meter
        self._quarantined: set[str] = set()
        self._suspects: set[str] = set()
        """The objects on which the planner has failed once. They are not quarantined yet, since the process may simply
        have run out of memory.
        """
        self._failures = 0
        """The number of failures that could not be attributed to an object."""
        self._failed_at = 0.0
        self._is_restarting = False
        """Whether the planner is about to restart."""
        self._view: StoreView | None = None
        self._memory: M
        self._memory_before: M
        """The planner's internal state as it was before the last plan. This state is restored when the outcome of a
        proposal is unknown.
        """
        self._dirty: dict[str, None] = {}
        """The keys to plan, as an ordered set. They are planned in the order in which they were marked."""
        self._proposing = False
        self._continuing = False
        """Whether an actor turn has already been scheduled to plan the next batch of keys."""
        self._halted = False
        self._refusals = 0
        self._wakes = WakeupQueue(self._compute_clock_offset_s())
        self._armed: tuple[Instant, trio.CancelScope] | None = None
        """The time that the timer job is waiting for, and the job's cancel scope."""

    async def on_start(self) -> None:
        self.keep_subscribed(self._store, WatchStore(), window=STORE_WATCH_WINDOW)

    # --- turns -----------------------------------------------------------------------------------------------------
    @handles(Committed)
    def handle_committed(self, message: Committed, turn: Turn[None]) -> None:
        """Mark the keys that the committed batch affects, and plan."""
        if message.is_initial:
            self._view = message.view
            self._start_planner()
        # Without a view, the batch belongs to a watch from before this actor restarted, and is ignored.
        elif self._view is not None:
            if self._quarantined:
                self._unquarantine_changed_objects(message.events)
            if not self._is_restarting:
                self._mark_affected_keys(message.events)
        self._plan_slice()

    def _restart(self) -> None:
        """Replan everything with a fresh planner memory."""
        if self._is_restarting:
            self._start_planner()
            self._plan_slice()

    def _plan_next_slice(self) -> None:
        """Plan the next batch of keys, now that the event loop's other tasks have had a chance to run."""
        self._continuing = False
        self._plan_slice()

    def _handle_due_wakeups(self) -> None:
        """Mark the keys whose wakeup time has arrived as dirty, and plan them. If the wall clock was set back, all
        wakeups are treated as due.
        """
        self._armed = None
        self._mark_dirty(self._wakes.take_due(self._clock.now(), self._compute_clock_offset_s()))
        self._arm_timer()
        self._plan_slice()

    @handles(_PlanProposalFinished)
    def handle_proposal_finished(self, message: _PlanProposalFinished, turn: Turn[None]) -> None:
        """Replan the keys of refused transactions, immediately at first and with backoff after repeated refusals."""
        if self._view is None:
            return  # The proposal predates a restart of this actor, and this instance replans everything anyway.
        self._proposing = False
        if message.results is None:
            # The planner's newer memory may depend on changes that were never applied.
            self._memory = self._memory_before
        refused = message.results is None or any(result is not None for result in message.results)
        self._refusals = self._refusals + 1 if refused else 0
        if 0 < self._refusals <= IMMEDIATE_RETRIES_MAX:
            self._mark_dirty(message.keys)
        elif refused:
            pause = compute_backoff_delay_s(
                REFUSAL_BACKOFF_MIN_S, REFUSAL_BACKOFF_MAX_S, self._refusals - IMMEDIATE_RETRIES_MAX
            )
            log.warning(
                "%s: proposal refused %d times in a row, retrying in %g s", self._planner.name, self._refusals, pause
            )
            retry_at = Instant(self._clock.now() + pause)
            for key in message.keys:
                self._dirty.pop(key, None)
                before = self._wakes.get(key)
                self._wakes.set(key, retry_at if before is None else min(retry_at, before))
            self._arm_timer()
        self._plan_slice()

    @handles(_LeadershipLost)
    def halt(self, message: _LeadershipLost, turn: Turn[None]) -> None:
        """Stop planning. The leader scope will soon be closed."""
        if not self._halted:
            self._halted = True
            log.info("%s: stopped planning in term %d: %s", self._planner.name, self._term, message.why)

    # --- planner failures ------------------------------------------------------------------------------------------
    def _start_planner(self) -> None:
        assert self._view is not None, "the store watch must have delivered a view before the planner starts"
        self._is_restarting = False
        self._dirty.clear()
        self._wakes.clear()
        try:
            # A planner that never declares its current object with `about` has nothing quarantined, and need not accept
            # this argument.
            quarantine_args = (frozenset(self._quarantined),) if self._quarantined else ()
            self._memory, keys = self._planner.start(self._view, *quarantine_args)
            self._mark_dirty(keys)
        except Exception as bug:
            self._handle_planner_failure(bug)
        else:
            self._memory_before = self._memory

    def _handle_planner_failure(self, bug: Exception) -> None:
        """Schedule a restart of the planner, and quarantine any object on which it has now failed twice."""
        now = self._clock.monotonic()
        if now - self._failed_at >= FAILURE_HISTORY_RESET_S:
            self._failures = 0
            self._suspects.clear()
        self._failed_at = now
        name, pause_s = (
            self._planner.name,
            QUARANTINE_DELAY_S if len(self._quarantined) >= UNTHROTTLED_QUARANTINES_MAX else 0.0,
        )
        ids = [id for id in bug.ids if id not in self._quarantined] if isinstance(bug, PlanningError) else []
        cause = bug.__cause__ if isinstance(bug, PlanningError) and bug.__cause__ is not None else bug
        if not ids:
            self._failures += 1
            pause_s = compute_backoff_delay_s(BUG_BACKOFF_MIN_S, BUG_BACKOFF_MAX_S, self._failures)
            log.error("%s: internal error in the planner, restarting in %g s", name, pause_s, exc_info=cause)
        for id in ids:
            if id not in self._suspects:
                self._suspects.add(id)
                continue
            self._quarantined.add(id)
            self._quarantine_registry.record(name, id, cause)
        self._restart_after(pause_s)

    def _unquarantine_changed_objects(self, events: Iterable[Event]) -> None:
        """Release the quarantined objects that have changed, since the cause of the failure may be gone."""
        changed = {
            get_quarantine_id(event.object)
            for event in events
            if _is_external_change(event) or self._ends_outdated_task(event)
        }
        changed &= self._quarantined
        for id in sorted(changed):
            self._quarantined.remove(id)
            self._quarantine_registry.record(self._planner.name, id, None)
        if changed:
            self._restart_after(0.0)

    def _ends_outdated_task(self, event: Event) -> bool:
        """Return True if the event ends a task from an earlier service revision. Such an event matters because the
        planner's failure may have been caused by that revision and not by the current revision.
        """
        before, after = event.before, event.after
        if not isinstance(before, Task) or before.status.state.is_terminal or self._view is None:
            return False
        if isinstance(after, Task) and not after.status.state.is_terminal:
            return False
        service = self._view.service(before.service_id)
        return service is not None and service.revision != before.revision

    def _restart_after(self, delay_s: float) -> None:
        if not self._is_restarting:
            self._is_restarting = True
            self.call_later(delay_s, self._restart)

    # --- planning --------------------------------------------------------------------------------------------------
    def _mark_affected_keys(self, events: Iterable[Event]) -> None:
        dirty, memory, marked = self._planner.dirty, self._memory, self._dirty
        try:
            for event in events:
                for key in dirty(event, memory):
                    marked[key] = None
        except Exception as bug:
            self._handle_planner_failure(bug)

    def _plan_slice(self) -> None:
        """Plan one bounded batch of dirty keys. Do nothing if no key is dirty, or if a proposal or restart is in progress."""
        self._meter.backlog = len(self._dirty)
        if self._proposing or self._continuing or self._halted or self._is_restarting:
            return
        if not self._dirty or self._view is None:
            return
        keys = self._pop_dirty_keys(self._planner.slice_keys)
        started_at = self._clock.monotonic()
        try:
            plan = self._planner.plan(self._view, keys, self._memory, self._clock.now(), self._ids)
        except Exception as bug:
            self._handle_planner_failure(bug)
            return
        self._meter.plans += 1
        self._meter.busy_s += self._clock.monotonic() - started_at
        self._meter.backlog = len(self._dirty)
        self._memory_before, self._memory = self._memory, plan.memory
        for key in keys:
            self._wakes.cancel(key)
        for key, due_at in plan.wake.items():
            self._wakes.set(key, due_at)
        self._arm_timer()
        # Deferred keys go to the front of the queue.
        if plan.again:
            self._dirty = dict.fromkeys([*plan.again, *self._dirty])
        if plan.groups:
            self._proposing = True
            concerned = (*keys, *plan.again)
            self.ask_then(
                self._store,
                ProposeChanges(plan.groups, self._term),
                lambda call: self._make_outcome_message(concerned, call),
            )
        elif self._dirty:
            self._continuing = True
            self.call_soon(self._plan_next_slice)

    def _pop_dirty_keys(self, count: int) -> tuple[str, ...]:
        if len(self._dirty) <= count:
            keys = tuple(self._dirty)
            self._dirty = {}
            return keys
        keys = tuple(islice(self._dirty, count))
        for key in keys:
            del self._dirty[key]
        return keys

    def _mark_dirty(self, keys: Iterable[str]) -> None:
        for key in keys:
            self._dirty[key] = None

    def _make_outcome_message(self, keys: tuple[str, ...], call: Call[tuple[TransactionResult, ...]]) -> Message:
        if call.error is None:
            return _PlanProposalFinished(keys, call.value)
        if call.error.code is ErrorCode.NOT_LEADER:
            return _LeadershipLost(call.error.text)
        # The term fences a repeated proposal, so retrying is safe even if leadership was lost.
        log.info("%s: the outcome of a proposal is unknown: %r", self._planner.name, call.error)
        return _PlanProposalFinished(keys, None)

    # --- wakes -----------------------------------------------------------------------------------------------------
    def _arm_timer(self) -> None:
        """Set the timer job for the earliest wakeup."""
        due_at = self._wakes.get_earliest()
        if due_at is None:
            return
        if self._armed is not None:
            if self._armed[0] <= due_at:
                return
            self._armed[1].cancel()
        pause_s = min(max(due_at - self._clock.now(), 0.0), WAKEUP_CHECK_INTERVAL_MAX_S)
        self._armed = (due_at, self.call_later(pause_s, self._handle_due_wakeups))

    def _compute_clock_offset_s(self) -> float:
        return self._clock.now() - self._clock.monotonic()


def _is_external_change(event: Event) -> bool:
    """Return True if something other than a planner changed the object. The distinction is needed because planners also
    write to a service, to store its progress.
    """
    before, after = event.before, event.after
    if event.kind is Kind.SERVICE and isinstance(before, Service) and isinstance(after, Service):
        return (before.revision, before.job_iteration, before.spec) != (after.revision, after.job_iteration, after.spec)
    return event.kind in (Kind.SERVICE, Kind.NODE, Kind.FILE)
