"""A fake actor `Ref` for tests, which records messages, returns prepared replies, and lets the test feed streams."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, TypeVar, cast

import trio
from attrs import define, field

from swarm.runtime import ActorDied, AskTimeout, ErrorCode, Inlet, Message, Request, Subscribe, SwarmError
from swarm.runtime.stream import StreamBuffer

R = TypeVar("R")
T = TypeVar("T")


@define(eq=False)
class ProbeRef:
    """A fake `Ref` that records every message in `sent`, in order. `answers` maps each message class to its handler.

    A handler is a sync or async function that takes the request and returns or raises. Without a handler, `ask` blocks
    until it times out.
    """

    name: str = "probe"
    answers: dict[type, Callable[[Any], Any]] = field(factory=dict)
    sent: list[Any] = field(factory=list)
    pipes: list[StreamBuffer[Any]] = field(factory=list)
    """The sinks of all opened streams, in order."""
    full: bool = False
    """Whether the mailbox is full, so that `offer` fails and `tell` blocks."""
    dead: str = ""
    """The reason why the actor died. Empty while it is running."""
    _changed: trio.Event = field(factory=trio.Event)

    def offer(self, message: Message) -> bool:
        if self.full or self.dead:
            return False
        self._record_message(message)
        return True

    async def tell(self, message: Message) -> None:
        await trio.lowlevel.checkpoint()
        while self.full and not self.dead:
            await self._changed.wait()
        self._check_alive()
        self._record_message(message)

    async def ask(self, request: Request[R], *, timeout_s: float) -> R:
        await trio.lowlevel.checkpoint()
        self._check_alive()
        self._record_message(request)
        with trio.move_on_after(timeout_s):
            answer = self.answers.get(type(request))
            if answer is None:
                await trio.sleep_forever()
            else:
                value = answer(request)
                return cast("R", await value if hasattr(value, "__await__") else value)
        raise AskTimeout(f"{self.name} did not answer {type(request).__name__} in time ({timeout_s:g} s)")

    @asynccontextmanager
    async def stream(self, request: Subscribe[T], *, window: int = 64) -> AsyncIterator[Inlet[T]]:
        """Record the request and open a stream. The stream's sink is appended to `pipes`."""
        await trio.lowlevel.checkpoint()
        self._check_alive()
        pipe: StreamBuffer[T] = StreamBuffer(window)
        self.pipes.append(pipe)
        self._record_message(request)
        try:
            yield pipe
        finally:
            pipe.close_reader()

    def die(self, why: str) -> None:
        """Simulate the actor's death: open streams fail, and so do later calls to `ask` and `tell`."""
        self.dead = why
        for pipe in self.pipes:
            pipe.fail(ActorDied(why))
        self._notify_changed()

    def set_full(self, full: bool) -> None:
        """Set `full`, and wake any blocked calls to `tell`."""
        self.full = full
        self._notify_changed()

    async def next(self, message_class: type[R], *, count: int = 1) -> R:
        """Wait for the `count`th message of a class to be sent, and return it."""
        while True:
            matches = [message for message in self.sent if type(message) is message_class]
            if len(matches) >= count:
                return matches[count - 1]
            await self._changed.wait()

    def refuse(self, message_class: type, code: ErrorCode, text: str) -> None:
        """Reject all further messages of this class with the given error."""

        def raise_refusal(_: object) -> None:
            raise SwarmError(code, text)

        self.answers[message_class] = raise_refusal

    def _check_alive(self) -> None:
        if self.dead:
            raise ActorDied(self.dead)

    def _record_message(self, message: object) -> None:
        self.sent.append(message)
        self._notify_changed()

    def _notify_changed(self) -> None:
        self._changed.set()
        self._changed = trio.Event()
