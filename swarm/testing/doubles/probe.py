"""A `Ref` without an actor, for tests: records messages, gives prepared answers, and lets the test feed streams."""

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
    """Records every message in `sent`, in order. `answers` maps a message class to the function that answers it.

    An answer is a function of the request, sync or async, that returns or raises. Without one, an ask waits until it
    times out.
    """

    name: str = "probe"
    answers: dict[type, Callable[[Any], Any]] = field(factory=dict)
    sent: list[Any] = field(factory=list)
    pipes: list[StreamBuffer[Any]] = field(factory=list)
    """The sinks of all opened streams, in order."""
    full: bool = False
    """Refuse offers, and let tells wait."""
    dead: str = ""
    """Why the actor has ended; empty while it runs."""
    _changed: trio.Event = field(factory=trio.Event)

    def offer(self, message: Message) -> bool:
        if self.full or self.dead:
            return False
        self._keep(message)
        return True

    async def tell(self, message: Message) -> None:
        await trio.lowlevel.checkpoint()
        while self.full and not self.dead:
            await self._changed.wait()
        self._check()
        self._keep(message)

    async def ask(self, request: Request[R], *, timeout_s: float) -> R:
        await trio.lowlevel.checkpoint()
        self._check()
        self._keep(request)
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
        """Record the request. The stream's sink is the last of `pipes`."""
        await trio.lowlevel.checkpoint()
        self._check()
        pipe: StreamBuffer[T] = StreamBuffer(window)
        self.pipes.append(pipe)
        self._keep(request)
        try:
            yield pipe
        finally:
            pipe.leave()

    def die(self, why: str) -> None:
        """End the actor: open streams fail, and so do later asks and tells."""
        self.dead = why
        for pipe in self.pipes:
            pipe.fail(ActorDied(why))
        self._ring()

    def set_full(self, full: bool) -> None:
        """Set `full`, and wake waiting tells."""
        self.full = full
        self._ring()

    async def next(self, message_class: type[R], *, count: int = 1) -> R:
        """The `count`th message of a class, once it has been sent."""
        while True:
            found = [message for message in self.sent if type(message) is message_class]
            if len(found) >= count:
                return found[count - 1]
            await self._changed.wait()

    def refuse(self, message_class: type, code: ErrorCode, text: str) -> None:
        """Refuse this message class from now on."""

        def answer(_: object) -> None:
            raise SwarmError(code, text)

        self.answers[message_class] = answer

    def _check(self) -> None:
        if self.dead:
            raise ActorDied(self.dead)

    def _keep(self, message: object) -> None:
        self.sent.append(message)
        self._ring()

    def _ring(self) -> None:
        self._changed.set()
        self._changed = trio.Event()
