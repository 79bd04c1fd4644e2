"""Conformance tests that every executor must pass. Subclass `ExecutorSuite`, give it a harness, and run it with pytest
and trio.

    class TestMine(ExecutorSuite):
        @pytest.fixture
        def harness(self, tmp_path): return MyHarness(tmp_path)

Most of the contract in `executors.base` is about idempotence: a call may be repeated after a cancellation, after an
agent crash, or on an executor object that never saw the first call. Nearly every test therefore does things twice, or
with two executors.

The suite does not import a test runner; `harness` is a fixture of the subclass. Tests of real executors run in real
time.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Protocol

import trio
from attrs import evolve

from swarm.classes import frozen
from swarm.executors.base import Controller, Executor, ExecutorError, LogOptions, Stream, Workload
from swarm.model.ids import Instant, TaskId
from swarm.model.specs import FileReference, GenericSpec, NodeDescription

TEST_CASE_TIMEOUT_S = 60.0
STOP_TIMEOUT_S = 25.0
"""Seconds to wait for a task to stop. This is longer than a task needs to exit, but shorter than the grace period of a
task that ignores its stop signal.
"""
LONG_STOP_GRACE_S = 40.0
SHORT_STOP_GRACE_S = 0.3
CANCEL_DELAYS_S = (0.0, 0.002, 0.02, 0.2)
"""The delays, in seconds, after which the tests cancel a call. A delay of 0 cancels the call at its first checkpoint,
and the other delays at arbitrary later points.
"""


@frozen
class WorkloadBehavior:
    """The behavior that a test needs from a workload: print some lines, run for `runs_s` seconds (or until stopped, if
    None), and exit.
    """

    out: tuple[str, ...] = ()
    err: tuple[str, ...] = ()
    runs_s: float | None = 0.0
    exit_code: int = 0
    ignores_stop: bool = False
    grace_s: float = LONG_STOP_GRACE_S
    files: tuple[FileReference, ...] = ()
    """The secrets and configs that the task gets.

    After printing `out`, the task prints the permissions and content of each file, such as `440 hunter2`.
    """

    def to_shell_script(self) -> str:
        """Return the behavior as a script for `sh -c`. The runtime must be able to run a shell and to expand the
        placeholders in the script.
        """
        lines = [f"echo '{line}'" for line in self.out] + [f"echo '{line}' >&2" for line in self.err]
        for use in self.files:
            path = f"""'{{{{index .Task.{use.kind.value.title()}s "{use.name}"}}}}'"""
            lines.append(f'echo "$(stat -L -c %a {path}) $(cat {path})"')
        trap = ["trap '' TERM" if self.ignores_stop else "trap 'exit 143' TERM"]
        body = "while :; do sleep 0.05; done" if self.runs_s is None else f"sleep {self.runs_s:g}"
        return "; ".join([*trap, *lines, body, f"exit {self.exit_code}"])


class Harness(Protocol):
    """The interface through which the suite accesses the runtime under test."""

    def executor(self) -> Executor:
        """Return a new executor object for the same node, as a restarted agent would create it."""
        ...

    def workload(self, behaviour: WorkloadBehavior) -> Workload:
        """Return a new workload with a unique task ID and the given behavior.

        If the behavior has files, the task's spec must list the same files, and `files_dir` must be a directory that
        can be created.
        """
        ...

    def broken_workload(self) -> Workload:
        """Return a workload that can never run, because its program or image does not exist."""
        ...

    async def leftovers(self, task_id: TaskId) -> list[str]:
        """Return everything that remains of this task on the host, such as files and processes. Implementations must
        inspect the host directly, without using the executor.
        """
        ...


class ExecutorSuite:
    """The conformance tests for an executor. Each test creates what it needs and cleans up afterward."""

    # --- exits -----------------------------------------------------------------------------------------------------
    async def test_exit_code_is_told(self, harness: Harness) -> None:
        for code in (0, 7):
            async with open_task(harness, WorkloadBehavior(exit_code=code)) as case:
                await prepare_and_start(case.controller)
                assert (await case.controller.wait()).code == code

    async def test_end_is_told_again_to_whoever_asks_later(self, harness: Harness) -> None:
        async with open_task(harness, WorkloadBehavior(exit_code=3)) as case:
            await prepare_and_start(case.controller)
            for _ in range(2):
                assert (await case.controller.wait()).code == 3
            assert (await case.adopt().wait()).code == 3
            assert (await case.controller.shutdown()).code == 3

    async def test_two_wait_at_once(self, harness: Harness) -> None:
        codes: list[int | None] = []
        async with open_task(harness, WorkloadBehavior(runs_s=0.3, exit_code=4)) as case:
            await prepare_and_start(case.controller)

            async def wait() -> None:
                codes.append((await case.controller.wait()).code)

            async with trio.open_nursery() as nursery:
                nursery.start_soon(wait)
                nursery.start_soon(wait)
        assert codes == [4, 4]

    async def test_what_cannot_run_is_refused_in_words(self, harness: Harness) -> None:
        workload = harness.broken_workload()
        with trio.fail_after(TEST_CASE_TIMEOUT_S):
            try:
                await prepare_and_start(harness.executor().controller(workload))
            except ExecutorError as error:
                assert len(str(error)) > 10
            else:
                raise AssertionError("the executor started a task that cannot run; expected ExecutorError")
            finally:
                await harness.executor().discard(workload.task_id)

    async def test_foreign_runtime_is_refused(self, harness: Harness) -> None:
        workload = harness.workload(WorkloadBehavior())
        task = evolve(workload.spec.task, runtime=GenericSpec(kind="no-such-runtime"))
        foreign = evolve(workload, spec=evolve(workload.spec, task=task))
        try:
            harness.executor().controller(foreign)
        except ExecutorError:
            return
        raise AssertionError("the executor accepted a task with a different runtime; expected ExecutorError")

    # --- repeated calls --------------------------------------------------------------------------------------------
    async def test_prepare_and_start_twice_are_once(self, harness: Harness) -> None:
        async with open_task(harness, WorkloadBehavior(runs_s=None)) as case:
            await case.controller.prepare()
            await case.controller.prepare()
            assert case.workload.task_id in await case.executor.known_tasks()
            first = await case.controller.start()
            assert await case.controller.start() == first
            await case.controller.prepare()
            assert await case.controller.start() == first

    async def test_stop_of_what_never_ran(self, harness: Harness) -> None:
        async with open_task(harness, WorkloadBehavior(runs_s=None)) as case:
            await case.controller.shutdown()
            await case.controller.terminate()
            await case.controller.prepare()
            await case.controller.terminate()
            await case.controller.shutdown()

    async def test_remove_in_every_state_and_twice(self, harness: Harness) -> None:
        async def do_nothing(_: Controller) -> None: ...
        async def prepare_only(controller: Controller) -> None:
            await controller.prepare()

        async def start_and_stop(controller: Controller) -> None:
            await prepare_and_start(controller)
            await wait_for_line(controller, b"x")
            await controller.shutdown()

        for reach in (do_nothing, prepare_only, prepare_and_start, start_and_stop):
            async with open_task(harness, WorkloadBehavior(out=("x",), runs_s=None)) as case:
                await reach(case.controller)
                await case.controller.remove()
                assert await harness.leftovers(case.workload.task_id) == []
                assert case.workload.task_id not in await case.executor.known_tasks()
                await case.controller.remove()

    async def test_discard_needs_only_the_id(self, harness: Harness) -> None:
        async with open_task(harness, WorkloadBehavior(runs_s=None)) as case:
            await prepare_and_start(case.controller)
            fresh = case.restarted()
            assert case.workload.task_id in await fresh.known_tasks()
            await fresh.discard(case.workload.task_id)
            assert await harness.leftovers(case.workload.task_id) == []
            await fresh.discard(case.workload.task_id)

    # --- stopping --------------------------------------------------------------------------------------------------
    async def test_shutdown_gives_time_to_end(self, harness: Harness) -> None:
        async with open_task(harness, WorkloadBehavior(out=("up",), runs_s=None)) as case:
            await prepare_and_start(case.controller)
            await wait_for_line(case.controller, b"up")
            with trio.fail_after(STOP_TIMEOUT_S):
                assert (await case.controller.shutdown()).code == 143
                assert (await case.controller.shutdown()).code == 143

    async def test_shutdown_kills_after_the_grace(self, harness: Harness) -> None:
        behaviour = WorkloadBehavior(out=("up",), runs_s=None, ignores_stop=True, grace_s=SHORT_STOP_GRACE_S)
        async with open_task(harness, behaviour) as case:
            await prepare_and_start(case.controller)
            await wait_for_line(case.controller, b"up")
            assert (await case.controller.shutdown()).code == 137
            assert (await case.adopt().wait()).code == 137

    async def test_terminate_does_not_ask(self, harness: Harness) -> None:
        async with open_task(harness, WorkloadBehavior(out=("up",), runs_s=None, ignores_stop=True)) as case:
            await prepare_and_start(case.controller)
            await wait_for_line(case.controller, b"up")
            with trio.fail_after(STOP_TIMEOUT_S):
                await case.controller.terminate()
                await case.controller.terminate()
                assert (await case.controller.wait()).code == 137

    # --- adoption --------------------------------------------------------------------------------------------------
    async def test_running_task_is_adopted(self, harness: Harness) -> None:
        async with open_task(harness, WorkloadBehavior(out=("up",), runs_s=None)) as case:
            await case.controller.prepare()
            first = await case.controller.start()
            await wait_for_line(case.controller, b"up")
            fresh = case.restarted()
            assert case.workload.task_id in await fresh.known_tasks()
            adopted = fresh.controller(case.workload)
            await adopted.prepare()
            again = await adopted.start()
            assert (again.pid, again.handle, again.ports) == (first.pid, first.handle, first.ports)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(case.controller.shutdown)
                assert (await adopted.wait()).code == 143

    async def test_end_while_nobody_looked_is_known(self, harness: Harness) -> None:
        async with open_task(harness, WorkloadBehavior(out=("bye",), exit_code=9)) as case:
            await prepare_and_start(case.controller)
            await trio.sleep(0.5)
            adopted = case.adopt()
            assert (await adopted.wait()).code == 9
            assert await read_logs(adopted, LogOptions()) == [b"bye"]

    # --- cancellation ----------------------------------------------------------------------------------------------
    async def test_a_cancelled_call_can_be_made_again(self, harness: Harness) -> None:
        for after_s in CANCEL_DELAYS_S:
            async with open_task(harness, WorkloadBehavior(out=("up",), runs_s=None, exit_code=0)) as case:

                async def cancel_call(call: Callable[[], Awaitable[object]], after_s: float = after_s) -> None:
                    with trio.move_on_after(after_s):
                        await call()

                await cancel_call(case.controller.prepare)
                await case.controller.prepare()
                await cancel_call(case.controller.start)
                running = await case.controller.start()
                assert await case.controller.start() == running
                await cancel_call(case.controller.wait)
                await wait_for_line(case.controller, b"up")
                await cancel_call(case.controller.shutdown)
                assert (await case.controller.shutdown()).code in (143, 137)
                await cancel_call(case.controller.terminate)
                await case.controller.terminate()
                await cancel_call(case.controller.remove)
                await case.controller.remove()
                assert await harness.leftovers(case.workload.task_id) == []

    # --- output ----------------------------------------------------------------------------------------------------
    async def test_output_is_kept(self, harness: Harness) -> None:
        lines = tuple(f"line {number}" for number in range(20))
        async with open_task(harness, WorkloadBehavior(out=lines, err=("oops",))) as case:
            await prepare_and_start(case.controller)
            await case.controller.wait()
            expected = [line.encode() for line in lines]
            assert await read_logs(case.controller, LogOptions(streams=(Stream.STDOUT,))) == expected
            assert await read_logs(case.controller, LogOptions(streams=(Stream.STDERR,))) == [b"oops"]
            assert sorted(await read_logs(case.controller, LogOptions())) == sorted([*expected, b"oops"])

    async def test_tail(self, harness: Harness) -> None:
        lines = tuple(f"line {number}" for number in range(20))
        async with open_task(harness, WorkloadBehavior(out=lines)) as case:
            await prepare_and_start(case.controller)
            await case.controller.wait()
            for tail in (0, 1, 3, 100):
                expected = [line.encode() for line in lines][max(0, 20 - tail) :]
                assert await read_logs(case.controller, LogOptions(tail=tail)) == expected

    async def test_since(self, harness: Harness) -> None:
        async with open_task(harness, WorkloadBehavior(out=("early",))) as case:
            await prepare_and_start(case.controller)
            await case.controller.wait()
            (stamp,) = [line.at async for line in case.controller.logs(LogOptions())]
            assert await read_logs(case.controller, LogOptions(since=Instant(stamp - 5))) == [b"early"]
            assert await read_logs(case.controller, LogOptions(since=Instant(stamp + 5))) == []

    async def test_follow_ends_with_the_task(self, harness: Harness) -> None:
        async with open_task(harness, WorkloadBehavior(out=("one", "two"), runs_s=0.6, exit_code=1)) as case:
            await prepare_and_start(case.controller)
            assert await read_logs(case.controller, LogOptions(follow=True)) == [b"one", b"two"]
            assert (await case.controller.wait()).code == 1
            assert await read_logs(case.controller, LogOptions(follow=True)) == [b"one", b"two"]

    async def test_output_survives_the_stop(self, harness: Harness) -> None:
        async with open_task(harness, WorkloadBehavior(out=("up",), runs_s=None)) as case:
            await prepare_and_start(case.controller)
            await wait_for_line(case.controller, b"up")
            await case.controller.shutdown()
            assert await read_logs(case.controller, LogOptions(follow=True, streams=(Stream.STDOUT,))) == [b"up"]

    # --- the node --------------------------------------------------------------------------------------------------
    async def test_description_adds_to_what_is_known(self, harness: Harness) -> None:
        executor = harness.executor()
        base = NodeDescription(hostname="here", executors=("another",), engine_labels={"a": "b"})
        described = await executor.describe(base)
        assert described.hostname == "here"
        assert set(described.executors) == {"another", executor.kind}
        assert described.engine_labels["a"] == "b"
        assert described.resources.nano_cpus > 0
        assert described.resources.memory_bytes > 0
        assert described.platform.os

    async def test_unknown_tasks_are_not_known(self, harness: Harness) -> None:
        workload = harness.workload(WorkloadBehavior())
        assert workload.task_id not in await harness.executor().known_tasks()


@frozen
class TaskUnderTest:
    """A task under test, with its executor, controller and workload."""

    executor: Executor
    controller: Controller
    workload: Workload
    restarted: Callable[[], Executor]
    """A function that simulates an agent restart: it creates a new executor for the same node and starts the executor's
    background work.
    """

    def adopt(self) -> Controller:
        """Simulate an agent restart, and return the new executor's controller for the same task."""
        return self.restarted().controller(self.workload)


@asynccontextmanager
async def open_task(harness: Harness, behaviour: WorkloadBehavior) -> AsyncIterator[TaskUnderTest]:
    """Start an executor's background work, and yield a task on that executor. Remove the task on exit."""
    with trio.fail_after(TEST_CASE_TIMEOUT_S):
        async with trio.open_nursery() as nursery:

            def run_executor() -> Executor:
                executor = harness.executor()
                nursery.start_soon(executor.run)
                return executor

            executor = run_executor()
            workload = harness.workload(behaviour)
            controller = executor.controller(workload)
            try:
                yield TaskUnderTest(executor, controller, workload, run_executor)
            finally:
                with trio.CancelScope(shield=True), trio.move_on_after(TEST_CASE_TIMEOUT_S):
                    await controller.remove()
            nursery.cancel_scope.cancel()


async def prepare_and_start(controller: Controller) -> None:
    await controller.prepare()
    await controller.start()


async def read_logs(controller: Controller, options: LogOptions) -> list[bytes]:
    return [line.data async for line in controller.logs(options)]


async def wait_for_line(controller: Controller, wanted: bytes) -> None:
    """Wait until the task has printed the `wanted` line. A task installs its signal handler before it prints, so it is
    then safe to signal.
    """
    async for line in controller.logs(LogOptions(follow=True)):
        if line.data == wanted:
            return
    raise AssertionError(f"the task never printed {wanted!r}")
