"""Tests that `Reconciler` drives host state to the actor's desired state, one operation at a time, despite failures."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from random import Random
from typing import Any

import pytest
import trio
from attrs import frozen

from swarm.runtime import Actor, ActorFailed, Message, Restart, Turn, handles, open_scope
from swarm.runtime.reconciler import Operation, Reconciler, ReconcileRetryPolicy

GATHER_S = 1.0
FIRST_S, MOST_S = 4.0, 16.0


class Refused(Exception):
    pass


class Machine:
    """A fake host whose state is one number. Changing the number takes `takes_s` seconds."""

    def __init__(self, takes_s: float = 0.0) -> None:
        self.number = 0
        self.takes_s = takes_s
        self.refusing: list[Exception] = []
        """The exceptions that the next operations raise, one per operation."""
        self.began: list[tuple[float, int]] = []
        self.is_busy = False

    async def set(self, number: int) -> str:
        assert not self.is_busy, "one operation at a time"
        self.began.append((trio.current_time(), number))
        self.is_busy = True
        await trio.sleep(self.takes_s)
        self.is_busy = False
        if self.refusing:
            raise self.refusing.pop(0)
        self.number = number
        return f"it has {number}"


class Keeper(Actor):
    """An actor that reconciles the fake host's number with a desired number."""

    def __init__(self, machine: Machine, *, is_patient: bool = False) -> None:
        self.machine = machine
        self.wanted = 0
        self.again_s: list[float] = []
        self.outcomes: list[str | Refused] = []
        self.reports: list[str] = []
        retry = ReconcileRetryPolicy(Refused, FIRST_S, MOST_S, lambda low, high: high, is_patient)
        self.reconciler = Reconciler(self, self.apply, self.ended, self.reports.append, retry, GATHER_S)

    def apply(self) -> Operation[str] | None:
        return None if self.machine.number == self.wanted else partial(self.machine.set, self.wanted)

    def ended(self, outcome: str | Refused) -> None:
        self.outcomes.append(outcome)
        if self.again_s:
            self.reconciler.requeue_after(self.again_s.pop())

    def want(self, number: int) -> None:
        self.wanted = number
        self.reconciler.trigger()


@asynccontextmanager
async def run_keeper(keeper: Keeper) -> AsyncIterator[Keeper]:
    async with open_scope("test") as scope:
        await scope.start("keeper", lambda: keeper, restart=Restart.NEVER)
        yield keeper


async def test_first_change_is_applied_at_once_and_later_changes_are_batched(autojump_clock: Any) -> None:
    async with run_keeper(Keeper(Machine(takes_s=3))) as keeper:
        for number in (1, 2, 3):
            await keeper.call_in_turn(keeper.want, number)
        await keeper.reconciler.wait_until_applied()
        assert keeper.machine.began == [(0, 1), (3 + GATHER_S, 3)]
        assert (trio.current_time(), keeper.outcomes) == (7, ["it has 1", "it has 3"])
        await trio.sleep(10)
        await keeper.call_in_turn(keeper.want, 4)
        await keeper.reconciler.wait_until_applied()
        assert keeper.machine.began[-1] == (17, 4)


async def test_no_operation_runs_when_state_is_already_as_desired(autojump_clock: Any) -> None:
    async with run_keeper(Keeper(Machine())) as keeper:
        await keeper.call_in_turn(keeper.want, 0)
        await keeper.reconciler.wait_until_applied()
        await trio.sleep(100)
        assert not keeper.machine.began


async def test_failures_back_off_and_each_problem_is_reported_once(autojump_clock: Any) -> None:
    async with run_keeper(Keeper(Machine())) as keeper:
        keeper.machine.refusing = [*map(Refused, ("busy", "busy", "full", "full")), Refused()]
        await keeper.call_in_turn(keeper.want, 1)
        await keeper.reconciler.wait_until_attempted()
        assert (trio.current_time(), keeper.reconciler.problem, keeper.reconciler.failures) == (0, "busy", 1)
        await keeper.reconciler.wait_until_applied()
        assert [at for at, _ in keeper.machine.began] == [0, 4, 12, 28, 44, 60]
        assert keeper.reports == ["busy", "full", "Refused"]
        assert (keeper.reconciler.problem, keeper.reconciler.failures) == ("", 0)
        keeper.machine.refusing = [Refused("busy")]
        await keeper.call_in_turn(keeper.want, 2)
        await keeper.reconciler.wait_until_applied()
        assert keeper.machine.began[-2:] == [(60 + GATHER_S, 2), (60 + GATHER_S + FIRST_S, 2)], "the pauses begin anew"
        assert keeper.reports[3:] == ["busy"], "it was gone, so it is a new problem"


@pytest.mark.parametrize(("is_patient", "at"), [(False, 2), (True, FIRST_S)])
async def test_change_interrupts_retry_delay_unless_configured_to_wait(
    is_patient: bool, at: float, autojump_clock: Any
) -> None:
    async with run_keeper(Keeper(Machine(), is_patient=is_patient)) as keeper:
        keeper.machine.refusing = [Refused("busy")]
        await keeper.call_in_turn(keeper.want, 1)
        await trio.sleep(2)
        await keeper.call_in_turn(keeper.want, 2)
        await keeper.reconciler.wait_until_applied()
        assert keeper.machine.began == [(0, 1), (at, 2)]
        await trio.sleep(100)
        assert len(keeper.machine.began) == 2, "the pause that was ended leads to nothing more"


async def test_externally_reverted_state_is_reapplied(autojump_clock: Any) -> None:
    async with run_keeper(Keeper(Machine())) as keeper:
        keeper.again_s = [30, 5]
        await keeper.call_in_turn(keeper.want, 1)
        await keeper.reconciler.wait_until_applied()
        keeper.machine.number = 0
        await trio.sleep(6)
        assert (keeper.machine.number, keeper.machine.began) == (1, [(0, 1), (5, 1)])
        await trio.sleep(100)
        assert len(keeper.machine.began) == 2, "it was still right after 35 s"


async def test_a_bug_in_an_operation_crashes_the_actor(autojump_clock: Any) -> None:
    keeper = Keeper(Machine())
    keeper.machine.refusing = [KeyError("oops")]
    with pytest.raises(ActorFailed, match="oops"):
        async with run_keeper(keeper):
            await keeper.call_in_turn(keeper.want, 1)
            await trio.sleep(1)


@pytest.mark.parametrize("seed", range(20))
async def test_state_converges_to_last_desired_value(seed: int, autojump_clock: Any) -> None:
    random = Random(seed)
    async with run_keeper(Keeper(Machine(), is_patient=random.random() < 0.5)) as keeper:
        for _ in range(200):
            keeper.machine.takes_s = random.choice((0.0, 0.5, 5.0))
            if random.random() < 0.3:
                keeper.machine.refusing.append(Refused("busy"))
            await keeper.call_in_turn(keeper.want, random.randrange(5))
            await trio.sleep(random.choice((0.0, 0.1, 1.0, 10.0)))
        keeper.machine.refusing.clear()
        await keeper.reconciler.wait_until_applied()
        assert keeper.machine.number == keeper.wanted


@frozen
class Work(Message):
    """Keep the actor busy for a second."""


@frozen
class Crash(Message):
    pass


class Caller(Actor):
    """An actor that schedules calls to itself."""

    def __init__(self, heard: list[str]) -> None:
        self.heard = heard

    @handles(Work)
    async def work(self, message: Work, turn: Turn[None]) -> None:
        await trio.sleep(1)

    @handles(Crash)
    def crash(self, message: Crash, turn: Turn[None]) -> None:
        raise KeyError


async def test_cancelled_timer_does_not_run_even_if_already_due(autojump_clock: Any) -> None:
    actor = Caller([])
    async with open_scope("test") as scope:
        ref = await scope.start("caller", lambda: actor)
        first, second = (
            actor.call_later(0.5, actor.heard.append, "first"),
            actor.call_later(0.5, actor.heard.append, "second"),
        )
        await ref.tell(Work())
        await trio.sleep(0.7)
        assert not actor.heard, "both wait for the end of the turn"
        first.cancel()
        await trio.sleep(1)
        assert actor.heard == ["second"] and not second.cancel_called


async def test_call_for_crashed_incarnation_does_not_reach_the_next(autojump_clock: Any) -> None:
    heard: list[str] = []
    lives: list[Caller] = []

    def make() -> Caller:
        lives.append(Caller(heard))
        return lives[-1]

    async with open_scope("test") as scope:
        ref = await scope.start("caller", make)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ref.tell, Work())
            await trio.sleep(0.5)
            await ref.tell(Crash())
            nursery.start_soon(lives[0].call_in_turn, heard.append, "first")
        await trio.sleep(5)
        assert len(lives) == 2 and not heard
        await lives[1].call_in_turn(heard.append, "second")
        assert heard == ["second"]
