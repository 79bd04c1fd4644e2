"""The base class of subsystems: handlers that run one at a time, plus jobs for work that waits.

Each class builds its table from message class to handler when it is defined; a message that is handled twice fails the
import. Touch an actor's fields only in its turns. An actor starts tasks only through `job`.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar

import trio
from attrs import frozen

from swarm.runtime.cell import Call, Cell
from swarm.runtime.context import InJob, answering, asker
from swarm.runtime.errors import SwarmError, unwrapping_refusals
from swarm.runtime.local import LocalRef
from swarm.runtime.message import Handler, Message, Request, Subscribe, shape_of
from swarm.runtime.ref import HERE, INFINITY, NO_CHAIN, Caller, Ref
from swarm.runtime.step import step
from swarm.runtime.stream import StreamBuffer
from swarm.runtime.turn import Later, Turn

if TYPE_CHECKING:
    from swarm.runtime.scope import Scope

F = TypeVar("F", bound=Callable[..., Any])
R = TypeVar("R")
M = TypeVar("M", bound=Message)

_MARK = "__swarm_handles__"
MAILBOX_CAPACITY = 1024
"""Messages. A longer queue would only add delay; senders should feel the back-pressure instead."""
SUBSCRIBE_AGAIN_S = 0.1
"""Seconds between two subscriptions, so that an actor that restarts is not asked in a tight loop."""
SHUTDOWN_S = 5.0
"""Seconds that an actor has to stop in order before it is cancelled."""


def on(message_class: type) -> Callable[[F], F]:
    """Mark a method `(self, message, turn)`, sync or async, as the handler of exactly this message class."""
    shape_of(message_class)
    if "__attrs_attrs__" not in vars(message_class):
        raise TypeError(f"message {message_class.__name__} is not a frozen attrs class")

    def mark(function: F) -> F:
        setattr(function, _MARK, (*getattr(function, _MARK, ()), message_class))
        return function

    return mark


def _handlers_of(cls: type) -> dict[type, Handler]:
    marks: dict[str, tuple[type, ...]] = {}
    for base in reversed(cls.__mro__):
        for name, value in vars(base).items():
            if hasattr(value, _MARK):
                marks[name] = getattr(value, _MARK)
    handlers: dict[type, Handler] = {}
    names: dict[type, str] = {}
    for name, message_classes in marks.items():
        if name in vars(Actor):
            raise TypeError(f"{cls.__name__}.{name} hides a method of every actor: name the handler otherwise")
        function = getattr(cls, name)
        if len(inspect.signature(function).parameters) != 3:
            raise TypeError(f"{cls.__name__}.{name} must take (self, message, turn)")
        for message_class in message_classes:
            if message_class in handlers:
                raise TypeError(
                    f"{cls.__name__} handles {message_class.__name__} twice: {names[message_class]} and {name}"
                )
            names[message_class] = name
            handlers[message_class] = Handler(function, inspect.iscoroutinefunction(function), shape_of(message_class))
    return handlers


@frozen
class _Call(Message):
    """Calls a function in a turn of the life that asked for it."""

    actor: Actor
    scope: trio.CancelScope
    """Cancelled when the call is no longer wanted."""
    function: Callable[..., object]
    args: tuple[Any, ...]


@frozen
class _AsyncCall(_Call):
    """The same for an async function."""


def _take_call(actor: Actor, message: _Call, turn: Turn[None]) -> object:
    if message.actor is actor and not message.scope.cancel_called:
        return message.function(*message.args)
    return None


async def _take_async_call(actor: Actor, message: _AsyncCall, turn: Turn[None]) -> None:
    waiting = _take_call(actor, message, turn)
    if isinstance(waiting, Awaitable):
        await waiting


_WANTED = trio.CancelScope()
"""Of calls that nobody cancels."""
_CALLS = {
    _Call: Handler(_take_call, is_async=False, shape=shape_of(_Call)),
    _AsyncCall: Handler(_take_async_call, is_async=True, shape=shape_of(_AsyncCall)),
}


class Actor:
    """Base of all actors. `name`, `ref` and `scope` are set before `started` is called."""

    mailbox_capacity: ClassVar[int] = MAILBOX_CAPACITY
    shutdown_s: ClassVar[float] = SHUTDOWN_S
    is_patient: ClassVar[bool] = False
    """Run this actor's turns late in a step.

    Set it where turns are long, so that frames which are ready to send do not wait.
    """
    handlers: ClassVar[dict[type, Handler]] = {}

    name: str
    ref: LocalRef
    scope: Scope
    """The scope that the actor lives in. Use it to start further actors, or to ask the scope to end."""
    _nursery: trio.Nursery
    _cell: Cell
    _asked: dict[Call[Any], None]
    """Open calls of `ask_then`, oldest first."""
    _is_over: bool
    """This life has ended or crashed; late callbacks into it are ignored."""

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        cls.handlers = _CALLS | _handlers_of(cls)

    async def started(self) -> None:
        """Runs before the first message. An exception fails the start."""

    async def stopping(self) -> None:
        """Runs at an orderly stop: after the last turn, with the mailbox closed and jobs still running."""

    def has_mail(self) -> bool:
        """Whether more messages are queued."""
        return bool(self._cell.mailbox.items)

    def job(self, function: Callable[..., Awaitable[object]], *args: Any, name: str = "") -> trio.CancelScope:
        """Run `function(*args)` in the actor's own nursery. Cancel the returned scope to end it.

        The job ends with the actor. An exception in it crashes the actor, even a `SwarmError`, since a job has no
        caller to refuse. Once the actor is stopping, a `SwarmError` only ends the job: it may have met a mailbox that
        is already closed.
        """
        context = asker.get()
        cell = self._cell
        call = context.call if isinstance(context, InJob) and context.cell is cell else cell.call
        scope = trio.CancelScope()
        label = f"{cell.path}:{name or getattr(function, '__name__', 'job')}"
        self._nursery.start_soon(_run_job, InJob(cell, call), scope, function, args, name=label)
        return scope

    def after(self, pause_s: float, function: Callable[..., object], *args: Any) -> trio.CancelScope:
        """Call `function(*args)` in a turn of this actor, in `pause_s`. Cancel the returned scope to prevent it.

        The function may be async, as a handler may.
        """

        async def wait() -> None:
            await trio.sleep(pause_s)
            await self.tell_self(self._call(scope, function, args))

        scope = self.job(wait, name=getattr(function, "__name__", "call"))
        return scope

    async def in_turn(self, function: Callable[..., object], *args: Any) -> None:
        """Call `function(*args)` in a turn of this actor, from one of its jobs. See `tell_self`."""
        await self.tell_self(self._call(_WANTED, function, args))

    def _call(self, scope: trio.CancelScope, function: Callable[..., object], args: tuple[Any, ...]) -> _Call:
        return (_AsyncCall if inspect.iscoroutinefunction(function) else _Call)(self, scope, function, args)

    async def tell_self(self, message: Message) -> None:
        """Send this actor a message from one of its jobs. An idle actor has handled it when this returns.

        Waits only when the mailbox is full, as `tell` does. Raises `ActorDied` when the actor stops.
        """
        with step():
            taken = self.ref.offer(message)
        if not taken:
            await self.ref.tell(message)

    def note(self, message: Message) -> None:
        """Queue a message for this actor, from its turns or from callbacks.

        If the mailbox is full, a job waits for room. Does nothing once this life is over: the next life knows nothing
        about it, and no job can start any more.
        """
        if not self._is_over and not self.ref.offer(message) and not self._cell.mailbox.closed:
            self.job(self.ref.tell, message)

    def soon(self, function: Callable[..., object], *args: Any) -> None:
        """Call `function(*args)` in a turn of its own, from turns or callbacks. See `note`."""
        self.note(self._call(_WANTED, function, args))

    def ask_then(self, ref: LocalRef, request: Request[R], then: Callable[[Call[R]], Message]) -> None:
        """Ask without a waiting job: `then` turns the settled call into a message for this actor.

        There is no timeout, so ask only actors that always answer or refuse in bounded time. `then` runs in the other
        actor's turn and must not touch any state. The request is given up when this actor ends or crashes, as a job's
        would be.
        """

        def settled(call: Call[R]) -> None:
            self._asked.pop(call, None)
            self.note(then(call))

        try:
            call = ref.deliver(request, caller=HERE, deadline=INFINITY, chain=NO_CHAIN, on_done=settled)
        except SwarmError as gone:
            call = Call(self._cell, HERE, INFINITY, NO_CHAIN, settled)
            call.fail(gone)
        else:
            self._asked[call] = None

    def end_life(self) -> None:
        """Called by the kernel at a crash and at the end: ignore further callbacks and give up all open calls."""
        self._is_over = True
        for call in tuple(self._asked):
            call.give_up()
        self._asked.clear()

    async def subscribe(self, ref: Ref, request: Subscribe[M], *, window: int) -> None:
        """Receive a stream's items as messages to this actor. Call it from a job; it returns when the stream has ended.

        While the mailbox has room, an item arrives in the step in which it was sent, and no task is woken. Otherwise up
        to `window` items wait for room. Raises the stream's error, and `ActorDied` when this actor stops.
        """
        async with ref.stream(request, window=window) as inlet:
            if isinstance(inlet, StreamBuffer):
                inlet.deputy = self.ref.offer
            async for item in inlet:
                await self.tell_self(item)

    def keep_subscribed(self, ref: Ref, request: Subscribe[M], *, window: int) -> None:
        """Receive a stream's items as messages for as long as this actor lives.

        When the stream ends or fails, as it does for a reader that is too slow, this subscribes again after `SUBSCRIBE_AGAIN_S`.
        The first item of each subscription has to be enough to catch up with.
        """

        async def follow() -> None:
            while True:
                with suppress(SwarmError):
                    await self.subscribe(ref, request, window=window)
                await trio.sleep(SUBSCRIBE_AGAIN_S)

        self.job(follow)

    def answer_in_job(self, turn: Turn[R], function: Callable[..., Awaitable[R]], *args: Any, name: str = "") -> None:
        """Answer the turn from a job: its return value is the answer, a `SwarmError` that it raises is the refusal.

        The job is cancelled when the caller gives up.
        """
        later = turn.defer()
        scope = self.job(_answer, later, turn.caller, function, args, name=name or getattr(function, "__name__", ""))
        later.on_cancel(scope.cancel)

    def finish(self, reason: str) -> None:
        """End this actor in order after the current turn. It is not restarted."""
        self._cell.request_stop(reason)


async def _run_job(
    context: InJob, scope: trio.CancelScope, function: Callable[..., Awaitable[object]], args: tuple[Any, ...]
) -> None:
    asker.set(context)
    with scope:
        try:
            await function(*args)
        except* SwarmError:
            # in an orderly stop mailboxes close, the actor's own first: a job that runs into a closed one just ends
            if not context.cell.stop_reason:
                raise


async def _answer(
    later: Later[R], caller: Caller, function: Callable[..., Awaitable[R]], args: tuple[Any, ...]
) -> None:
    answering.set((trio.lowlevel.current_task(), caller))
    try:
        with unwrapping_refusals():
            value = await function(*args)
    except SwarmError as refusal:
        later.fail(refusal)
    else:
        later.answer(value)
