"""Tests that a burst of ready work is spread over several event loop passes, so that sockets are polled in between."""

from __future__ import annotations

from typing import ClassVar

import pytest
import trio
import trio.testing
from attrs import define, field, frozen

from swarm.runtime import Actor, Message, Request, Turn, handles, open_scope
from swarm.runtime.passes import (
    GATE_TASKS_PER_PASS,
    LOW_PRIORITY_BUDGET_S,
    PassGate,
    PassQueue,
    charge_low_priority_budget,
    track_event_loop_passes,
)
from swarm.runtime.step import step


@frozen
class Work(Message):
    pass


@define(eq=False)
class Passes(trio.abc.Instrument):
    """An instrument that counts event loop passes and records the pass in which each actor ran."""

    number: int = 0
    worked: dict[str, int] = field(factory=dict)
    order: list[str] = field(factory=list)
    """The names of the actors that ran, pass by pass."""

    def after_io_wait(self, timeout: float) -> None:
        self.number += 1


class Prompt(Actor):
    """An actor that records the pass in which it runs and uses up the whole time budget shared by patient actors."""

    def __init__(self, passes: Passes) -> None:
        self.passes = passes

    @handles(Work)
    def work(self, message: Work, turn: Turn[None]) -> None:
        self.passes.worked[self.name] = self.passes.number
        charge_low_priority_budget(LOW_PRIORITY_BUDGET_S)


class Patient(Prompt):
    """A `Prompt` actor that is marked as patient, as actors with long turns are."""

    is_patient = True


async def record_passes(kind: type[Prompt], *, in_a_step: bool) -> dict[str, int]:
    """Send a message to three actors at the same time, and return the pass in which each of them ran."""
    passes = Passes()
    trio.lowlevel.add_instrument(passes)
    async with open_scope("test") as scope:
        refs = [await scope.start(name, lambda: kind(passes)) for name in ("a", "b", "c")]
        await trio.testing.wait_all_tasks_blocked()
        if in_a_step:
            with step():
                assert all(ref.offer(Work()) for ref in refs)
        else:
            assert all(ref.offer(Work()) for ref in refs)
        await trio.testing.wait_all_tasks_blocked()
    assert len(passes.worked) == 3, "none of them starves"
    return passes.worked


async def test_patient_actors_woken_together_run_in_separate_passes() -> None:
    for in_a_step in (True, False):
        assert len(set((await record_passes(Patient, in_a_step=in_a_step)).values())) == 3


async def test_ordinary_actors_woken_together_run_in_same_pass(mock_clock: trio.testing.MockClock) -> None:
    # The clock is frozen, because on a real clock a preemption can use up the time budget of the step.
    for in_a_step in (True, False):
        assert len(set((await record_passes(Prompt, in_a_step=in_a_step)).values())) == 1


class Busy(Patient):
    """An actor that always has work, and uses a whole pass each time."""

    @handles(Work)
    def work(self, message: Work, turn: Turn[None]) -> None:
        if self.passes.worked.get(self.name) != self.passes.number:
            self.passes.order.append(self.name)
        super().work(message, turn)
        if len(self.passes.order) < 50:
            self.ref.offer(message)


async def test_no_actor_starves_when_all_are_busy() -> None:
    passes = Passes()
    trio.lowlevel.add_instrument(passes)
    names = ("a", "b", "c", "d", "e")
    async with open_scope("test") as scope:
        for ref in [await scope.start(name, lambda: Busy(passes)) for name in names]:
            assert ref.offer(Work())
        await trio.testing.wait_all_tasks_blocked()
    for first in range(5, 40, 5):
        assert sorted(passes.order[first : first + 5]) == list(names), "they take turns"


async def test_pass_queue_admits_one_task_per_pass_in_order() -> None:
    passes, line = Passes(), PassQueue()
    trio.lowlevel.add_instrument(passes)

    async def sign(name: str) -> None:
        await line.wait_for_turn()
        passes.worked[name] = passes.number

    async with trio.open_nursery() as nursery:
        for name in ("a", "b", "c"):
            nursery.start_soon(sign, name)
            await trio.testing.wait_all_tasks_blocked()
        for name in ("d", "e", "f"):
            nursery.start_soon(sign, name)
    assert list(passes.worked)[:3] == ["a", "b", "c"]
    assert len(set(passes.worked.values())) == 6


async def test_pass_gate_spreads_tasks_once_current_pass_is_long(monkeypatch: pytest.MonkeyPatch) -> None:
    passes, gate = Passes(), PassGate()
    trio.lowlevel.add_instrument(passes)
    track_event_loop_passes()

    async def read(name: str) -> None:
        await gate.wait_for_turn()
        passes.worked[name] = passes.number

    async def all_read() -> list[int]:
        passes.worked.clear()
        async with trio.open_nursery() as nursery:
            for number in range(3 * GATE_TASKS_PER_PASS):
                nursery.start_soon(read, str(number))
        return [list(passes.worked.values()).count(one) for one in dict.fromkeys(passes.worked.values())]

    monkeypatch.setattr("swarm.runtime.passes.PASS_GATE_OPEN_S", 60.0)
    assert await all_read() == [3 * GATE_TASKS_PER_PASS], "a short pass has room for all"
    monkeypatch.setattr("swarm.runtime.passes.PASS_GATE_OPEN_S", 0.0)
    assert await all_read() == 3 * [GATE_TASKS_PER_PASS]


@frozen
class Beat(Request[int]):
    is_urgent: ClassVar[bool] = True


class Watched(Busy):
    """A busy actor that replies with the current pass number, even while its other work waits for a pass with budget left."""

    @handles(Beat)
    def beat(self, message: Beat, turn: Turn[int]) -> int:
        return self.passes.number


async def test_urgent_requests_do_not_wait_for_the_budget() -> None:
    passes = Passes()
    trio.lowlevel.add_instrument(passes)
    async with open_scope("test") as scope:
        refs = [await scope.start(name, lambda: Watched(passes)) for name in ("a", "b", "c", "d", "e")]
        for ref in refs:
            assert ref.offer(Work())
        for _ in range(5):
            await trio.lowlevel.checkpoint()
            before = passes.number
            assert await refs[2].ask(Beat(), timeout_s=1) <= before + 2
        assert len(passes.order) < 50, "all were busy until then"
