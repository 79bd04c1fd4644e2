"""A member's Raft ticks: elapsed ticks are applied before anything else, a stall adds only a limited number, and the
member is never woken needlessly.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing
from attrs import define

from swarm.actors.raft.ticks import RaftTicker

TICK_S = 0.05
AT_ONCE = 6


@define
class Core:
    """A stand-in for the timing-related part of `Raft`."""

    ticks_until_due: int = AT_ONCE
    tick_batch_max: int = AT_ONCE
    ticks: int = 0

    def tick(self) -> None:
        self.ticks += 1


@define
class Member:
    """A fake member that catches up and replans whenever it is woken, and records the wakeup times."""

    core: Core
    woken: list[float]
    time: RaftTicker | None = None
    hears: bool = True

    def wake(self) -> bool:
        self.woken.append(trio.current_time())
        if self.hears:
            self.move()
        return self.hears

    def move(self) -> None:
        assert self.time is not None
        self.time.catch_up()
        self.time.schedule_wakeup()


@asynccontextmanager
async def open_member(ticks_until_due: int = AT_ONCE) -> AsyncIterator[Member]:
    found = Member(Core(ticks_until_due), [])
    found.time = RaftTicker(found.core, TICK_S, found.wake)  # type: ignore[arg-type]
    found.time.schedule_wakeup()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(found.time.run)
        yield found
        nursery.cancel_scope.cancel()


async def test_member_sleeps_until_a_tick_matters_and_misses_none(autojump_clock: trio.testing.MockClock) -> None:
    async with open_member(ticks_until_due=4) as found:
        await trio.sleep(10.001)
        assert found.core.ticks == 200
        assert len(found.woken) == 50


async def test_elapsed_ticks_are_applied_before_a_message_between_wakeups(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with open_member() as found:
        await trio.sleep(0.22)
        found.move()  # a message arrives
        assert found.core.ticks == 4
        await trio.sleep(0.05)
        found.move()
        assert found.core.ticks == 5


async def test_earlier_deadline_wakes_the_member_earlier(autojump_clock: trio.testing.MockClock) -> None:
    async with open_member() as found:
        await trio.sleep(0.06)
        found.core.ticks_until_due = 1
        found.move()
        await trio.sleep(0.05)
        assert found.woken == [pytest.approx(0.1)]


async def test_postponed_deadline_causes_no_wakeup(autojump_clock: trio.testing.MockClock) -> None:
    async with open_member() as found:
        for _ in range(100):
            await trio.sleep(0.25)
            found.move()
        assert found.woken == []
        assert found.core.ticks == 500, "and none is missed"
        await trio.sleep(0.31)
        assert found.woken == [pytest.approx(25.3)]


async def test_process_stall_is_not_counted_as_peer_silence(mock_clock: trio.testing.MockClock) -> None:
    async with open_member() as found:
        await trio.testing.wait_all_tasks_blocked()
        mock_clock.jump(3.0)
        found.move()
        assert found.core.ticks == AT_ONCE


async def test_planned_sleep_counts_fully_and_a_stall_is_capped_at_its_length(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with open_member(ticks_until_due=20) as found:
        await trio.sleep(0.9)
        found.move()
        assert found.core.ticks == 18, "all that have gone by"
        autojump_clock.jump(3.0)
        found.move()
        assert found.core.ticks == 18 + 20


async def test_members_own_check_is_not_postponed_by_incoming_messages(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with open_member(ticks_until_due=20) as found:
        assert found.time is not None
        for _ in range(8):
            found.time.catch_up()
            found.time.schedule_wakeup(check_in_s=0.5)
            await trio.sleep(0.2)
        assert found.woken == [pytest.approx(0.5), pytest.approx(1.1)]
        found.move()  # no check is pending anymore
        await trio.sleep(0.9)
        assert len(found.woken) == 2


async def test_undelivered_wakeup_is_retried(autojump_clock: trio.testing.MockClock) -> None:
    async with open_member() as found:
        found.hears = False
        await trio.sleep(0.5)
        found.hears = True
        await trio.sleep(0.3)
        assert found.woken[:3] == [pytest.approx(0.3), pytest.approx(0.35), pytest.approx(0.4)]
        assert found.core.ticks > 0
