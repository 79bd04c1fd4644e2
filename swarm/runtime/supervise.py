"""Supervises an actor: runs its turns and restarts it after a crash.

A crash fails the actor's pending calls, keeps its queued messages, and starts a new instance behind the same ref. Too
many crashes within a period shut down the scope. Apart from `scope.py`, this is the only module that catches
`Exception`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from logging import Logger
from typing import TYPE_CHECKING, Any, ClassVar

import trio
from attrs import define, field

from swarm.classes import frozen
from swarm.runtime.actor import Actor
from swarm.runtime.cell import ActorCell, Call
from swarm.runtime.context import TurnContext, task_context
from swarm.runtime.errors import (
    ActorCrashed,
    ActorFailed,
    AskTimeout,
    ErrorCode,
    ScopeEnded,
    SwarmError,
    unwrap_swarm_errors,
)
from swarm.runtime.local import LocalRef
from swarm.runtime.message import MessageShape
from swarm.runtime.passes import (
    charge_low_priority_budget,
    is_low_priority_budget_exhausted,
    wait_for_low_priority_budget,
)
from swarm.runtime.step import step
from swarm.runtime.trace import Trace

if TYPE_CHECKING:
    from swarm.runtime.scope import Scope

TURNS_PER_BATCH_MAX = 128
"""The maximum number of turns that an actor runs before it yields to other tasks. This limit is also what ends a batch
under a virtual clock, where time does not advance during the batch.
"""
TURN_BATCH_BUDGET_S = 0.002
"""Seconds after which an actor yields to other tasks. This is one fifth of the time that a single turn is allowed to take."""


@frozen
class Restart:
    """An actor's restart policy. Up to `intensity` crashes within `period_s` lead to a restart; one more shuts down the
    scope.
    """

    intensity: int = 3
    period_s: float = 10.0
    NEVER: ClassVar[Restart]


Restart.NEVER = Restart(intensity=0)


@define(eq=False)
class Supervisor:
    """The supervisor of one actor. It runs the actor, and starts a new instance of the actor after a crash."""

    cell: ActorCell
    ref: LocalRef
    """The actor's ref, which stays valid across restarts."""
    scope: Scope
    factory: Callable[[], Actor]
    restart: Restart
    log: Logger
    trace: Trace | None
    crashes: deque[float] = field(factory=deque)
    """The `trio.current_time()` of each crash within the last period, oldest first."""
    start_error: Exception | None = None
    """The exception that made the first start fail, if any."""

    async def run(self, initial_actor: Actor) -> None:
        """Run the actor, restarting it after crashes. Return when it has exited permanently."""
        cell = self.cell
        task_context.set(TurnContext(cell, trio.lowlevel.current_task()))
        try:
            with cell.cancel_scope:
                await self._run_with_restarts(initial_actor)
        finally:
            reason = (
                f"actor {cell.path} has ended: {cell.stop_reason or self.scope.reason or 'its scope was cancelled'}"
            )
            cell.close_mailbox(reason)
            cell.fail_pending(reason)
            cell.ended.set()
            cell.start_settled.set()
            self.scope.remove_child(cell)
            if self.trace is not None:
                self.trace.on_actor_exited(cell.path, cell.stop_reason)
            # Break reference cycles, so that an exited actor is freed without the garbage collector.
            cell.mailbox.deputy = None
            task_context.set(None)
        if cell.cancel_scope.cancelled_caught and cell.stop_reason:
            self.log.warning("actor %s did not stop within %g s and was cancelled", cell.path, cell.shutdown_s)

    async def _run_with_restarts(self, initial_actor: Actor) -> None:
        cell = self.cell
        actor: Actor | None = initial_actor
        restarts = 0
        while True:
            crash = await self._run_incarnation(actor, restarts)
            if crash is None:
                return
            # A failure of the first start is not retried. `Scope.start` raises it instead.
            if not cell.alive:
                self.start_error = crash
                cell.stop_reason = cell.stop_reason or f"the actor failed to start: {crash}"
                return
            self.log.error("actor %s crashed: %r", cell.path, crash, exc_info=crash)
            if self.trace is not None:
                self.trace.on_actor_crashed(cell.path, crash)
            cell.fail_pending(f"actor {cell.path} crashed", ActorCrashed)
            if cell.stop_reason:
                return
            if not self._record_crash_and_check_limit():
                self._escalate_crash(crash)
                return
            restarts += 1
            actor = None
            await trio.lowlevel.checkpoint()

    def _record_crash_and_check_limit(self) -> bool:
        now = trio.current_time()
        self.crashes.append(now)
        while self.crashes[0] <= now - self.restart.period_s:
            self.crashes.popleft()
        return len(self.crashes) <= self.restart.intensity

    def _escalate_crash(self, crash: Exception) -> None:
        path = self.cell.path
        crash_frequency = (
            f"{len(self.crashes)} times in {self.restart.period_s:g} s" if self.restart.intensity else "once"
        )
        failure = ActorFailed(
            path, f"actor {path} crashed {crash_frequency} and will not be restarted: {type(crash).__name__}: {crash}"
        )
        failure.__cause__ = crash
        self.cell.stop_reason = "the actor crashed too often"
        self.scope.fail(failure)

    async def _run_incarnation(self, actor: Actor | None, restarts: int) -> Exception | None:
        """Run one incarnation of the actor. Return None after a graceful stop, or the exception that crashed it."""
        cell = self.cell
        crash: Exception | None = None
        try:
            if actor is None:
                actor = self.factory()
                cell.handlers = actor.handlers
            actor.name, actor.ref, actor.scope, actor._cell, actor._pending_calls = (
                cell.name,
                self.ref,
                self.scope,
                cell,
                {},
            )
            actor._has_ended = False
            if self.trace is not None:
                self.trace.on_actor_created(cell.path, actor)
            async with trio.open_nursery() as nursery:
                actor._nursery = nursery
                try:
                    await actor.on_start()
                    if self.trace is not None:
                        self.trace.on_actor_started(cell.path, restarts)
                    cell.alive = True
                    cell.start_settled.set()
                    await self._process_mailbox(actor)
                    await actor.on_stop()
                finally:
                    # Do this before the nursery closes, after which callbacks could no longer start jobs.
                    actor.end_incarnation()
                nursery.cancel_scope.cancel()
        except* Exception as group:
            crash = _unwrap_single_exception(group)
        return crash

    async def _process_mailbox(self, actor: Actor) -> None:
        """Handle messages until the mailbox is closed, yielding to other tasks between batches."""
        mailbox = self.cell.mailbox
        mailbox.deputy = deputy = _InlineTurnRunner(self, actor)
        mailbox.is_patient = actor.is_patient

        def run_urgent_turns() -> None:
            if mailbox.urgent:
                with step():
                    self._run_turns(actor, may_wait=False, only_urgent=True)

        while True:
            if not mailbox.items:
                if mailbox.closed:
                    return
                await mailbox.wait()
                # A turn that ran inline while this task was parked may have crashed.
                if deputy.crash is not None:
                    raise deputy.crash
            if actor.is_patient:
                await wait_for_low_priority_budget(run_urgent_turns)
            with step():
                waiting = self.run_batch(actor)
            if waiting is not None:
                await waiting
            if mailbox.items:
                await trio.lowlevel.checkpoint()

    def run_batch(self, actor: Actor, *, may_wait: bool = True) -> Awaitable[None] | None:
        """Run turns until the mailbox is empty or the batch's time budget is used up.

        If a turn is async, return an awaitable that completes it. With `may_wait=False`, stop before such a turn
        instead.
        """
        if not actor.is_patient:
            return self._run_turns(actor, may_wait)
        started_at = trio.current_time()
        try:
            return self._run_turns(actor, may_wait)
        finally:
            charge_low_priority_budget(trio.current_time() - started_at)

    def _run_turns(self, actor: Actor, may_wait: bool, *, only_urgent: bool = False) -> Awaitable[None] | None:
        mailbox = self.cell.mailbox
        items = mailbox.items
        trace = self.trace
        until = 0.0
        for _ in range(TURNS_PER_BATCH_MAX):
            if not items or not (may_wait or self._can_run_inline(items[0][0])) or (only_urgent and not mailbox.urgent):
                break
            now = trio.current_time()
            until = until or now + TURN_BATCH_BUDGET_S
            if now >= until:
                break
            message, turn = mailbox.take()
            started_at = 0.0 if trace is None else trace.clock()
            waiting = self._run_turn(actor, message, turn, now)
            if waiting is not None:
                return waiting if trace is None else self._await_and_trace(waiting, message, turn, started_at)
            if trace is not None:
                trace.on_turn_finished(self.cell.path, message, turn.caller, trace.clock() - started_at)
        return None

    def _can_run_inline(self, message: Any) -> bool:
        handler = self.cell.handlers.get(type(message))
        return handler is None or not handler.is_async

    async def _await_and_trace(self, async_turn: Awaitable[None], message: Any, turn: Any, started_at: float) -> None:
        assert self.trace is not None
        await async_turn
        self.trace.on_turn_finished(self.cell.path, message, turn.caller, self.trace.clock() - started_at)

    def _run_turn(self, actor: Actor, message: Any, turn: Any, now: float) -> Awaitable[None] | None:
        """Run one turn. If the handler is async, return an awaitable that completes the turn."""
        cell = self.cell
        handler = cell.handlers.get(type(message))
        if handler is None:  # The message was queued for an earlier incarnation, which was of a different class.
            cell.reject(
                turn, SwarmError(ErrorCode.INVALID, f"actor {cell.path} does not handle {type(message).__name__}")
            )
            return None
        function, is_async, shape = handler
        if shape is MessageShape.ANSWERED:
            # Skip a request that was canceled or expired while it was queued.
            if turn.settled:
                return None
            if turn.deadline <= now:
                turn.fail(AskTimeout(f"{type(message).__name__} was not handled before its deadline"))
                return None
            cell.call = turn
        if is_async:
            return self._finish_async_turn(function(actor, message, turn), message, turn)
        try:
            result = function(actor, message, turn)
        except SwarmError as refusal:
            self._report_rejection(message, turn, refusal)
        except BaseException:
            actor.end_incarnation()  # End the incarnation now: other actors still run in this step and may reply to its calls.
            raise
        else:
            if shape is MessageShape.ANSWERED and not turn.deferred:
                turn.answer(result)
        cell.call = None
        return None

    async def _finish_async_turn(self, handler_call: Awaitable[Any], message: Any, turn: Any) -> None:
        try:
            with unwrap_swarm_errors():
                result = await handler_call
        except SwarmError as refusal:
            self._report_rejection(message, turn, refusal)
        else:
            if isinstance(turn, Call) and not turn.deferred:
                turn.answer(result)
        self.cell.call = None

    def _report_rejection(self, message: Any, turn: Any, rejection: SwarmError) -> None:
        """Pass a handler's `SwarmError` to the caller. For a one-way message, log it instead, since no caller is waiting.

        `ScopeEnded` is not logged, because the end of a scope is reported where it was caused.
        """
        if not self.cell.reject(turn, rejection) and not isinstance(rejection, ScopeEnded):
            self.log.warning("actor %s refused %s: %r", self.cell.path, type(message).__name__, rejection)


@define(eq=False)
class _InlineTurnRunner:
    """Runs an idle actor's turns inline, in the event loop step of the message's sender. The turns still run in the
    receiving actor's own context.
    """

    supervisor: Supervisor
    actor: Actor
    crash: Exception | None = None
    """The exception raised by an inline turn, if any. The actor's own task re-raises it."""

    def run_inline(self) -> None:
        """Run queued turns up to the first async one."""
        mailbox = self.supervisor.cell.mailbox
        reader = mailbox.reader
        if reader is None:
            return None
        if self.actor.is_patient and is_low_priority_budget_exhausted():
            return mailbox.wake()
        try:
            reader.context.run(self.supervisor.run_batch, self.actor, may_wait=False)
        except Exception as crash:
            self.crash = crash
        if mailbox.items or self.crash is not None:
            mailbox.wake()
        return None

    def wake_task(self) -> None:
        self.supervisor.cell.mailbox.wake()


def _unwrap_single_exception(group: BaseExceptionGroup[Exception]) -> Exception:
    """Return the only exception in a possibly nested group, or the group if it holds several."""
    error: BaseException = group
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    assert isinstance(error, Exception)
    return error
