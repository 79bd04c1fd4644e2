"""Implements `Ref` for actors on this node.

The methods of a local ref put messages into the actor's mailbox. They reject requests that could never get a reply.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from types import TracebackType
from typing import Any, TypeVar

import trio

from swarm.runtime.cell import ActorCell, Call
from swarm.runtime.context import CallContext, get_call_context
from swarm.runtime.errors import ActorDied, AskTimeout, ErrorCode, SwarmError, WouldDeadlock
from swarm.runtime.message import Message, MessageShape, Request, Subscribe
from swarm.runtime.ref import DEFAULT_STREAM_WINDOW, LOCAL_CALLER, Caller, Chain, Inlet, Sink
from swarm.runtime.step import step
from swarm.runtime.stream import StreamBuffer
from swarm.runtime.turn import LOCAL_TURN, StreamTurn, Turn

R = TypeVar("R")
T = TypeVar("T")


class LocalRef:
    """A reference to an actor on this node.

    Only the wire layer passes `caller`, `chain` and `deadline`. Other callers use the defaults.
    """

    __slots__ = ("_cell", "name")

    def __init__(self, cell: ActorCell) -> None:
        self._cell = cell
        self.name = cell.name

    def __repr__(self) -> str:
        return f"<Ref {self._cell.path}>"

    @property
    def path(self) -> str:
        """The actor's path: the names of its scopes and its own name, joined by slashes."""
        return self._cell.path

    @property
    def ended(self) -> bool:
        """True if the actor has exited and will not be restarted."""
        return self._cell.ended.is_set()

    def can_handle(self, message_class: type) -> bool:
        """Return True if the actor has a handler for this message class."""
        return message_class in self._cell.handlers

    def offer(self, message: Message, *, caller: Caller = LOCAL_CALLER) -> bool:
        """Queue a message without blocking. Return False if the mailbox is full or the actor has exited."""
        cell = self._cell
        if type(message) not in cell.handlers:
            raise self._make_unhandled_error(message)
        return cell.mailbox.offer((message, LOCAL_TURN if caller is LOCAL_CALLER else Turn(caller)))

    async def tell(self, message: Message, *, caller: Caller = LOCAL_CALLER) -> None:
        """Queue a message, blocking while the mailbox is full.

        Raises `ActorDied` if the actor has exited, or `WouldDeadlock` if the mailbox is full and the actor is waiting
        for the sender.
        """
        cell = self._cell
        if type(message) not in cell.handlers:
            raise self._make_unhandled_error(message)
        item = (message, LOCAL_TURN if caller is LOCAL_CALLER else Turn(caller))
        mailbox = cell.mailbox
        if mailbox.has_space() or mailbox.closed:
            await mailbox.put(item)
            return
        # The mailbox is full. If the sender is in a turn, waiting blocks its actor too and could deadlock.
        blocked = get_call_context().blocked
        if blocked is None:
            await mailbox.put(item)
            return
        if blocked.would_deadlock(cell):
            raise WouldDeadlock(
                f"{blocked.path} would deadlock: the mailbox of {cell.path} is full, and that actor is waiting "
                "for the sender; call `tell` from a background job, or use `offer`"
            )
        blocked.waits_for = cell
        try:
            await mailbox.put(item)
        finally:
            blocked.waits_for = None

    async def ask(
        self, request: Request[R], *, timeout_s: float, caller: Caller = LOCAL_CALLER, chain: Chain | None = None
    ) -> R:
        """Send a request and return the reply. See `Ref.ask`.

        The deadline is `timeout_s` from now, or the current turn's deadline if that is earlier.
        """
        cell = self._cell
        context = get_call_context()
        call = self._make_call(request, context, trio.current_time() + timeout_s, caller, chain)
        # An idle actor handles the request when this step closes, without a task switch.
        with step():
            parked = cell.mailbox.push((request, call), is_urgent=request.is_urgent)
        blocked = context.blocked
        if blocked is not None:
            blocked.waits_for = cell
        try:
            return await call.wait_for_result(call.deadline)
        except trio.TooSlowError:
            raise AskTimeout(f"{cell.path} did not answer {type(request).__name__} in time ({timeout_s:g} s)") from None
        finally:
            if parked is not None:
                cell.mailbox.withdraw(parked)
            if blocked is not None:
                blocked.waits_for = None

    def deliver(
        self,
        request: Request[R],
        *,
        caller: Caller,
        deadline: float,
        chain: Chain,
        on_done: Callable[[Call[R]], None],
    ) -> Call[R]:
        """Send a request without blocking a task. `on_done(call)` runs once, with either `call.error` or `call.value`
        set. The error is cleared afterward.

        This serves remote requests. As in `ask`, the request waits for mailbox space, but no task is parked, so the
        caller must limit how many it delivers. If the remote caller cancels, call `call.abandon()`; `on_done` is then
        not called. Raises `SwarmError` with code ACTOR_DIED, INVALID or WOULD_DEADLOCK.
        """
        cell = self._cell
        self._check_deliverable(request, MessageShape.ANSWERED, chain)
        call: Call[R] = Call(cell, caller, deadline, chain, on_done)
        parked = cell.mailbox.push((request, call), is_urgent=request.is_urgent)
        if parked is not None:
            call.on_cancel(partial(cell.mailbox.withdraw, parked))
        return call

    def deliver_stream(
        self, request: Subscribe[T], sink: Sink[T], *, caller: Caller, chain: Chain, window: int
    ) -> Callable[[], None]:
        """Subscribe with a sink supplied by the caller, for remote streams. As in `deliver`, the request waits for
        mailbox space.

        The sink is failed if the actor dies. Once the sink has ended, call the returned function to unregister it.
        Raises `SwarmError` with code ACTOR_DIED, INVALID or WOULD_DEADLOCK.
        """
        cell = self._cell
        self._check_deliverable(request, MessageShape.STREAMED, chain)
        cell.mailbox.push((request, StreamTurn(caller, chain, sink, window)))
        cell.streams[sink] = None
        return partial(cell.streams.pop, sink, None)

    def stream(
        self,
        request: Subscribe[T],
        *,
        window: int = DEFAULT_STREAM_WINDOW,
        caller: Caller = LOCAL_CALLER,
        chain: Chain | None = None,
    ) -> OpenStream[T]:
        """Return a context manager that opens a stream and closes it on exit. Entering it blocks while the mailbox is full."""
        return OpenStream(self, request, window, caller, chain)

    def make_offer_error(self) -> SwarmError:
        """Return an error that explains why the last `offer` to this actor failed."""
        closed = self._cell.mailbox.closed
        if closed:
            return ActorDied(closed)
        return SwarmError(ErrorCode.MAILBOX_FULL, f"actor {self._cell.path} is overloaded; try again")

    def _make_call(
        self, request: Request[R], context: CallContext, deadline: float, caller: Caller, chain: Chain | None
    ) -> Call[R]:
        if chain is None:
            chain = context.chain
        self._check_deliverable(request, MessageShape.ANSWERED, chain)
        return Call(self._cell, caller, min(deadline, context.deadline), chain)

    def _check_deliverable(self, message: Request[Any] | Subscribe[Any], shape: MessageShape, chain: Chain) -> None:
        cell = self._cell
        if chain and cell.path in chain:
            raise WouldDeadlock(
                f"sending {type(message).__name__} to {cell.path} would deadlock, because that actor is already "
                f"waiting in this call chain: {' > '.join(chain)}"
            )
        handler = cell.handlers.get(type(message))
        if handler is None or handler.shape is not shape:
            raise self._make_unhandled_error(message)

    def _make_unhandled_error(self, message: object) -> SwarmError:
        return SwarmError(ErrorCode.INVALID, f"actor {self._cell.path} does not handle {type(message).__name__}")


class OpenStream(AbstractAsyncContextManager[Inlet[T]]):
    """A context manager that subscribes to a stream on entry and closes it on exit."""

    __slots__ = ("_caller", "_chain", "_pipe", "_ref", "_request", "_window")

    def __init__(self, ref: LocalRef, request: Subscribe[T], window: int, caller: Caller, chain: Chain | None) -> None:
        self._ref = ref
        self._request = request
        self._window = window
        self._caller = caller
        self._chain = chain
        self._pipe: StreamBuffer[T]

    async def __aenter__(self) -> Inlet[T]:
        cell = self._ref._cell
        chain = get_call_context().chain if self._chain is None else self._chain
        self._ref._check_deliverable(self._request, MessageShape.STREAMED, chain)
        pipe: StreamBuffer[T] = StreamBuffer(self._window, cell.streams)
        await cell.mailbox.put((self._request, StreamTurn(self._caller, chain, pipe, self._window)))
        self._pipe = pipe
        return pipe

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._pipe.close_reader()
