"""A task's secrets and configs exist on its node before it is prepared, stay while it runs, and are removed when it exits."""

from __future__ import annotations

from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.executors.base import Workload
from swarm.model.ids import TaskId
from swarm.model.objects import Task, TaskStatus
from swarm.model.states import TaskState
from swarm.runtime import ErrorCode, SwarmError
from swarm.testing.executor import (
    SimulatedController,
    SimulatedExecutor,
    SimulatedMachine,
    TaskScript,
    scripts_by_service,
)
from swarm.wire.messages.dispatcher import FileContent
from tests.actors.agent.world import STOPPING, Bench, FakeDispatcher, S, task

A = TaskId("a")
FOUND = {"secrets/db-password": b"secret db-password 3", "configs/site.conf": b"config site 1"}


def make_database_task(name: str = "a", desired: TaskState = S.RUNNING) -> Task:
    return task(name, desired, "database")


def make_database_bench(script: TaskScript | None = None, desired: TaskState = S.RUNNING) -> Bench:
    bench = Bench(SimulatedMachine(scripts_by_service({"database": script or TaskScript()})))
    bench.dispatcher.first = (bench.assignments(make_database_task(desired=desired), full=True),)
    return bench


async def test_files_exist_at_prepare_and_stay_while_the_task_runs(autojump_clock: Any) -> None:
    bench = make_database_bench()
    async with bench.agent():
        await trio.sleep(60)
        assert bench.dispatcher.states("a")[-1] is S.RUNNING
        assert bench.machine.tasks[A].files == FOUND
        assert list(bench.machine.files.content.values()) == [FOUND]
        assert len(bench.dispatcher.files_asked) == 2, "it is asked for each file once, also when the task is started"


async def test_a_template_is_expanded_for_the_task(autojump_clock: Any) -> None:
    bench = make_database_bench()
    bench.dispatcher.templates["site"] = FileContent(b'{{.Task.Slot}} {{secret "db-password"}}', "golang")
    async with bench.agent():
        await trio.sleep(5)
        assert bench.machine.tasks[A].files == FOUND | {"configs/site.conf": b"1 secret db-password 3"}


async def test_invalid_template_rejects_the_task_with_the_reason(autojump_clock: Any) -> None:
    bench = make_database_bench()
    bench.dispatcher.templates["site"] = FileContent(b"{{.Taks.Slot}}", "golang")
    async with bench.agent():
        await trio.sleep(5)
        status = bench.dispatcher.statuses[A]
        assert status.state is S.REJECTED and status.error.startswith("config site: {{.Taks.Slot}}: ")


async def test_task_without_files_requests_none(autojump_clock: Any) -> None:
    bench = Bench()
    bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
    bench.machine.files.refusing = "it must not be touched"
    async with bench.agent():
        await trio.sleep(5)
        await bench.send(removed=("a",))
        await trio.sleep(5)
        assert (bench.dispatcher.files_asked, bench.machine.tasks) == ([], {})


@pytest.mark.parametrize(
    "script",
    [
        TaskScript(runs_s=5),
        TaskScript(runs_s=5, exit_code=1),
        TaskScript(prepare_error="no"),
        TaskScript(start_error="no"),
    ],
)
async def test_files_are_removed_when_the_workload_exits(script: TaskScript, autojump_clock: Any) -> None:
    bench = make_database_bench(script)
    async with bench.agent():
        await trio.sleep(10)
        assert bench.dispatcher.statuses[A].state.is_terminal
        assert bench.machine.tasks[A].files == FOUND
        assert not bench.machine.files.content


@pytest.mark.parametrize("desired", STOPPING)
async def test_stopping_task_keeps_its_files_until_it_exits(desired: TaskState, autojump_clock: Any) -> None:
    bench = make_database_bench(TaskScript(stop_s=5))
    async with bench.agent():
        await trio.sleep(5)
        await bench.send(make_database_task(desired=desired))
        await trio.sleep(4)
        assert bench.machine.files.content
        await trio.sleep(2)
        assert bench.dispatcher.states("a")[-1] is S.SHUTDOWN
        assert not bench.machine.files.content


async def test_a_removed_task_leaves_no_files(autojump_clock: Any) -> None:
    bench = make_database_bench(TaskScript(stop_s=5))
    async with bench.agent():
        await trio.sleep(5)
        await bench.send(removed=("a",))
        await trio.sleep(4)
        assert bench.machine.files.content
        await trio.sleep(2)
        assert not bench.machine.files.content and not bench.store.tasks


class BuggyController(SimulatedController):
    async def start(self) -> Any:
        raise RuntimeError("a bug in an executor")


class BuggyExecutor(SimulatedExecutor):
    def controller(self, workload: Workload) -> SimulatedController:
        return BuggyController(self._machine, workload)


async def test_task_that_fails_on_an_executor_bug_leaves_no_files(autojump_clock: Any) -> None:
    bench = evolve(make_database_bench(), executor_class=BuggyExecutor)
    async with bench.agent():
        await trio.sleep(10)
        assert "with an internal error" in bench.dispatcher.statuses[A].error
        assert bench.machine.tasks[A].files == FOUND
        assert not bench.machine.files.content


# --- unavailable files ---------------------------------------------------------------------------------------------
@pytest.mark.parametrize("code", [ErrorCode.UNAVAILABLE, ErrorCode.NOT_FOUND, ErrorCode.NOT_LEADER, ErrorCode.TIMEOUT])
async def test_task_waits_for_unavailable_files_and_reports_why(code: ErrorCode, autojump_clock: Any) -> None:
    """NOT_FOUND means that the dispatcher does not know the session, so a new session will follow."""
    bench = make_database_bench()
    bench.dispatcher.refuse_file = SwarmError(code, "not now")
    async with bench.agent():
        await trio.sleep(5)
        status = bench.dispatcher.statuses[A]
        expected = "waiting for a manager to send secret db-password: not now"
        assert (status.state, status.error) == (S.PREPARING, expected)
        assert bench.did("a") == []
        bench.dispatcher.refuse_file = None
        await trio.sleep(10)
        assert (bench.dispatcher.statuses[A].state, bench.dispatcher.statuses[A].error) == (S.RUNNING, "")
        assert bench.machine.tasks[A].files == FOUND


@pytest.mark.parametrize("code", [ErrorCode.DENIED, ErrorCode.PRECONDITION])
async def test_permanently_unavailable_file_rejects_the_task(code: ErrorCode, autojump_clock: Any) -> None:
    bench = make_database_bench()
    bench.dispatcher.refuse_file = SwarmError(code, "version 3 of secret db-password was removed")
    async with bench.agent():
        await trio.sleep(5)
        status = bench.dispatcher.statuses[A]
        assert (status.state, status.error) == (S.REJECTED, "version 3 of secret db-password was removed")
        assert len(bench.dispatcher.files_asked) == 1


async def test_node_that_cannot_store_files_rejects_the_task(autojump_clock: Any) -> None:
    bench = make_database_bench()
    bench.machine.files.refusing = "/run/swarm cannot be used: No space left on device"
    async with bench.agent():
        await trio.sleep(5)
        status = bench.dispatcher.statuses[A]
        assert (status.state, status.error) == (S.REJECTED, bench.machine.files.refusing)


# --- restarts ------------------------------------------------------------------------------------------------------
async def test_running_task_keeps_its_files_across_an_agent_restart(autojump_clock: Any) -> None:
    bench = make_database_bench()
    async with bench.agent():
        await trio.sleep(5)
    bench.dispatcher = FakeDispatcher()
    bench.dispatcher.first = (bench.assignments(make_database_task(), full=True),)
    async with bench.agent():
        await trio.sleep(5)
        assert list(bench.machine.files.content.values()) == [FOUND]
        assert bench.dispatcher.files_asked == []


async def test_files_lost_in_a_power_failure_are_refetched_once_a_session_opens(
    autojump_clock: Any,
) -> None:
    """The task was prepared, its node then lost power, and now the task must start."""
    bench = make_database_bench(desired=S.READY)
    async with bench.agent():
        await trio.sleep(5)
        assert bench.dispatcher.states("a")[-1] is S.READY
    bench.machine.power_off()
    stored = bench.store.tasks[A]
    bench.store.tasks[A] = evolve(stored, task=evolve(stored.task, desired=S.RUNNING))
    bench.dispatcher = FakeDispatcher()
    bench.dispatcher.first = (bench.assignments(make_database_task(), full=True),)
    bench.dispatcher.refuse_open = SwarmError(ErrorCode.UNAVAILABLE, "no leader")
    async with bench.agent():
        await trio.sleep(5)
        status = bench.store.tasks[A].status
        assert status is not None
        assert (status.state, status.error) == (S.STARTING, "waiting for a manager to send secret db-password")
        bench.dispatcher.refuse_open = None
        await trio.sleep(20)
        assert bench.dispatcher.states("a")[-1] is S.RUNNING
        assert bench.machine.tasks[A].files == FOUND


async def test_orphaned_files_are_removed_after_the_first_full_assignment(autojump_clock: Any) -> None:
    bench = make_database_bench()
    memory = bench.machine.files
    await memory.place(memory.directory(TaskId("stray")), {"secrets/old": b"old"})
    # The task's exit was recorded, and then the daemon was killed.
    over = evolve(make_database_task("over"), status=TaskStatus(S.FAILED))
    await memory.place(memory.directory(over.id), {"secrets/old": b"old"})
    bench.dispatcher.first = ()
    async with bench.agent():
        await trio.sleep(5)
        assert len(memory.content) == 2, "nobody has said what is owned"
        await bench.send(make_database_task(), over, full=True)
        await trio.sleep(5)
        assert set(memory.content) == {memory.directory(A)}
