"""The agent reports the states of its tasks, after recording them, and serves their logs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest
import trio

from swarm.actors.agent.reporter import INTERMEDIATE_STATE_DELAY_S
from swarm.executors.base import LogOptions
from swarm.model.ids import TaskId
from swarm.model.objects import TaskStatus
from swarm.runtime import ErrorCode, SwarmError
from swarm.testing.doubles.task_store import MemoryTaskStore
from swarm.testing.executor import SimulatedMachine, TaskScript, scripts_by_service
from swarm.wire.messages.dispatcher import ReportStatus
from swarm.wire.messages.node import ReadLogs
from tests.actors.agent.world import Bench, S, task


async def test_only_the_newest_status_is_resent_until_accepted(autojump_clock: Any) -> None:
    bench = Bench(SimulatedMachine(scripts_by_service({"web": TaskScript(prepare_s=0.1, start_s=0.1, runs_s=1)})))
    bench.dispatcher.refuse_report = lambda request: SwarmError(ErrorCode.UNAVAILABLE, "leadership lost")
    bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
    async with bench.agent():
        await trio.sleep(10)
        assert bench.dispatcher.reports == []
        assert bench.store.tasks[TaskId("a")].status is not None
        bench.dispatcher.refuse_report = lambda request: None
        await trio.sleep(10)
        assert bench.dispatcher.states("a") == [S.COMPLETE]


async def test_crashed_reporter_resumes_in_the_same_session(
    autojump_clock: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    bench = Bench(SimulatedMachine(scripts_by_service({"web": TaskScript(prepare_s=0.2, start_s=0.1, runs_s=20)})))
    bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
    record, bugs = MemoryTaskStore.record, [RuntimeError("a bug")]

    async def recording(store: MemoryTaskStore, statuses: Mapping[TaskId, TaskStatus]) -> None:
        if bugs:
            raise bugs.pop()
        await record(store, statuses)

    monkeypatch.setattr(MemoryTaskStore, "record", recording)
    async with bench.agent():
        await trio.sleep(10)
        assert bench.dispatcher.states("a") == [S.RUNNING]
        await trio.sleep(20)
    assert bench.dispatcher.states("a") == [S.RUNNING, S.COMPLETE]
    assert not bugs


async def test_status_changes_are_batched(autojump_clock: Any) -> None:
    bench = Bench(SimulatedMachine(scripts_by_service({"web": TaskScript(prepare_s=1, runs_s=5)})))
    bench.dispatcher.first = (bench.assignments(*(task(f"t{n:03}") for n in range(200)), full=True),)
    async with bench.agent():
        await trio.sleep(20)
        assert {status.state for status in bench.dispatcher.statuses.values()} == {S.COMPLETE}
        assert len(bench.dispatcher.statuses) == 200
        assert len(bench.dispatcher.batches) < 30


async def test_fast_starting_task_is_reported_once_and_immediately(autojump_clock: Any) -> None:
    bench = Bench(SimulatedMachine(scripts_by_service({"web": TaskScript(prepare_s=0.2, start_s=0.1, runs_s=5)})))
    bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
    async with bench.agent():
        await trio.sleep(0.31)
        stored = bench.store.tasks[TaskId("a")].status
        assert stored is not None and stored.state is S.RUNNING
        await trio.sleep(10)
    assert bench.dispatcher.reports == [(pytest.approx(0.3), "a", S.RUNNING), (pytest.approx(5.3), "a", S.COMPLETE)]


async def test_slow_preparation_is_reported_after_a_delay_or_with_the_next_batch(autojump_clock: Any) -> None:
    scripts = {"slow": TaskScript(prepare_s=60), "bad": TaskScript(prepare_s=10, prepare_error="no such program")}
    bench = Bench(SimulatedMachine(scripts_by_service(scripts)))
    bench.dispatcher.first = (bench.assignments(task("a", service="slow"), task("b", service="bad"), full=True),)
    async with bench.agent():
        await trio.sleep(9.9)
        assert bench.dispatcher.reports == [
            (pytest.approx(INTERMEDIATE_STATE_DELAY_S), id, S.PREPARING) for id in ("a", "b")
        ]
        await bench.send(task("c", service="slow"))
        await trio.sleep(0.2)
        assert bench.dispatcher.reports[2:] == [
            (pytest.approx(10), "c", S.PREPARING),
            (pytest.approx(10), "b", S.REJECTED),
        ]
        await trio.sleep(2)
        assert len(bench.dispatcher.reports) == 4


async def test_rejected_report_for_one_task_does_not_block_the_others(autojump_clock: Any) -> None:
    bench = Bench()
    bench.dispatcher.refuse_report = lambda request: (
        SwarmError(ErrorCode.DENIED, "not yours") if any(one.task_id == "b" for one in request.reports) else None
    )
    bench.dispatcher.first = (bench.assignments(task("a"), task("b"), task("c"), full=True),)
    async with bench.agent():
        await trio.sleep(5)
        assert set(bench.dispatcher.statuses) == {"a", "c"}
        assert {status.state for status in bench.dispatcher.statuses.values()} == {S.RUNNING}


async def test_status_is_recorded_before_it_is_reported_and_on_shutdown(autojump_clock: Any) -> None:
    bench = Bench(SimulatedMachine(scripts_by_service({"web": TaskScript(prepare_s=2)})))
    bench.store.write_s = 0.5
    seen: list[bool] = []

    def recorded(request: ReportStatus) -> None:
        for report in request.reports:
            stored = bench.store.tasks[report.task_id].status
            assert stored is not None
            seen.append(stored.state >= report.status.state)

    bench.dispatcher.refuse_report = recorded
    bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
    async with bench.agent():
        await trio.sleep(2.51)  # prepared a moment ago, not recorded yet
        stored = bench.store.tasks[TaskId("a")].status
        assert stored is not None and stored.state < S.READY
    stored = bench.store.tasks[TaskId("a")].status
    assert stored is not None and stored.state is S.RUNNING
    assert seen and all(seen)


async def test_logs_of_several_tasks_are_merged_and_the_stream_ends(autojump_clock: Any) -> None:
    bench = Bench(SimulatedMachine(scripts_by_service({"web": TaskScript(out=("one", "two"), runs_s=10)})))
    bench.dispatcher.first = (bench.assignments(task("a"), task("b"), full=True),)
    async with bench.agent() as agent:
        await trio.sleep(1)
        ids = (TaskId("a"), TaskId("b"), TaskId("unknown"))
        async with agent.stream(ReadLogs(ids, LogOptions())) as inlet:
            lines = [(line.task_id, line.data) async for line in inlet]
        assert sorted(lines) == [("a", b"one"), ("a", b"two"), ("b", b"one"), ("b", b"two")]
        async with agent.stream(ReadLogs(ids, LogOptions(follow=True)), window=1) as inlet:
            async for _ in inlet:
                pass
        assert trio.current_time() == pytest.approx(10)
        async with agent.stream(ReadLogs(ids, LogOptions(follow=True)), window=1) as inlet:
            await inlet.receive()
