"""Runs one planner: watches the store, plans, proposes the changes, and waits for the outcome.

The loop is level-triggered: it starts with every key that the planner names, and starts over whenever it has lost track
of the store. It makes no decisions itself, and never plans while its last proposal is under way. Changes that arrive
during a proposal are gathered, so a single change is planned at once and a burst in slices.

A failing planner never ends its loop, whatever it raised. The object that it worked on is set aside (`plan/quarantine.py`),
and the planner starts over from the store, since its memory may be half changed.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from itertools import islice
from typing import Generic, TypeVar

import trio
from attrs import frozen

from swarm.actors.manager.wakeups import Wakes
from swarm.actors.meters import PlannerMeter
from swarm.actors.set_aside import SetAside
from swarm.actors.store.messages import Committed, ProposeChanges, WatchStore
from swarm.backoff import growing_pause_s
from swarm.model.changes import GroupResult, Kind
from swarm.model.events import Event
from swarm.model.ids import Ids, Instant
from swarm.model.objects import Service, Task
from swarm.model.store.view import StoreView
from swarm.plan.base import Planner
from swarm.plan.quarantine import Stumbled, subject
from swarm.ports.clock import Clock
from swarm.runtime import Actor, ErrorCode, LocalRef, Message, Turn, on
from swarm.runtime.cell import Call

M = TypeVar("M")

log = logging.getLogger("swarm.control_loop")

WATCH_WINDOW = 256
"""Batches that the store may be ahead. Beyond that everything is planned again, which costs about as much."""
SLEEP_S_MAX = 10.0
"""The wall clock may jump, so wakes are checked at least this often."""
REFUSALS_FREE = 3
"""Refusals in a row that are planned again at once. They only mean that another change was faster."""
REFUSAL_PAUSE_S = 0.05
"""First pause after more refusals. It doubles each time, so that a planner that is always refused does not fill the
log."""
REFUSAL_PAUSE_S_MAX = 5.0

BUG_PAUSE_S = 1.0
"""First pause before a planner that failed starts over, when it is unknown on which object. It doubles each time."""
BUG_PAUSE_S_MAX = 60.0
FORGOTTEN_S = 3600.0
"""Without a failure for so long, the next one counts as the first."""
ASIDE_FREE = 100
"""Objects that are set aside without a pause. More have a common cause, and each costs two starts over all objects."""
ASIDE_PAUSE_S = 0.1


@frozen
class _Answered(Message):
    """The outcome of a proposal; `results` is None when it is unknown. `keys` include those that the plan deferred."""

    keys: tuple[str, ...]
    results: tuple[GroupResult, ...] | None


@frozen
class _Halted(Message):
    """This member no longer leads."""

    why: str


class ControlLoop(Actor, Generic[M]):
    """Runs one planner for as long as this manager leads in `term`."""

    is_patient = True

    def __init__(
        self,
        planner: Planner[M],
        store: LocalRef,
        clock: Clock,
        ids: Ids,
        term: int,
        set_aside: SetAside | None = None,
        meter: PlannerMeter | None = None,
    ) -> None:
        self._planner = planner
        self._store = store
        self._clock = clock
        self._ids = ids
        self._term = term
        self._set_aside = SetAside() if set_aside is None else set_aside
        """Where operators find what was set aside."""
        self._meter = PlannerMeter() if meter is None else meter
        self._aside: set[str] = set()
        self._suspects: set[str] = set()
        """Objects that the planner failed on once. The cause may have been a lack of memory."""
        self._failures = 0
        """Failures that no object is to blame for."""
        self._failed_at = 0.0
        self._is_restarting = False
        """The planner is about to start over."""
        self._view: StoreView | None = None
        self._memory: M
        self._memory_before: M
        """The memory before the last plan, restored when the outcome of a proposal is unknown."""
        self._dirty: dict[str, None] = {}
        """An ordered set: keys are planned in the order in which they were marked."""
        self._proposing = False
        self._continuing = False
        """The next slice has its turn soon."""
        self._halted = False
        self._refusals = 0
        self._wakes = Wakes(self._wall_ahead_s())
        self._armed: tuple[Instant, trio.CancelScope] | None = None
        """The time that the timer job waits for, and its scope."""

    async def started(self) -> None:
        self.keep_subscribed(self._store, WatchStore(), window=WATCH_WINDOW)

    # --- turns -----------------------------------------------------------------------------------------------------
    @on(Committed)
    def committed(self, message: Committed, turn: Turn[None]) -> None:
        """Mark the keys that the batch affects, and plan."""
        if message.opens:
            self._view = message.view
            self._begin()
        elif self._view is not None:  # otherwise it belongs to a watch from before a restart
            if self._aside:
                self._take_up_changed(message.events)
            if not self._is_restarting:
                self._gather(message.events)
        self._plan_slice()

    def _restart(self) -> None:
        """Plan everything, with a new memory."""
        if self._is_restarting:
            self._begin()
            self._plan_slice()

    def _plan_next(self) -> None:
        """Plan the next slice, after other tasks of the event loop have run."""
        self._continuing = False
        self._plan_slice()

    def _wake(self) -> None:
        """Mark the keys whose wake is due, or all of them when the wall clock was set back, and plan."""
        self._armed = None
        self._mark(self._wakes.take_due(self._clock.now(), self._wall_ahead_s()))
        self._arm()
        self._plan_slice()

    @on(_Answered)
    def answered(self, message: _Answered, turn: Turn[None]) -> None:
        """Plan the keys of refused groups again: at once, or after a pause when that did not help."""
        if self._view is None:
            return  # asked before a restart; this instance starts with everything
        self._proposing = False
        if message.results is None:
            # What the planner has remembered since may rest on changes that were never made.
            self._memory = self._memory_before
        refused = message.results is None or any(result is not None for result in message.results)
        self._refusals = self._refusals + 1 if refused else 0
        if 0 < self._refusals <= REFUSALS_FREE:
            self._mark(message.keys)
        elif refused:
            pause = growing_pause_s(REFUSAL_PAUSE_S, REFUSAL_PAUSE_S_MAX, self._refusals - REFUSALS_FREE)
            log.warning("%s: refused %d times in a row, retrying in %g s", self._planner.name, self._refusals, pause)
            at = Instant(self._clock.now() + pause)
            for key in message.keys:
                self._dirty.pop(key, None)
                before = self._wakes.get(key)
                self._wakes.set(key, at if before is None else min(at, before))
            self._arm()
        self._plan_slice()

    @on(_Halted)
    def halt(self, message: _Halted, turn: Turn[None]) -> None:
        """Stop planning. The leader scope will soon be closed."""
        if not self._halted:
            self._halted = True
            log.info("%s: stops planning in term %d: %s", self._planner.name, self._term, message.why)

    # --- a planner that fails --------------------------------------------------------------------------------------
    def _begin(self) -> None:
        assert self._view is not None, "the store is followed"
        self._is_restarting = False
        self._dirty.clear()
        self._wakes.clear()
        try:
            # Planners that never report what they work `about` have nothing set aside, and need no such parameter.
            aside = (frozenset(self._aside),) if self._aside else ()
            self._memory, keys = self._planner.start(self._view, *aside)
            self._mark(keys)
        except Exception as bug:
            self._failed(bug)
        else:
            self._memory_before = self._memory

    def _failed(self, bug: Exception) -> None:
        """Have the planner start over. An object on which it has failed twice is set aside."""
        now = self._clock.monotonic()
        if now - self._failed_at >= FORGOTTEN_S:
            self._failures = 0
            self._suspects.clear()
        self._failed_at = now
        name, pause_s = self._planner.name, ASIDE_PAUSE_S if len(self._aside) >= ASIDE_FREE else 0.0
        ids = [id for id in bug.ids if id not in self._aside] if isinstance(bug, Stumbled) else []
        cause = bug.__cause__ if isinstance(bug, Stumbled) and bug.__cause__ is not None else bug
        if not ids:
            self._failures += 1
            pause_s = growing_pause_s(BUG_PAUSE_S, BUG_PAUSE_S_MAX, self._failures)
            log.error("%s: hit a bug, restarting in %g s", name, pause_s, exc_info=cause)
        for id in ids:
            if id not in self._suspects:
                self._suspects.add(id)
                continue
            self._aside.add(id)
            self._set_aside.note(name, id, cause)
        self._restart_after(pause_s)

    def _take_up_changed(self, events: Iterable[Event]) -> None:
        """Plan for objects again that were set aside and have changed: the cause may be gone."""
        changed = {subject(event.object) for event in events if _is_other(event) or self._is_outdated(event)}
        changed &= self._aside
        for id in changed:
            self._aside.remove(id)
            self._set_aside.note(self._planner.name, id, None)
        if changed:
            self._restart_after(0.0)

    def _is_outdated(self, event: Event) -> bool:
        """Whether a task of an earlier revision has ended: the planner may have failed on that, and not on the present one."""
        before, after = event.before, event.after
        if not isinstance(before, Task) or before.status.state.is_terminal or self._view is None:
            return False
        if isinstance(after, Task) and not after.status.state.is_terminal:
            return False
        service = self._view.service(before.service_id)
        return service is not None and service.revision != before.revision

    def _restart_after(self, pause_s: float) -> None:
        if not self._is_restarting:
            self._is_restarting = True
            self.after(pause_s, self._restart)

    # --- planning --------------------------------------------------------------------------------------------------
    def _gather(self, events: Iterable[Event]) -> None:
        dirty, memory, marked = self._planner.dirty, self._memory, self._dirty
        try:
            for event in events:
                for key in dirty(event, memory):
                    marked[key] = None
        except Exception as bug:
            self._failed(bug)

    def _plan_slice(self) -> None:
        """Plan one bounded slice, if there is anything to plan and nothing is under way."""
        self._meter.backlog = len(self._dirty)
        if self._proposing or self._continuing or self._halted or self._is_restarting:
            return
        if not self._dirty or self._view is None:
            return
        keys = self._take(self._planner.slice_keys)
        began = self._clock.monotonic()
        try:
            plan = self._planner.plan(self._view, keys, self._memory, self._clock.now(), self._ids)
        except Exception as bug:
            self._failed(bug)
            return
        self._meter.plans += 1
        self._meter.busy_s += self._clock.monotonic() - began
        self._meter.backlog = len(self._dirty)
        self._memory_before, self._memory = self._memory, plan.memory
        for key in keys:
            self._wakes.cancel(key)
        for key, at in plan.wake.items():
            self._wakes.set(key, at)
        self._arm()
        if plan.again:
            self._dirty = dict.fromkeys([*plan.again, *self._dirty])
        if plan.groups:
            self._proposing = True
            concerned = (*keys, *plan.again)
            self.ask_then(
                self._store, ProposeChanges(plan.groups, self._term), lambda call: self._outcome(concerned, call)
            )
        elif self._dirty:
            self._continuing = True
            self.soon(self._plan_next)

    def _take(self, count: int) -> tuple[str, ...]:
        if len(self._dirty) <= count:
            keys = tuple(self._dirty)
            self._dirty = {}
            return keys
        keys = tuple(islice(self._dirty, count))
        for key in keys:
            del self._dirty[key]
        return keys

    def _mark(self, keys: Iterable[str]) -> None:
        for key in keys:
            self._dirty[key] = None

    def _outcome(self, keys: tuple[str, ...], call: Call[tuple[GroupResult, ...]]) -> Message:
        if call.error is None:
            return _Answered(keys, call.value)
        if call.error.code is ErrorCode.NOT_LEADER:
            return _Halted(call.error.text)
        # the term fences a repetition, so trying again is safe even if leadership was lost
        log.info("%s: the outcome of a proposal is unknown: %r", self._planner.name, call.error)
        return _Answered(keys, None)

    # --- wakes -----------------------------------------------------------------------------------------------------
    def _arm(self) -> None:
        """Make the timer job wait for the earliest wake."""
        at = self._wakes.first()
        if at is None:
            return
        if self._armed is not None:
            if self._armed[0] <= at:
                return
            self._armed[1].cancel()
        pause_s = min(max(at - self._clock.now(), 0.0), SLEEP_S_MAX)
        self._armed = (at, self.after(pause_s, self._wake))

    def _wall_ahead_s(self) -> float:
        return self._clock.now() - self._clock.monotonic()


def _is_other(event: Event) -> bool:
    """Whether something other than a planner changed the object. Planners store a service's progress in the service."""
    before, after = event.before, event.after
    if event.kind is Kind.SERVICE and isinstance(before, Service) and isinstance(after, Service):
        return (before.revision, before.job_iteration, before.spec) != (after.revision, after.job_iteration, after.spec)
    return event.kind in (Kind.SERVICE, Kind.NODE, Kind.FILE)
