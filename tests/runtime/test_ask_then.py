"""Tests `ask_then`: the outcome arrives as a message, in the same step as the reply, and never reaches a later incarnation."""

from __future__ import annotations

from typing import Any

import pytest
import trio
import trio.testing
from attrs import frozen

from swarm.runtime import Actor, ErrorCode, Message, Request, SwarmError, Turn, handles, open_scope
from swarm.runtime.local import LocalRef
from swarm.runtime.step import step
from swarm.runtime.turn import Later


@frozen
class Double(Request[int]):
    number: int


@frozen
class Begin(Message):
    number: int


@frozen
class Crash(Message):
    pass


@frozen
class Release(Message):
    """A command to reply to all deferred requests."""


@frozen
class Known(Message):
    value: int | None
    error: SwarmError | None


class Server(Actor):
    """An actor that replies to even numbers at once, rejects odd numbers, and defers the reply for zero."""

    def __init__(self) -> None:
        self.owed: list[Later[int]] = []
        self.given_up = 0

    @handles(Double)
    def double(self, request: Double, turn: Turn[int]) -> int:
        if request.number % 2:
            raise SwarmError(ErrorCode.INVALID, "odd")
        if not request.number:
            later = turn.defer()
            later.on_cancel(self.one_less)
            self.owed.append(later)
        return 2 * request.number

    @handles(Release)
    def release(self, message: Release, turn: Turn[None]) -> None:
        for later in self.owed:
            later.answer(0)

    def one_less(self) -> None:
        self.given_up += 1


class Client(Actor):
    mailbox_capacity = 8
    known: list[Known]

    def __init__(self, server: LocalRef, known: list[Known]) -> None:
        self.server = server
        self.known = known

    @handles(Begin)
    def begin(self, message: Begin, turn: Turn[None]) -> None:
        self.ask_then(self.server, Double(message.number), lambda call: Known(call.value, call.error))

    @handles(Known)
    def take(self, message: Known, turn: Turn[None]) -> None:
        self.known.append(message)

    @handles(Crash)
    def crash(self, message: Crash, turn: Turn[None]) -> None:
        raise RuntimeError("a bug")


async def test_replies_and_rejections_arrive_in_same_step(autojump_clock: Any) -> None:
    known: list[Known] = []
    async with open_scope("s") as scope:
        server = await scope.start("server", Server)
        client = await scope.start("client", lambda: Client(server, known))
        await trio.testing.wait_all_tasks_blocked()
        with step():
            client.offer(Begin(4))
            client.offer(Begin(3))
        assert known[0] == Known(8, None)
        assert known[1].error is not None and known[1].error.code is ErrorCode.INVALID


async def test_request_to_stopped_actor_fails_with_actor_died(autojump_clock: Any) -> None:
    known: list[Known] = []
    async with open_scope("s") as scope:
        actor = Server()
        server = await scope.start("server", lambda: actor)
        client = await scope.start("client", lambda: Client(server, known))
        await client.tell(Begin(0))
        await trio.testing.wait_all_tasks_blocked()
        assert not known
        actor.finish("done")
        await trio.testing.wait_all_tasks_blocked()
        await client.tell(Begin(4))
        await trio.testing.wait_all_tasks_blocked()
        assert [one.error and one.error.code for one in known] == [ErrorCode.ACTOR_DIED] * 2


async def test_crash_cancels_requests_and_next_incarnation_gets_no_reply(autojump_clock: Any) -> None:
    known: list[Known] = []
    async with open_scope("s") as scope:
        actor = Server()
        server = await scope.start("server", lambda: actor)
        client = await scope.start("client", lambda: Client(server, known))
        await client.tell(Begin(0))
        await trio.testing.wait_all_tasks_blocked()
        await client.tell(Crash())
        await trio.testing.wait_all_tasks_blocked()
        assert actor.given_up == 1
        actor.owed[0].answer(0)
        await client.tell(Begin(2))
        await trio.testing.wait_all_tasks_blocked()
        assert known == [Known(4, None)]


async def test_reply_in_same_step_as_crash_does_not_reach_next_incarnation(autojump_clock: Any) -> None:
    known: list[Known] = []
    async with open_scope("s") as scope:
        server = await scope.start("server", Server)
        client = await scope.start("client", lambda: Client(server, known))
        await client.tell(Begin(0))
        await trio.testing.wait_all_tasks_blocked()
        with step():
            client.offer(Crash())
            server.offer(Release())
        await client.tell(Begin(2))
        await trio.testing.wait_all_tasks_blocked()
        assert known == [Known(4, None)]


@pytest.mark.parametrize("passes", range(4))
async def test_reply_to_crashed_actor_with_full_mailbox_does_not_raise(autojump_clock: Any, passes: int) -> None:
    known: list[Known] = []
    async with open_scope("s") as scope:
        actor = Server()
        server = await scope.start("server", lambda: actor)
        client = await scope.start("client", lambda: Client(server, known))
        await client.tell(Begin(0))
        await trio.testing.wait_all_tasks_blocked()
        with step():
            client.offer(Crash())
        while client.offer(Begin(2)):
            pass
        for _ in range(passes):
            await trio.lowlevel.checkpoint()
        actor.owed[0].answer(0)
        await trio.testing.wait_all_tasks_blocked()
        assert known == [Known(4, None)] * Client.mailbox_capacity
