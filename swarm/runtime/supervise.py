"""Runs an actor from start to end: turns, crashes and restarts.

A crash fails the calls that the actor has yet to answer, keeps the queued messages, and puts a new actor behind the
same ref. Too many crashes within a period end the scope. Apart from `scope.py`, this is the only module that catches
`Exception`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from logging import Logger
from typing import TYPE_CHECKING, Any, ClassVar

import trio
from attrs import define, field, frozen

from swarm.runtime.actor import Actor
from swarm.runtime.cell import Call, Cell
from swarm.runtime.context import InTurn, asker
from swarm.runtime.errors import (
    ActorCrashed,
    ActorFailed,
    AskTimeout,
    ErrorCode,
    ScopeEnded,
    SwarmError,
    unwrapping_refusals,
)
from swarm.runtime.local import LocalRef
from swarm.runtime.message import Shape
from swarm.runtime.passes import is_spent, spend, wait_for_budget
from swarm.runtime.step import step
from swarm.runtime.trace import Trace

if TYPE_CHECKING:
    from swarm.runtime.scope import Scope

BATCH_TURNS = 128
"""Most turns before other tasks get to run. It also bounds a batch under a virtual clock, which stands still."""
BATCH_S = 0.002
"""Seconds before other tasks get to run: a fifth of what one turn may take."""


@frozen
class Restart:
    """How many crashes within `period_s` are followed by a restart. One more ends the scope."""

    intensity: int = 3
    period_s: float = 10.0
    NEVER: ClassVar[Restart]


Restart.NEVER = Restart(intensity=0)


@define(eq=False)
class Supervisor:
    """Runs one actor through all its lives."""

    cell: Cell
    ref: LocalRef
    """The same ref for all lives."""
    scope: Scope
    factory: Callable[[], Actor]
    restart: Restart
    log: Logger
    trace: Trace | None
    crashes: deque[float] = field(factory=deque)
    """`trio.current_time()` of each crash within the last period, oldest first."""
    start_error: Exception | None = None
    """Why the first start failed."""

    async def run(self, first: Actor) -> None:
        """Run all lives of the actor. Returns when it has ended permanently."""
        cell = self.cell
        asker.set(InTurn(cell, trio.lowlevel.current_task()))
        try:
            with cell.cancel_scope:
                await self._lives(first)
        finally:
            why = f"actor {cell.path} has ended: {cell.stop_reason or self.scope.reason or 'its scope was cancelled'}"
            cell.close_mailbox(why)
            cell.settle(why)
            cell.ended.set()
            cell.start_settled.set()
            self.scope.forget(cell)
            if self.trace is not None:
                self.trace.ended(cell.path, cell.stop_reason)
            # Break reference cycles, so that an ended actor is freed without the garbage collector.
            cell.mailbox.deputy = None
            asker.set(None)
        if cell.cancel_scope.cancelled_caught and cell.stop_reason:
            self.log.warning("actor %s did not stop within %g s and was cancelled", cell.path, cell.shutdown_s)

    async def _lives(self, first: Actor) -> None:
        cell = self.cell
        actor: Actor | None = first
        restarts = 0
        while True:
            crash = await self._life(actor, restarts)
            if crash is None:
                return
            if not cell.alive:
                self.start_error = crash
                cell.stop_reason = cell.stop_reason or f"it failed to start: {crash}"
                return
            self.log.error("actor %s crashed: %r", cell.path, crash, exc_info=crash)
            if self.trace is not None:
                self.trace.crashed(cell.path, crash)
            cell.settle(f"actor {cell.path} crashed", ActorCrashed)
            if cell.stop_reason:
                return
            if not self._forgiven():
                self._escalate(crash)
                return
            restarts += 1
            actor = None
            await trio.lowlevel.checkpoint()

    def _forgiven(self) -> bool:
        now = trio.current_time()
        self.crashes.append(now)
        while self.crashes[0] <= now - self.restart.period_s:
            self.crashes.popleft()
        return len(self.crashes) <= self.restart.intensity

    def _escalate(self, crash: Exception) -> None:
        path = self.cell.path
        often = f"{len(self.crashes)} times in {self.restart.period_s:g} s" if self.restart.intensity else "once"
        failure = ActorFailed(path, f"actor {path} crashed {often} and is given up: {type(crash).__name__}: {crash}")
        failure.__cause__ = crash
        self.cell.stop_reason = "it crashed too often"
        self.scope.fail(failure)

    async def _life(self, actor: Actor | None, restarts: int) -> Exception | None:
        """Run one life. None after an orderly end, else the bug that ended it."""
        cell = self.cell
        crash: Exception | None = None
        try:
            if actor is None:
                actor = self.factory()
                cell.handlers = actor.handlers
            actor.name, actor.ref, actor.scope, actor._cell, actor._asked = cell.name, self.ref, self.scope, cell, {}
            actor._is_over = False
            if self.trace is not None:
                self.trace.begins(cell.path, actor)
            async with trio.open_nursery() as nursery:
                actor._nursery = nursery
                try:
                    await actor.started()
                    if self.trace is not None:
                        self.trace.started(cell.path, restarts)
                    cell.alive = True
                    cell.start_settled.set()
                    await self._turns(actor)
                    await actor.stopping()
                finally:
                    actor.end_life()  # before the nursery closes: later callbacks could not start jobs
                nursery.cancel_scope.cancel()
        except* Exception as group:
            crash = _only(group)
        return crash

    async def _turns(self, actor: Actor) -> None:
        """Handle messages until the mailbox is closed, in batches, so that other tasks run in between."""
        mailbox = self.cell.mailbox
        mailbox.deputy = deputy = _Deputy(self, actor)
        mailbox.is_patient = actor.is_patient

        def urgent() -> None:
            if mailbox.urgent:
                with step():
                    self._batch(actor, may_wait=False, only_urgent=True)

        while True:
            if not mailbox.items:
                if mailbox.closed:
                    return
                await mailbox.wait()
                if deputy.crash is not None:
                    raise deputy.crash
            if actor.is_patient:
                await wait_for_budget(urgent)
            with step():
                waiting = self.batch(actor)
            if waiting is not None:
                await waiting
            if mailbox.items:
                await trio.lowlevel.checkpoint()

    def batch(self, actor: Actor, *, may_wait: bool = True) -> Awaitable[None] | None:
        """Run turns until the mailbox is empty or the time is up.

        Returns the rest of a turn that has to wait, to be awaited. With `may_wait=False`, such a turn is not begun.
        """
        if not actor.is_patient:
            return self._batch(actor, may_wait)
        began = trio.current_time()
        try:
            return self._batch(actor, may_wait)
        finally:
            spend(trio.current_time() - began)

    def _batch(self, actor: Actor, may_wait: bool, *, only_urgent: bool = False) -> Awaitable[None] | None:
        mailbox = self.cell.mailbox
        items = mailbox.items
        trace = self.trace
        until = 0.0
        for _ in range(BATCH_TURNS):
            if not items or not (may_wait or self._is_prompt(items[0][0])) or (only_urgent and not mailbox.urgent):
                break
            now = trio.current_time()
            until = until or now + BATCH_S
            if now >= until:
                break
            message, turn = mailbox.take()
            began = 0.0 if trace is None else trace.clock()
            waiting = self._turn(actor, message, turn, now)
            if waiting is not None:
                return waiting if trace is None else self._traced(waiting, message, turn, began)
            if trace is not None:
                trace.turn(self.cell.path, message, turn.caller, trace.clock() - began)
        return None

    def _is_prompt(self, message: Any) -> bool:
        handler = self.cell.handlers.get(type(message))
        return handler is None or not handler.is_async

    async def _traced(self, waiting: Awaitable[None], message: Any, turn: Any, began: float) -> None:
        assert self.trace is not None
        await waiting
        self.trace.turn(self.cell.path, message, turn.caller, self.trace.clock() - began)

    def _turn(self, actor: Actor, message: Any, turn: Any, now: float) -> Awaitable[None] | None:
        """Run one turn. Returns the rest of an async one, to be awaited."""
        cell = self.cell
        handler = cell.handlers.get(type(message))
        if handler is None:  # queued for an earlier life, which was of another class
            cell.refuse(turn, SwarmError(ErrorCode.INVALID, f"{cell.path} takes no {type(message).__name__}"))
            return None
        function, is_async, shape = handler
        if shape is Shape.ANSWERED:
            if turn.settled:
                return None
            if turn.deadline <= now:
                turn.fail(AskTimeout(f"{type(message).__name__} was not handled before its deadline"))
                return None
            cell.call = turn
        if is_async:
            return self._rest(function(actor, message, turn), message, turn)
        try:
            result = function(actor, message, turn)
        except SwarmError as refusal:
            self._refused(message, turn, refusal)
        except BaseException:
            actor.end_life()  # other actors still run in this step, and may answer this life's calls
            raise
        else:
            if shape is Shape.ANSWERED and not turn.deferred:
                turn.answer(result)
        cell.call = None
        return None

    async def _rest(self, running: Awaitable[Any], message: Any, turn: Any) -> None:
        try:
            with unwrapping_refusals():
                result = await running
        except SwarmError as refusal:
            self._refused(message, turn, refusal)
        else:
            if isinstance(turn, Call) and not turn.deferred:
                turn.answer(result)
        self.cell.call = None

    def _refused(self, message: Any, turn: Any, refusal: SwarmError) -> None:
        """Pass a refusal to the caller. That of a one-way message goes to the log, since no caller waits for it.

        `ScopeEnded` is left out, since the end of a scope is reported where it was caused.
        """
        if not self.cell.refuse(turn, refusal) and not isinstance(refusal, ScopeEnded):
            self.log.warning("actor %s refused %s: %r", self.cell.path, type(message).__name__, refusal)


@define(eq=False)
class _Deputy:
    """Runs an idle actor's turns in the step in which its message was sent, in the actor's own context."""

    supervisor: Supervisor
    actor: Actor
    crash: Exception | None = None
    """The bug in such a turn. The actor's own task raises it."""

    def now(self) -> None:
        """Run turns up to the first that has to wait."""
        mailbox = self.supervisor.cell.mailbox
        reader = mailbox.reader
        if reader is None:
            return None
        if self.actor.is_patient and is_spent():
            return mailbox.wake()
        try:
            reader.context.run(self.supervisor.batch, self.actor, may_wait=False)
        except Exception as crash:
            self.crash = crash
        if mailbox.items or self.crash is not None:
            mailbox.wake()
        return None

    def later(self) -> None:
        self.supervisor.cell.mailbox.wake()


def _only(group: BaseExceptionGroup[Exception]) -> Exception:
    """The one exception in a group, or the group."""
    error: BaseException = group
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    assert isinstance(error, Exception)
    return error
