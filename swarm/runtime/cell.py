"""Holds the state of an actor that survives restarts, and the calls that the actor has yet to complete.

An `ActorCell` holds what outlives a crash (the mailbox and the handler table) and what a crash must fail (the current call,
deferred replies and open streams). A `Call` is one request in progress. It serves as the handler's turn, as its
deferred reply, and as the result that the caller waits for. It completes exactly once: with a reply, with an error, or
by the caller canceling it. This module runs nothing; see `supervise.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

import trio

from swarm.runtime.errors import ActorDied, SwarmError
from swarm.runtime.mailbox import Mailbox
from swarm.runtime.message import Handler
from swarm.runtime.ref import NO_DEADLINE, Caller, Chain, Sink
from swarm.runtime.turn import Later, StreamTurn, Turn

R = TypeVar("R")


class Call(Turn[R], Later[R]):
    """A request to an actor, from the time it is sent until it completes."""

    __slots__ = ("_cell", "_chain", "_on_cancel", "_on_done", "_task", "deferred", "error", "settled", "value")

    def __init__(
        self,
        cell: ActorCell,
        caller: Caller,
        deadline: float,
        chain: Chain,
        on_done: Callable[[Call[R]], None] | None = None,
    ) -> None:
        self.caller = caller
        self.deadline = deadline
        self._chain = chain
        self._cell = cell
        self._task: trio.lowlevel.Task | None = None
        self._on_done = on_done
        self._on_cancel: list[Callable[[], object]] | None = None
        self.settled = False
        self.deferred = False
        self.value: R | None = None
        self.error: SwarmError | None = None

    @property
    def chain(self) -> Chain:
        return self._chain

    @property
    def done(self) -> bool:
        return self.settled

    @property
    def has_started(self) -> bool:
        """True if the actor has taken the call from its mailbox. The value is meaningful only at the moment when the
        call fails.
        """
        return self.deferred or self._cell.call is self

    def defer(self) -> Later[R]:
        if not self.deferred:
            self.deferred = True
            if not self.settled:
                self._cell.deferred[self] = None
        return self

    def answer(self, value: R) -> None:
        """Complete the call with a reply. Do nothing if it is already complete."""
        if not self.settled:
            self.value = value
            self._complete()

    def fail(self, error: SwarmError) -> None:
        """Complete the call with an error. Do nothing if it is already complete."""
        if not self.settled:
            self.error = error
            self._complete()

    def on_cancel(self, callback: Callable[[], object]) -> None:
        """Run `callback` if the caller cancels, or immediately if the call is already complete."""
        if self.settled:
            callback()
        elif self._on_cancel is None:
            self._on_cancel = [callback]
        else:
            self._on_cancel.append(callback)

    def abandon(self) -> None:
        """Cancel the call on behalf of the caller. If a job is working on the call, the job is canceled. If the request
        is still queued, the actor skips it.
        """
        if self.settled:
            return
        self.settled = True
        if self.deferred:
            self._cell.deferred.pop(self, None)
        callbacks, self._on_cancel = self._on_cancel or [], None
        for callback in callbacks:
            callback()

    async def wait_for_result(self, deadline: float) -> R:
        """Wait for the reply and return it, or raise the call's error. Raises `trio.TooSlowError` at `deadline`."""
        if self.settled:  # Already completed within the caller's own step.
            await trio.lowlevel.cancel_shielded_checkpoint()
        else:
            self._task = trio.lowlevel.current_task()
            if deadline == NO_DEADLINE:
                await trio.lowlevel.wait_task_rescheduled(self._abort_wait)
            else:
                with trio.CancelScope(deadline=deadline):
                    await trio.lowlevel.wait_task_rescheduled(self._abort_wait)
        if self._task is not None:  # `_complete` clears `_task`, so the deadline must have ended the wait.
            raise trio.TooSlowError
        if self.error is not None:
            try:
                raise self.error
            finally:
                self.error = None  # Break the reference cycle through the error's traceback.
        return self.value  # type: ignore[return-value]  # settled without an error: `answer` has set it

    def _abort_wait(self, _: object) -> trio.lowlevel.Abort:
        self.abandon()
        return trio.lowlevel.Abort.SUCCEEDED

    def _complete(self) -> None:
        self.settled = True
        self._on_cancel = None
        if self.deferred:
            self._cell.deferred.pop(self, None)
        task = self._task
        if task is not None:
            self._task = None
            trio.lowlevel.reschedule(task)
        elif self._on_done is not None:
            self._on_done(self)
            self.error = None  # Break the reference cycle, as in `wait_for_result`.


class ActorCell:
    """The mailbox and pending calls of an actor, shared by all of its incarnations."""

    def __init__(self, path: str, name: str, capacity: int, shutdown_s: float, handlers: dict[type, Handler]) -> None:
        self.path = path
        self.name = name
        self.shutdown_s = shutdown_s
        self.handlers = handlers
        self.mailbox = Mailbox(capacity)
        self.call: Call[Any] | None = None
        """The call that the current turn is handling."""
        self.deferred: dict[Call[Any], None] = {}
        self.streams: dict[Sink[Any], None] = {}
        """The actor's open streams. This dict and `deferred` are used as ordered sets, so that after a crash, the
        pending calls and streams are failed in a deterministic order.
        """
        self.waits_for: ActorCell | None = None
        """The actor that the current turn is blocked on, used for deadlock detection."""
        self.stop_reason = ""
        self.alive = False
        """True if the actor has started successfully at least once."""
        self.start_settled = trio.Event()
        """An event that is set once the first start has succeeded or failed."""
        self.ended = trio.Event()
        self.cancel_scope = trio.CancelScope()

    def request_stop(self, reason: str) -> None:
        """Start a graceful stop: the current turn finishes, and then `on_stop` runs.

        Anything still running after `shutdown_s` is canceled.
        """
        if self.stop_reason:
            return
        self.stop_reason = reason
        self.cancel_scope.deadline = trio.current_time() + self.shutdown_s
        self.close_mailbox(f"actor {self.path} is stopping: {reason}")

    def close_mailbox(self, reason: str) -> None:
        """Stop accepting messages and reject those that are queued."""
        for _, turn in self.mailbox.close(reason):
            self.reject(turn, ActorDied(reason))

    def fail_pending(self, reason: str, error_type: type[ActorDied] = ActorDied) -> None:
        """Fail the current call, all deferred replies and all open streams."""
        if self.call is not None:
            self.call.fail(error_type(reason))
            self.call = None
        for owed in tuple(self.deferred):
            owed.fail(error_type(reason))
        for stream in tuple(self.streams):
            stream.fail(error_type(reason))

    def reject(self, turn: object, error: SwarmError) -> bool:
        """Fail the call or stream that this turn is handling. Return False if the turn is handling a one-way message,
        since no caller is waiting for the error.
        """
        if isinstance(turn, Call):
            turn.fail(error)
        elif isinstance(turn, StreamTurn):
            turn.sink.fail(error)
        else:
            return False
        return True

    def would_deadlock(self, target: ActorCell) -> bool:
        """Return True if waiting for `target` would deadlock. That is the case if `target` is this actor, or is
        directly or indirectly waiting for this actor.
        """
        seen: ActorCell | None = target
        while seen is not None:
            if seen is self:
                return True
            seen = seen.waits_for
        return False
