"""Tests actors that receive stream items as messages: within the sender's step, in order, and with backpressure."""

from __future__ import annotations

from typing import Any

import pytest
import trio
import trio.testing
from attrs import frozen

from swarm.runtime import (
    Actor,
    ErrorCode,
    Message,
    Ref,
    Sink,
    StreamTurn,
    Subscribe,
    SwarmError,
    Turn,
    handles,
    open_scope,
)
from swarm.runtime.actor import RESUBSCRIBE_DELAY_S
from swarm.runtime.step import schedule_in_step, step


@frozen
class Item(Message):
    number: int


@frozen
class Busy(Message):
    """Block the actor's mailbox processing for one second."""


@frozen
class Watch(Subscribe[Item]):
    pass


class Source(Actor):
    sink: Sink[Item]

    @handles(Watch)
    def watch(self, request: Watch, turn: StreamTurn[Item]) -> None:
        self.sink = turn.sink


class Follower(Actor):
    mailbox_capacity = 2

    def __init__(self, source: Ref) -> None:
        self.source = source
        self.got: list[int] = []
        self.end: SwarmError | str = ""

    async def on_start(self) -> None:
        self.job(self.follow)

    async def follow(self) -> None:
        try:
            await self.subscribe(self.source, Watch(), window=3)
        except SwarmError as error:
            self.end = error
        else:
            self.end = "closed"

    @handles(Item)
    def item(self, message: Item, turn: Turn[None]) -> None:
        self.got.append(message.number)

    @handles(Busy)
    async def busy(self, message: Busy, turn: Turn[None]) -> None:
        await trio.sleep(1)


async def test_item_is_delivered_within_the_senders_step(autojump_clock: Any) -> None:
    async with open_scope("s") as scope:
        source = Source()
        ref = await scope.start("source", lambda: source)
        follower = Follower(ref)
        await scope.start("follower", lambda: follower)
        await trio.testing.wait_all_tasks_blocked()
        with step():
            assert all(source.sink.offer(Item(number)) for number in range(2))
            assert follower.got == []
        assert follower.got == [0, 1]
        source.sink.close()
        await trio.testing.wait_all_tasks_blocked()
        assert follower.end == "closed"


async def test_items_queue_in_order_when_mailbox_is_full_and_excess_is_rejected(autojump_clock: Any) -> None:
    async with open_scope("s") as scope:
        source = Source()
        ref = await scope.start("source", lambda: source)
        follower = Follower(ref)
        mailbox = await scope.start("follower", lambda: follower)
        await trio.testing.wait_all_tasks_blocked()
        await mailbox.tell(Busy())
        await trio.testing.wait_all_tasks_blocked()
        taken = 0
        while source.sink.offer(Item(taken)):
            taken += 1
            await trio.testing.wait_all_tasks_blocked()
        assert taken == 2 + 1 + 3  # the mailbox, the item blocked in `tell`, the window
        await trio.sleep(2)
        assert follower.got == list(range(taken))
        with step():
            assert source.sink.offer(Item(taken))
        assert follower.got[-1] == taken
        source.sink.fail(SwarmError(ErrorCode.OVERRUN, "too slow"))
        await trio.testing.wait_all_tasks_blocked()
        assert isinstance(follower.end, SwarmError) and follower.end.code is ErrorCode.OVERRUN


async def test_stream_closes_when_subscriber_stops(autojump_clock: Any) -> None:
    async with open_scope("s") as scope:
        source = Source()
        ref = await scope.start("source", lambda: source)
        follower = Follower(ref)
        await scope.start("follower", lambda: follower)
        await trio.testing.wait_all_tasks_blocked()
        follower.finish("done")
        await trio.testing.wait_all_tasks_blocked()
        assert source.sink.closed and not source.sink.offer(Item(1))


class PersistentFollower(Follower):
    async def on_start(self) -> None:
        self.keep_subscribed(self.source, Watch(), window=3)


async def test_actor_resubscribes_after_stream_closes_or_fails(autojump_clock: Any) -> None:
    async with open_scope("s") as scope:
        source = Source()
        ref = await scope.start("source", lambda: source)
        follower = PersistentFollower(ref)
        await scope.start("follower", lambda: follower)
        for number in range(4):
            await trio.sleep(1.5 * RESUBSCRIBE_DELAY_S)
            assert source.sink.offer(Item(number))
            if number % 2:
                source.sink.close()
            else:
                source.sink.fail(SwarmError(ErrorCode.OVERRUN, "too slow"))
        await trio.testing.wait_all_tasks_blocked()
        assert follower.got == [0, 1, 2, 3]


class Sender:
    """A step participant that runs last, as a connection does."""

    def __init__(self, seen: list[int]) -> None:
        self.seen = seen
        self.sent_after = -1

    def run_inline(self) -> None:
        self.sent_after = len(self.seen)

    def wake_task(self) -> None:
        raise AssertionError("the step was short")


@pytest.mark.parametrize("is_patient", [False, True])
async def test_pending_sends_run_before_low_priority_actor(autojump_clock: Any, is_patient: bool) -> None:
    class Planner(Follower):
        pass

    Planner.is_patient = is_patient
    async with open_scope("s") as scope:
        ref = await scope.start("source", Source)
        planner = Planner(ref)
        mailbox = await scope.start("planner", lambda: planner)
        await trio.testing.wait_all_tasks_blocked()
        sender = Sender(planner.got)
        with step():
            assert schedule_in_step(sender, last=True)
            assert mailbox.offer(Item(1))
        assert planner.got == [1]
        assert sender.sent_after == (0 if is_patient else 1)
