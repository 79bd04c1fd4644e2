"""A member's ticks: all that have gone by before anything else counts, none for a stall, and no waking without a reason."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing
from attrs import define

from swarm.actors.raft.ticks import RaftTime

TICK_S = 0.05
AT_ONCE = 6


@define
class Core:
    """As much of `Raft` as time concerns."""

    due_in: int = AT_ONCE
    ticks_at_once: int = AT_ONCE
    ticks: int = 0

    def tick(self) -> None:
        self.ticks += 1


@define
class Member:
    """Catches up and plans whenever it is woken, and notes when that was."""

    core: Core
    woken: list[float]
    time: RaftTime | None = None
    hears: bool = True

    def wake(self) -> bool:
        self.woken.append(trio.current_time())
        if self.hears:
            self.move()
        return self.hears

    def move(self) -> None:
        assert self.time is not None
        self.time.catch_up()
        self.time.plan()


@asynccontextmanager
async def member(due_in: int = AT_ONCE) -> AsyncIterator[Member]:
    found = Member(Core(due_in), [])
    found.time = RaftTime(found.core, TICK_S, found.wake)  # type: ignore[arg-type]
    found.time.plan()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(found.time.run)
        yield found
        nursery.cancel_scope.cancel()


async def test_it_sleeps_until_a_tick_matters_and_misses_none(autojump_clock: trio.testing.MockClock) -> None:
    async with member(due_in=4) as found:
        await trio.sleep(10.001)
        assert found.core.ticks == 200
        assert len(found.woken) == 50


async def test_what_begins_between_two_wakings_is_not_charged_with_the_time_before_it(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with member() as found:
        await trio.sleep(0.22)
        found.move()  # a message came
        assert found.core.ticks == 4
        await trio.sleep(0.05)
        found.move()
        assert found.core.ticks == 5


async def test_a_tick_that_is_due_earlier_than_planned_wakes_it_earlier(autojump_clock: trio.testing.MockClock) -> None:
    async with member() as found:
        await trio.sleep(0.06)
        found.core.due_in = 1
        found.move()
        await trio.sleep(0.05)
        assert found.woken == [pytest.approx(0.1)]


async def test_a_tick_that_is_put_off_before_it_is_due_wakes_nobody(autojump_clock: trio.testing.MockClock) -> None:
    async with member() as found:
        for _ in range(100):
            await trio.sleep(0.25)
            found.move()
        assert found.woken == []
        assert found.core.ticks == 500, "and none is missed"
        await trio.sleep(0.31)
        assert found.woken == [pytest.approx(25.3)]


async def test_a_stall_is_no_silence_of_the_others(mock_clock: trio.testing.MockClock) -> None:
    async with member() as found:
        await trio.testing.wait_all_tasks_blocked()
        mock_clock.jump(3.0)
        found.move()
        assert found.core.ticks == AT_ONCE


async def test_a_planned_sleep_is_no_stall_and_a_stall_in_it_counts_no_longer(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with member(due_in=20) as found:
        await trio.sleep(0.9)
        found.move()
        assert found.core.ticks == 18, "all that have gone by"
        autojump_clock.jump(3.0)
        found.move()
        assert found.core.ticks == 18 + 20


async def test_what_a_member_waits_for_itself_is_not_put_off_by_what_it_hears(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with member(due_in=20) as found:
        assert found.time is not None
        for _ in range(8):
            found.time.catch_up()
            found.time.plan(check_in_s=0.5)
            await trio.sleep(0.2)
        assert found.woken == [pytest.approx(0.5), pytest.approx(1.1)]
        found.move()  # nothing is waited for any more
        await trio.sleep(0.9)
        assert len(found.woken) == 2


async def test_a_member_that_cannot_hear_it_is_woken_again(autojump_clock: trio.testing.MockClock) -> None:
    async with member() as found:
        found.hears = False
        await trio.sleep(0.5)
        found.hears = True
        await trio.sleep(0.3)
        assert found.woken[:3] == [pytest.approx(0.3), pytest.approx(0.35), pytest.approx(0.4)]
        assert found.core.ticks > 0
