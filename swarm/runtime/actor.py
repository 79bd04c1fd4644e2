"""Defines `Actor`, the base class for subsystems. An actor's message handlers run one at a time, and work that has to
wait runs in background tasks called jobs.

Each subclass builds its handler table when the class is defined, so two handlers for the same message fail at import
time. Access an actor's fields only from its turns. An actor must start tasks only through `job`.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar

import trio

from swarm.classes import frozen
from swarm.runtime.cell import ActorCell, Call
from swarm.runtime.context import JobContext, replying_job, task_context
from swarm.runtime.errors import SwarmError, unwrap_swarm_errors
from swarm.runtime.local import LocalRef
from swarm.runtime.message import Handler, Message, Request, Subscribe, get_message_shape
from swarm.runtime.ref import LOCAL_CALLER, NO_CHAIN, NO_DEADLINE, Caller, Ref
from swarm.runtime.step import step
from swarm.runtime.stream import StreamBuffer
from swarm.runtime.turn import Later, Turn

if TYPE_CHECKING:
    from swarm.runtime.scope import Scope

F = TypeVar("F", bound=Callable[..., Any])
R = TypeVar("R")
M = TypeVar("M", bound=Message)

_HANDLED_MESSAGE_ATTR = "__swarm_handles__"
MAILBOX_CAPACITY = 1024
"""The default mailbox capacity, in messages. A longer queue would only add latency; senders should get backpressure
instead.
"""
RESUBSCRIBE_DELAY_S = 0.1
"""Seconds to wait before resubscribing, so that a restarting actor is not polled in a tight loop."""
SHUTDOWN_TIMEOUT_S = 5.0
"""Seconds that an actor is given to stop gracefully before it is canceled."""


def handles(message_class: type) -> Callable[[F], F]:
    """Register a sync or async method `(self, message, turn)` as the handler for exactly this message class."""
    get_message_shape(message_class)
    if "__attrs_attrs__" not in vars(message_class):
        raise TypeError(f"message {message_class.__name__} must be a frozen attrs class")

    def mark_handler(function: F) -> F:
        setattr(function, _HANDLED_MESSAGE_ATTR, (*getattr(function, _HANDLED_MESSAGE_ATTR, ()), message_class))
        return function

    return mark_handler


def _collect_handlers(cls: type) -> dict[type, Handler]:
    marks: dict[str, tuple[type, ...]] = {}
    # Collect marks by method name, so that an override without `@handles` still handles the base class's messages.
    for base in reversed(cls.__mro__):
        for name, value in vars(base).items():
            # Skip an alias of a handler, such as a released name from `swarm.moved`: it is not a second handler.
            if hasattr(value, _HANDLED_MESSAGE_ATTR) and (
                name == value.__name__ or vars(base).get(value.__name__) is not value
            ):
                marks[name] = getattr(value, _HANDLED_MESSAGE_ATTR)
    handlers: dict[type, Handler] = {}
    names: dict[type, str] = {}
    for name, message_classes in marks.items():
        if name in vars(Actor):
            raise TypeError(f"{cls.__name__}.{name} hides a method of the Actor base class: rename the handler")
        function = getattr(cls, name)
        if len(inspect.signature(function).parameters) != 3:
            raise TypeError(f"{cls.__name__}.{name} must take (self, message, turn)")
        for message_class in message_classes:
            if message_class in handlers:
                raise TypeError(
                    f"{cls.__name__} handles {message_class.__name__} twice: {names[message_class]} and {name}"
                )
            names[message_class] = name
            handlers[message_class] = Handler(
                function, inspect.iscoroutinefunction(function), get_message_shape(message_class)
            )
    return handlers


@frozen
class _Callback(Message):
    """An internal message that makes an actor call a function in one of its turns. The function runs only in the
    incarnation that scheduled it, not after a restart.
    """

    actor: Actor
    scope: trio.CancelScope
    """The cancel scope of the callback. If it is canceled, the function is not called."""
    function: Callable[..., object]
    args: tuple[Any, ...]


@frozen
class _AsyncCallback(_Callback):
    """An internal message that calls and awaits an async function in a turn."""


def _handle_callback(actor: Actor, message: _Callback, turn: Turn[None]) -> object:
    # The mailbox outlives a restart, so skip callbacks that an earlier incarnation scheduled.
    if message.actor is actor and not message.scope.cancel_called:
        return message.function(*message.args)
    return None


async def _handle_async_callback(actor: Actor, message: _AsyncCallback, turn: Turn[None]) -> None:
    waiting = _handle_callback(actor, message, turn)
    if isinstance(waiting, Awaitable):
        await waiting


_NEVER_CANCELED_SCOPE = trio.CancelScope()
"""The cancel scope shared by all callbacks that cannot be canceled."""
_CALLBACK_HANDLERS = {
    _Callback: Handler(_handle_callback, is_async=False, shape=get_message_shape(_Callback)),
    _AsyncCallback: Handler(_handle_async_callback, is_async=True, shape=get_message_shape(_AsyncCallback)),
}


class Actor:
    """The base class of all actors. `name`, `ref` and `scope` are set before `on_start` is called."""

    mailbox_capacity: ClassVar[int] = MAILBOX_CAPACITY
    shutdown_s: ClassVar[float] = SHUTDOWN_TIMEOUT_S
    is_patient: ClassVar[bool] = False
    """Whether this is a low-priority actor. In each step of the event loop, a low-priority actor handles its messages
    after the other actors.

    Set this on actors with long turns, so that they do not delay frames that are ready to send.
    """
    handlers: ClassVar[dict[type, Handler]] = {}

    name: str
    ref: LocalRef
    scope: Scope
    """The scope that owns this actor. Use it to spawn more actors or to request that the scope shut down."""
    _nursery: trio.Nursery
    _cell: ActorCell
    _pending_calls: dict[Call[Any], None]
    """The pending calls made with `ask_then`, oldest first."""
    _has_ended: bool
    """True once this instance of the actor has stopped or crashed. Callbacks that arrive afterward are ignored."""

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        cls.handlers = _CALLBACK_HANDLERS | _collect_handlers(cls)

    async def on_start(self) -> None:
        """Initialize the actor before it handles its first message. An exception makes the start fail."""

    async def on_stop(self) -> None:
        """Clean up during a graceful stop. This runs after the last turn, with the mailbox closed and jobs still running."""

    def has_queued_messages(self) -> bool:
        """Return True if more messages are queued."""
        return bool(self._cell.mailbox.items)

    def job(self, function: Callable[..., Awaitable[object]], *args: Any, name: str = "") -> trio.CancelScope:
        """Run `function(*args)` in the actor's nursery. Return a cancel scope that stops the job.

        The job is canceled when the actor stops. Any exception in the job crashes the actor, even a `SwarmError`,
        because a job has no caller to report it to. While the actor is stopping, a `SwarmError` only ends the job,
        since it may come from a mailbox that is already closed.
        """
        context = task_context.get()
        cell = self._cell
        # A job started by another job of this actor inherits that job's call. Otherwise use the current turn's call.
        call = context.call if isinstance(context, JobContext) and context.cell is cell else cell.call
        scope = trio.CancelScope()
        label = f"{cell.path}:{name or getattr(function, '__name__', 'job')}"
        self._nursery.start_soon(_run_job, JobContext(cell, call), scope, function, args, name=label)
        return scope

    def call_later(self, delay_s: float, function: Callable[..., object], *args: Any) -> trio.CancelScope:
        """Call `function(*args)` in a turn of this actor after `delay_s` seconds. Return a cancel scope that cancels
        the call.

        Like a handler, the function may be async.
        """

        async def call_after_delay() -> None:
            await trio.sleep(delay_s)
            await self.tell_self(self._make_callback(scope, function, args))

        scope = self.job(call_after_delay, name=getattr(function, "__name__", "call"))
        return scope

    async def call_in_turn(self, function: Callable[..., object], *args: Any) -> None:
        """Call `function(*args)` in a turn of this actor. Use this from the actor's jobs; see `tell_self`."""
        await self.tell_self(self._make_callback(_NEVER_CANCELED_SCOPE, function, args))

    def _make_callback(
        self, scope: trio.CancelScope, function: Callable[..., object], args: tuple[Any, ...]
    ) -> _Callback:
        return (_AsyncCallback if inspect.iscoroutinefunction(function) else _Callback)(self, scope, function, args)

    async def tell_self(self, message: Message) -> None:
        """Send this actor a message from one of its jobs. If the actor is idle, it handles the message before this returns.

        Like `tell`, this blocks only if the mailbox is full. Raises `ActorDied` if the actor is stopping.
        """
        with step():
            accepted = self.ref.offer(message)
        if not accepted:
            await self.ref.tell(message)

    def post_self(self, message: Message) -> None:
        """Queue a message for this actor without blocking. Use this from the actor's turns or from callbacks.

        If the mailbox is full, a background job waits for space. The call does nothing once this instance of the actor
        has stopped or crashed, because the message would be meaningless to a restarted instance and no more jobs can be
        started.
        """
        if not self._has_ended and not self.ref.offer(message) and not self._cell.mailbox.closed:
            self.job(self.ref.tell, message)

    def call_soon(self, function: Callable[..., object], *args: Any) -> None:
        """Schedule `function(*args)` to run in a separate turn. Use this from turns or callbacks; see `post_self`."""
        self.post_self(self._make_callback(_NEVER_CANCELED_SCOPE, function, args))

    def ask_then(self, ref: LocalRef, request: Request[R], make_message: Callable[[Call[R]], Message]) -> None:
        """Send a request without starting a job to wait for it. `make_message` converts the completed call into a message for
        this actor.

        There is no timeout, so use this only with actors that always reply or reject in bounded time. `make_message` runs in
        the other actor's turn and must not touch any state. As with a job, the request is canceled if this actor stops
        or crashes.
        """

        def handle_done(call: Call[R]) -> None:
            self._pending_calls.pop(call, None)
            self.post_self(make_message(call))

        try:
            call = ref.deliver(request, caller=LOCAL_CALLER, deadline=NO_DEADLINE, chain=NO_CHAIN, on_done=handle_done)
        except SwarmError as gone:
            # Report a failed delivery through `then`, like any other rejection.
            call = Call(self._cell, LOCAL_CALLER, NO_DEADLINE, NO_CHAIN, handle_done)
            call.fail(gone)
        else:
            self._pending_calls[call] = None

    def end_incarnation(self) -> None:
        """Ignore further callbacks and cancel all pending calls. The kernel calls this when the actor crashes or stops."""
        self._has_ended = True
        for call in tuple(self._pending_calls):
            call.abandon()
        self._pending_calls.clear()

    async def subscribe(self, ref: Ref, request: Subscribe[M], *, window: int) -> None:
        """Receive a stream's items as messages to this actor. Call this from a job; it returns when the stream ends.

        While the mailbox has space, each item is delivered in the step in which it was sent, without waking a task.
        Otherwise up to `window` items are buffered. Raises the stream's error, or `ActorDied` if this actor is
        stopping.
        """
        async with ref.stream(request, window=window) as stream:
            if isinstance(stream, StreamBuffer):
                stream.deputy = self.ref.offer
            async for item in stream:
                await self.tell_self(item)

    def keep_subscribed(self, ref: Ref, request: Subscribe[M], *, window: int) -> None:
        """Receive a stream's items as messages for the lifetime of this actor.

        If the stream ends or fails, for example because the reader is too slow, resubscribe after
        `RESUBSCRIBE_DELAY_S`. The first item of each subscription must contain enough state to catch up.
        """

        async def resubscribe_forever() -> None:
            while True:
                with suppress(SwarmError):
                    await self.subscribe(ref, request, window=window)
                await trio.sleep(RESUBSCRIBE_DELAY_S)

        self.job(resubscribe_forever)

    def answer_in_job(self, turn: Turn[R], function: Callable[..., Awaitable[R]], *args: Any, name: str = "") -> None:
        """Run `function(*args)` in a background job, and use its return value as the reply to the turn's request. If
        the function raises a `SwarmError`, the request is rejected with that error.

        The job is canceled if the caller cancels the request.
        """
        later = turn.defer()
        scope = self.job(
            _run_and_reply, later, turn.caller, function, args, name=name or getattr(function, "__name__", "")
        )
        later.on_cancel(scope.cancel)

    def finish(self, reason: str) -> None:
        """Stop this actor gracefully after the current turn. It is not restarted."""
        self._cell.request_stop(reason)


async def _run_job(
    context: JobContext, scope: trio.CancelScope, function: Callable[..., Awaitable[object]], args: tuple[Any, ...]
) -> None:
    task_context.set(context)
    with scope:
        try:
            await function(*args)
        except* SwarmError:
            # A graceful stop closes mailboxes, starting with the actor's own. A job that hits a closed one just exits.
            if not context.cell.stop_reason:
                raise


async def _run_and_reply(
    deferred_reply: Later[R], caller: Caller, function: Callable[..., Awaitable[R]], args: tuple[Any, ...]
) -> None:
    replying_job.set((trio.lowlevel.current_task(), caller))
    try:
        with unwrap_swarm_errors():
            value = await function(*args)
    except SwarmError as refusal:
        deferred_reply.fail(refusal)
    else:
        deferred_reply.answer(value)
