"""Tests the dedicated worker thread: ordering, errors, cancellation and shutdown."""

from __future__ import annotations

import gc
import threading

import outcome
import pytest
import trio

from swarm.ports.worker_thread import WorkerThread


def threads() -> int:
    return sum(thread.name == "bench" for thread in threading.enumerate())


async def wait_for_thread_exit() -> None:
    with trio.fail_after(60):
        while threads():
            await trio.to_thread.run_sync(lambda: None)


async def test_work_is_done_in_order_in_one_thread() -> None:
    worker, order, idents = WorkerThread("bench"), [], set()

    def piece(number: int) -> int:
        order.append(number)
        idents.add(threading.get_ident())
        return number

    async def ask(number: int) -> None:
        assert await worker.run(lambda: piece(number)) == number

    async with trio.open_nursery() as nursery:
        for number in range(20):
            nursery.start_soon(ask, number)
    assert sorted(order) == list(range(20)) and len(idents) == 1
    assert threading.get_ident() not in idents and worker.is_idle
    worker.stop()
    await wait_for_thread_exit()
    assert await worker.run(lambda: 1) == 1, "more work starts another thread"
    worker.stop()
    worker.stop()
    await wait_for_thread_exit()


async def test_exception_from_work_is_propagated() -> None:
    worker = WorkerThread("bench")
    with pytest.raises(ZeroDivisionError):
        await worker.run(lambda: 1 // 0)
    assert await worker.run(lambda: 2) == 2
    worker.stop()


async def test_cancellation_waits_for_running_work_and_skips_unstarted_work() -> None:
    worker, begun, go = WorkerThread("bench"), threading.Event(), threading.Event()
    done: list[str] = []

    def slow() -> None:
        begun.set()
        go.wait()
        done.append("slow")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(worker.run, slow)
        await trio.to_thread.run_sync(begun.wait)
        nursery.cancel_scope.cancel()
        assert not worker.is_idle
        go.set()
    assert done == ["slow"]
    with trio.CancelScope() as scope:
        scope.cancel()
        await worker.run(lambda: done.append("never"))
    assert done == ["slow"] and worker.is_idle
    worker.stop()


async def test_waiting_for_background_work_is_not_cancellable() -> None:
    begun, go = threading.Event(), threading.Event()
    worker, told = WorkerThread("bench"), []
    await worker.wait_idle()
    worker.submit(lambda: (begun.set(), go.wait()), told.append)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(worker.wait_idle)
        nursery.start_soon(worker.wait_idle)
        await trio.to_thread.run_sync(begun.wait)
        nursery.cancel_scope.cancel()
        assert not told
        go.set()
    assert len(told) == 1 and worker.is_idle
    worker.stop()


async def test_thread_exits_when_worker_is_garbage_collected() -> None:
    worker = WorkerThread("bench")
    await worker.run(lambda: None)
    assert threads() == 1
    del worker
    gc.collect()
    await wait_for_thread_exit()


def test_work_that_outlives_event_loop_is_harmless() -> None:
    begun, go = threading.Event(), threading.Event()
    worker = WorkerThread("bench")

    async def abandon() -> None:
        async def ask() -> None:
            await worker.run(lambda: (begun.set(), go.wait()))

        trio.lowlevel.spawn_system_task(ask)
        await trio.to_thread.run_sync(begun.wait)
        threading.Timer(0.05, go.set).start()

    trio.run(abandon)
    worker.stop()


async def test_background_work_reports_outcome_through_callback() -> None:
    worker, results, told = WorkerThread("bench"), [], trio.Event()

    def done(result: outcome.Outcome[object]) -> None:
        results.append(result)
        if len(results) == 2:
            told.set()

    worker.submit(lambda: 1, done)
    worker.submit(lambda: 1 // 0, done)
    assert not worker.is_idle and not results
    assert await worker.run(lambda: 3) == 3, "in line behind them"
    await told.wait()
    assert worker.is_idle
    assert results[0].unwrap() == 1
    with pytest.raises(ZeroDivisionError):
        results[1].unwrap()
    worker.stop()
