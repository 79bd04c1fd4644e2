"""Tests that finished objects are freed at once. The daemon collects old generations so rarely that garbage would stay
for days.
"""

from __future__ import annotations

import gc
import weakref
from collections.abc import Iterator
from typing import Any

import pytest
import trio
import trio.lowlevel
from attrs import frozen

from swarm.runtime import (
    Actor,
    ErrorCode,
    Message,
    Request,
    StreamTurn,
    Subscribe,
    SwarmError,
    Turn,
    handles,
    open_scope,
)
from swarm.runtime.ref import Caller


@frozen
class Work(Message):
    pass


@frozen
class Question(Request[int]):
    pass


@frozen
class Refused(Request[int]):
    pass


@frozen
class Broken(Subscribe[int]):
    pass


class Worker(Actor):
    """An actor that exercises turns, jobs, requests and streams."""

    @handles(Work)
    def work(self, message: Work, turn: Turn[None]) -> None:
        self.job(trio.sleep_forever)

    @handles(Question)
    async def question(self, request: Question, turn: Turn[int]) -> int:
        await trio.lowlevel.checkpoint()
        return 42

    @handles(Refused)
    def refused(self, request: Refused, turn: Turn[int]) -> int:
        raise SwarmError(ErrorCode.DENIED, "no")

    @handles(Broken)
    def broken(self, request: Broken, turn: StreamTurn[int]) -> None:
        turn.sink.offer(1)
        turn.sink.fail(SwarmError(ErrorCode.UNAVAILABLE, "no more"))


@pytest.fixture
def no_collector() -> Iterator[None]:
    gc.disable()
    yield
    gc.enable()


async def test_stopped_actor_is_freed_without_garbage_collector(no_collector: None, autojump_clock: Any) -> None:
    """Regression test: 27 objects per actor stayed alive, along with its state: 12 KB for every task that a node ever ran."""
    left: list[weakref.ref[Any]] = []

    def make() -> Worker:
        actor = Worker()
        left.append(weakref.ref(actor))
        return actor

    async with open_scope("node") as scope:
        for name in ("one", "two"):
            ref = await scope.start(name, make)
            left.append(weakref.ref(ref._cell))
            await ref.tell(Work())
            assert await ref.ask(Question(), timeout_s=1) == 42
            await scope.stop_actor(ref, "its task is over")
            with pytest.raises(SwarmError):
                await ref.ask(Question(), timeout_s=1)
        del ref
        await trio.testing.wait_all_tasks_blocked()
        assert [found() for found in left] == [None] * 4


async def test_errors_are_freed_without_garbage_collector(no_collector: None, autojump_clock: Any) -> None:
    """An error keeps its traceback frames and their locals alive, such as all of a node's tasks when its session ended."""
    left: list[weakref.ref[Any]] = []
    async with open_scope("node") as scope:
        ref = await scope.start("worker", Worker)
        try:
            await ref.ask(Refused(), timeout_s=1)
        except SwarmError as error:
            left.append(weakref.ref(error))
        caller = Caller("n1", "worker")  # another node
        ref.deliver(
            Refused(), caller=caller, deadline=1, chain=(), on_done=lambda call: left.append(weakref.ref(call.error))
        )
        await trio.testing.wait_all_tasks_blocked()
        try:
            async with ref.stream(Broken()) as inlet:
                async for _ in inlet:
                    pass
        except SwarmError as error:
            left.append(weakref.ref(error))
        assert [found() for found in left] == [None] * 3
