"""Conformance tests for how an executor handles a task's secrets and configs.

Run them alongside `ExecutorSuite`, with the same harness.

    class TestMyFiles(FilesSuite): ...

The tests apply to runtimes whose tasks can read files on their node.
"""

from __future__ import annotations

from posixpath import dirname

from swarm.executors.base import LogOptions, TemporaryError, Workload
from swarm.model.specs import ContainerSpec, FileReference
from swarm.model.states import FileKind
from swarm.ports.storage import disk
from swarm.testing.executor_suite import (
    Harness,
    WorkloadBehavior,
    open_task,
    prepare_and_start,
    read_logs,
    wait_for_line,
)

SAMPLE_FILES = {
    FileReference(FileKind.SECRET, "db-password", mode=0o440): b"hunter2",
    FileReference(FileKind.SECRET, "key", target="tls.key"): b"-----KEY-----",
    FileReference(FileKind.CONFIG, "settings"): b"level=3",
}
SAMPLE_FILE_REFERENCES = tuple(SAMPLE_FILES)


class FilesSuite:
    """The conformance tests for an executor's handling of secrets and configs."""

    async def test_secrets_and_configs_are_what_was_given(self, harness: Harness) -> None:
        async with open_task(harness, WorkloadBehavior(runs_s=None, files=SAMPLE_FILE_REFERENCES)) as case:
            write_files(case.workload)
            await case.controller.prepare()
            await case.controller.prepare()
            await case.controller.start()
            seen = _list_expected_lines(case.workload)
            await wait_for_line(case.controller, seen[-1])
            assert await read_logs(case.controller, LogOptions()) == seen

    async def test_files_that_came_anew_after_a_restart_are_given_again(self, harness: Harness) -> None:
        async with open_task(harness, WorkloadBehavior(files=SAMPLE_FILE_REFERENCES)) as case:
            write_files(case.workload)
            await case.controller.prepare()
            disk.remove_tree(case.workload.files_dir)
            write_files(case.workload)
            adopted = case.adopt()
            await adopted.start()
            assert (await adopted.wait()).code == 0
            assert (await read_logs(adopted, LogOptions()))[0] == b"440 hunter2"

    async def test_missing_file_is_named_and_waited_for(self, harness: Harness) -> None:
        async with open_task(harness, WorkloadBehavior(files=SAMPLE_FILE_REFERENCES)) as case:
            try:
                await prepare_and_start(case.controller)
            except TemporaryError as error:
                assert "db-password" in str(error)
            else:
                raise AssertionError("the executor started a task without its secrets; expected TemporaryError")
            write_files(case.workload)
            await prepare_and_start(case.controller)
            assert (await case.controller.wait()).code == 0

    async def test_task_whose_files_are_gone_is_adopted_and_stopped(self, harness: Harness) -> None:
        async with open_task(harness, WorkloadBehavior(runs_s=None, files=SAMPLE_FILE_REFERENCES)) as case:
            write_files(case.workload)
            await prepare_and_start(case.controller)
            await wait_for_line(case.controller, _list_expected_lines(case.workload)[-1])  # every file has been read
            disk.remove_tree(case.workload.files_dir)
            adopted = case.adopt()
            await prepare_and_start(adopted)
            assert (await adopted.shutdown()).code == 143
            await adopted.remove()
            assert await harness.leftovers(case.workload.task_id) == []


def _list_expected_lines(workload: Workload) -> list[bytes]:
    """Return the lines that a task prints for `SAMPLE_FILES`: the mode and the content of each file."""
    mode = b"444" if isinstance(workload.spec.task.runtime, ContainerSpec) else b"400"
    return [b"440 hunter2", mode + b" -----KEY-----", mode + b" level=3"]


def write_files(workload: Workload) -> None:
    """Write the workload's secrets and configs to disk, as an agent does before calling `prepare`."""
    disk.make_directory(workload.files_dir)
    for use, data in SAMPLE_FILES.items():
        path = workload.path_of(use)
        disk.make_directory(dirname(path))
        disk.write_bytes(path, data)
