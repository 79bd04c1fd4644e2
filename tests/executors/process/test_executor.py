"""Runs the executor conformance suite against the process executor, using real processes."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from swarm.executors.base import Workload
from swarm.executors.process import ProcessExecutor
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.specs import ProcessSpec, ServiceSpec, TaskSpec
from swarm.ports.entropy import SystemEntropy
from swarm.ports.system.processes import iter_processes, read_environment
from swarm.testing.executor_suite import ExecutorSuite, WorkloadBehavior
from swarm.testing.files_suite import FilesSuite

pytestmark = pytest.mark.integration


class ProcessHarness:
    """A test harness for the process executor of one node, with its state in `directory`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.ids = SystemEntropy()

    def executor(self) -> ProcessExecutor:
        return ProcessExecutor(str(self.directory), env=os.environ)

    def workload(self, behaviour: WorkloadBehavior) -> Workload:
        return self.process(
            ProcessSpec(("sh", "-c", behaviour.to_shell_script()), stop_grace_s=behaviour.grace_s),
            files=behaviour.files,
        )

    def broken_workload(self) -> Workload:
        return self.process(ProcessSpec(("no-such-program",)))

    def process(self, spec: ProcessSpec, **task: object) -> Workload:
        task_id = TaskId(self.ids.new())
        return Workload(
            task_id,
            ServiceId(self.ids.new()),
            RevisionNumber(1),
            Slot(1),
            NodeId(self.ids.new()),
            "here",
            ServiceSpec("web", TaskSpec(spec, **task)),  # type: ignore[arg-type]
            files_dir=f"{self.directory.parent}/files/{task_id}",
        )

    async def leftovers(self, task_id: TaskId) -> list[str]:
        return await trio.to_thread.run_sync(self._leftovers, task_id)

    def _leftovers(self, task_id: TaskId) -> list[str]:
        found = [str(path) for path in self.directory.rglob("*") if task_id in str(path)]
        groups = os.walk("/sys/fs/cgroup")  # `os.walk` skips directories that are removed concurrently.
        found += [path for path, _, _ in groups if path.endswith(task_id)]
        marker = f"SWARM_TASK_ID={task_id}".encode()
        return found + [str(process) for process in iter_processes() if marker in read_environment(process.id.pid)]


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[ProcessHarness]:
    yield ProcessHarness(tmp_path / "process")


class TestProcessExecutor(ExecutorSuite):
    """The conformance tests that every executor must pass."""


class TestProcessExecutorFiles(FilesSuite):
    """The conformance tests for secrets and configs."""
