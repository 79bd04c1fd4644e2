"""Tests that trio's internals behave as the simulator assumes: the same seed always gives the same order."""

from __future__ import annotations

import asyncio
import signal
from functools import partial

import pytest
import trio
import trio.testing
from trio._core import _run

from swarm.testing.faults import draw_faults, heal
from swarm.testing.sim import deterministic
from swarm.testing.sim.deterministic import CURRENT_PROCESS, call_process_at, continue_process, run_seeded, stop_process
from swarm.testing.sim.virtual_time import call_at
from swarm.testing.world import World, run_world


async def run_race() -> tuple[list[int], float]:
    order: list[int] = []

    async def runner(number: int) -> None:
        for _ in range(5):
            await trio.lowlevel.checkpoint()
        await trio.sleep(3600)
        order.append(number)

    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        for number in range(20):
            nursery.start_soon(runner, number)
    return order, trio.current_time() - began


def test_task_order_is_determined_by_the_seed() -> None:
    first, took = run_seeded("a", run_race)
    assert (first, took) == run_seeded("a", run_race)
    others = {tuple(run_seeded(seed, run_race)[0]) for seed in "bcdefgh"}
    assert len(others | {tuple(first)}) > 4, "the order does not depend on the seed: trio's private hook has changed"
    assert took == 3600, "virtual time"


async def record_abort_order(*, by_deadline: bool) -> list[int]:
    """Return the order in which the abort functions of parked tasks are called, either by a single cancel or by
    identical deadlines.
    """
    order: list[int] = []

    async def parked(number: int) -> None:
        def abort(_: object) -> trio.lowlevel.Abort:
            order.append(number)
            return trio.lowlevel.Abort.SUCCEEDED

        with trio.CancelScope(deadline=9.0 if by_deadline else float("inf")):
            await trio.lowlevel.wait_task_rescheduled(abort)

    async with trio.open_nursery() as nursery:
        for number in range(100):
            nursery.start_soon(parked, number)
        await trio.sleep(1)
        if not by_deadline:
            nursery.cancel_scope.cancel()
    return order


@pytest.mark.parametrize("by_deadline", [False, True])
def test_tasks_canceled_together_are_aborted_in_a_stable_order(by_deadline: bool) -> None:
    """Seed 20250 produced two different hashes: trio cancels tasks in set order, and an abort function woke a
    connection's writer.
    """
    keep: list[object] = []  # allocate other objects between runs, so that addresses differ
    orders = []
    for number in range(5):
        orders.append(run_seeded("a", partial(record_abort_order, by_deadline=by_deadline)))
        keep.append([object() for _ in range(number * 997)])
    assert len(orders[0]) == 100
    assert all(order == orders[0] for order in orders)


def test_alarms_and_deadlines_fire_in_order() -> None:
    async def story() -> list[tuple[str, float]]:
        seen: list[tuple[str, float]] = []

        def note(what: str) -> None:
            seen.append((what, trio.current_time()))

        call_at(3.0, partial(note, "third"))
        call_at(1.0, partial(note, "first"))
        call_at(1.0, partial(note, "second"))
        await trio.sleep(2.0)
        note("slept")
        call_at(0.5, partial(note, "late"))  # fires as soon as nothing else can run
        await trio.testing.wait_all_tasks_blocked()
        note("idle")
        await trio.sleep(2.0)
        return seen

    assert run_seeded("a", story) == [
        ("first", 1.0), ("second", 1.0), ("slept", 2.0), ("idle", 2.0), ("late", 2.0), ("third", 3.0),
    ]  # fmt: skip


def test_stopped_process_does_not_run_and_finds_its_deadlines_expired() -> None:
    async def story() -> list[str]:
        seen: list[str] = []

        async def process() -> None:
            CURRENT_PROCESS.set("p")
            while True:
                with trio.move_on_after(1.0) as scope:
                    await trio.sleep_forever()
                assert scope.cancelled_caught
                seen.append(f"tick {trio.current_time() - began:g}")

        async def other() -> None:
            await trio.sleep(3.0)
            seen.append("other")

        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(process)
            nursery.start_soon(other)
            await trio.sleep(1.5)
            stop_process("p")
            await trio.sleep(10.0)
            continue_process("p")
            continue_process("nobody")
            await trio.sleep(0.1)
            nursery.cancel_scope.cancel()
        return seen

    assert run_seeded("a", story) == ["tick 1", "other", "tick 11.5"]


def test_callbacks_of_stopped_process_run_when_it_continues() -> None:
    async def story() -> list[str]:
        seen: list[str] = []

        async def process() -> None:
            CURRENT_PROCESS.set("p")
            for after_s in (1.0, 3.0, 2.0):
                what = f"{after_s:g} s for {CURRENT_PROCESS.get()}"
                call_process_at(
                    after_s, lambda what=what: seen.append(f"{what}, {CURRENT_PROCESS.get()}: {trio.current_time():g}")
                )

        async with trio.open_nursery() as nursery:
            nursery.start_soon(process)
            await trio.sleep(1.5)
            stop_process("p")
            await trio.sleep(8.5)
            assert len(seen) == 1
            continue_process("p")
            await trio.sleep(0.1)
        return seen

    assert run_seeded("a", story) == ["1 s for p, p: 1", "2 s for p, p: 10", "3 s for p, p: 10"]


async def run_cluster_with_faults(world: World) -> None:
    await world.boot(managers=3, workers=1)
    with trio.move_on_after(20):
        await draw_faults(world)
    await heal(world)


def test_scenario_is_identical_under_the_stock_trio_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    ours = run_world("a", run_cluster_with_faults)
    monkeypatch.setattr(deterministic, "run_virtual_time_loop", _run.unrolled_run)
    monkeypatch.setattr(_run, "_ALLOW_DETERMINISTIC_SCHEDULING", True)
    theirs = run_world("a", run_cluster_with_faults)
    assert (ours.violations, ours.turns, ours.hash) == ([], theirs.turns, theirs.hash)


def test_ctrl_c_interrupts_a_scenario() -> None:
    async def story() -> None:
        signal.raise_signal(signal.SIGINT)
        while True:
            await trio.sleep(1)

    # SIGINT is ignored if a shell started the tests in the background.
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            run_seeded("a", story)
    finally:
        signal.signal(signal.SIGINT, before)


def test_awaiting_a_foreign_awaitable_raises_type_error() -> None:
    with pytest.raises(TypeError, match="only trio awaitables"):
        run_seeded("a", asyncio.sleep, 0)


def test_timeout_wins_over_a_sleep_of_equal_length() -> None:
    async def story() -> bool:
        with trio.move_on_after(1) as scope:
            await trio.sleep(1)
        return scope.cancelled_caught

    assert trio.run(story, clock=trio.testing.MockClock(autojump_threshold=0))
    assert run_seeded("a", story)


def test_rescheduling_a_task_twice_fails_in_the_caller() -> None:
    async def story() -> None:
        async def sleeper() -> None:
            tasks.append(trio.lowlevel.current_task())
            await trio.lowlevel.wait_task_rescheduled(lambda _: trio.lowlevel.Abort.FAILED)

        tasks: list[trio.lowlevel.Task] = []
        async with trio.open_nursery() as nursery:
            nursery.start_soon(sleeper)
            await trio.testing.wait_all_tasks_blocked()
            trio.lowlevel.reschedule(tasks[0])
            with pytest.raises(AssertionError, match="woken twice"):
                trio.lowlevel.reschedule(tasks[0])

    run_seeded("a", story)


def test_trio_is_restored_after_a_seeded_run() -> None:
    def used() -> list[object]:
        return [_run.unrolled_run, _run.Runner.reschedule, _run._r.getstate(), trio.sleep, trio.current_time]

    before = used()
    run_seeded("a", run_race)
    assert used() == before
