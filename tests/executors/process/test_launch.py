"""Tests commands that cannot run and the resulting error messages. Uses real processes on this host."""

from __future__ import annotations

import errno
import os
import shutil
import signal
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from swarm.executors.base import ExecutorError, Exit, LogOptions, TemporaryError, Workload
from swarm.executors.process import ProcessExecutor, shim
from swarm.executors.process.launch import prepare_launch
from swarm.model.specs import ProcessSpec
from swarm.ports.storage import disk
from swarm.ports.system.pid_capacity import PidCapacity
from tests.executors.process.world import output, shell, started_controller, task, wait_for_lines

pytestmark = pytest.mark.integration


@pytest.mark.parametrize(
    ("workload", "words"),
    [
        (task("no-such-program"), ["'no-such-program'", "not found", "full path", "--image"]),
        (task("/no/such/program"), ["/no/such/program", "does not exist"]),
        (task("/etc"), ["/etc", "is a directory"]),
        (task("true", dir="/no/such/dir"), ["/no/such/dir", "does not exist"]),
        (task("true", dir="relative"), ["'relative'", "absolute"]),
        (task("true", user="nobody-at-all"), ["'nobody-at-all'", "does not exist"]),
        (task("true", user=":x"), ["invalid user"]),
        (task("true", env=("=x",)), ["'=x'", "NAME=VALUE"]),
        (task("true", "a\0b"), ["NUL"]),
    ],
)
async def test_unrunnable_command_is_rejected_in_prepare(
    executor: ProcessExecutor, workload: Workload, words: list[str]
) -> None:
    controller = executor.controller(workload)
    with pytest.raises(ExecutorError) as refused:
        await controller.prepare()
    await controller.remove()
    for word in words:
        assert word in str(refused.value)


def test_inaccessible_working_directory_is_named_in_error(
    ordinary_user: Callable[[], AbstractContextManager[None]],
) -> None:
    """Regression test: the error used to claim that the program was not executable."""
    with TemporaryDirectory() as closed:
        os.chmod(closed, 0)
        workload = task("true", dir=closed)
        spec = workload.spec.task.runtime
        assert isinstance(spec, ProcessSpec)
        with ordinary_user(), pytest.raises(ExecutorError, match=f"cannot access directory {closed}"):
            prepare_launch(workload, spec, os.environ, "/")
        os.chmod(closed, 0o700)


@pytest.mark.parametrize("workload", [task(), task(""), task("x", stop_signal="SIGNOPE"), task("x", "{{.Nope}}")])
def test_invalid_spec_is_rejected_when_creating_controller(executor: ProcessExecutor, workload: Workload) -> None:
    with pytest.raises(ExecutorError):
        executor.controller(workload)


async def test_non_executable_file_fails_with_permission_denied(executor: ProcessExecutor, tmp_path: Path) -> None:
    plain = tmp_path / "plain"
    plain.write_text("hello")
    with pytest.raises(ExecutorError, match="permission denied"):
        await output(executor, task(str(plain)))


@pytest.mark.parametrize("workload", [task("true", "a" * 200_000), task("true", env=("A=" + "a" * 200_000,))])
async def test_oversized_arguments_or_environment_fail_permanently(
    executor: ProcessExecutor, workload: Workload
) -> None:
    with pytest.raises(ExecutorError, match="exceed this host's size limit") as refused:
        await output(executor, workload)
    assert not isinstance(refused.value, TemporaryError)


async def test_repeated_start_failures_leak_no_file_descriptors(
    executor: ProcessExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression test: with a full disk, each attempt leaked a descriptor until the node had none left."""
    open_append = disk.open_append

    def full(path: str) -> int:
        if path.endswith("stderr"):
            raise OSError(errno.ENOSPC, "No space left on device")
        return open_append(path)

    monkeypatch.setattr(disk, "open_append", full)
    controller = executor.controller(shell("true"))
    await controller.prepare()
    before = os.listdir("/proc/self/fd")
    for _ in range(3):
        with pytest.raises(TemporaryError, match="No space left"):
            await controller.start()
    assert len(os.listdir("/proc/self/fd")) == len(before)
    await controller.remove()


async def test_task_is_not_started_near_pid_limit(tmp_path: Path) -> None:
    """Regression test: tasks that used up all PIDs left the daemon unable to create threads, so they could not be stopped."""
    (tmp_path / "pids.max").write_text("500\n")
    (tmp_path / "pids.current").write_text("470\n")
    room = PidCapacity((str(tmp_path),))
    executor = ProcessExecutor(str(tmp_path / "tasks"), env=os.environ, homes=(), room=room)
    controller = executor.controller(shell("echo started"))
    with pytest.raises(TemporaryError, match="this node is too close to its process limit: 470 of 500 PIDs are in use"):
        await controller.prepare()
    (tmp_path / "pids.current").write_text("400\n")
    assert await output(executor, shell("echo started")) == ["started"]
    await controller.remove()


async def test_missing_interpreter_fails_start_with_clear_error(executor: ProcessExecutor, tmp_path: Path) -> None:
    script = tmp_path / "script"
    script.write_text("#!/no/such/interpreter\n")
    script.chmod(0o755)
    workload = task(str(script))
    controller = executor.controller(workload)
    await controller.prepare()
    for _ in range(2):
        with pytest.raises(ExecutorError, match="interpreter"):
            await controller.start()
    with pytest.raises(ExecutorError, match="interpreter"):
        await executor.controller(workload).wait()
    assert (await controller.shutdown()).code == 127
    await controller.remove()


@pytest.mark.parametrize(
    "shell_name", [pytest.param(name, marks=pytest.mark.needs(name)) for name in ("dash", "bash", "busybox")]
)
async def test_shim_works_with_each_sh_implementation(
    shell_name: str, executor: ProcessExecutor, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    found = shutil.which(shell_name)
    assert found is not None
    (tmp_path / "sh").symlink_to(found)
    monkeypatch.setattr(shim, "SHELL", str(tmp_path / "sh"))
    variables = {"A=1 '\"$", "a.b=2", "SWARM__LINE=x"}
    assert variables <= set(await output(executor, task("env", env=tuple(variables))))
    async with started_controller(executor, shell("ls /proc/self/fd | wc -l; exit 7")) as (controller, _):
        assert (await controller.wait()).code == 7
        assert [line.data async for line in controller.logs(LogOptions())] == [b"4"]
    async with started_controller(executor, task("sleep", "60", stop_signal="SIGINT")) as (controller, _):
        assert (await controller.shutdown()).code == 128 + signal.SIGINT
    async with started_controller(executor, task("sleep", "60")) as (controller, _):
        await controller.terminate()
        assert (await controller.wait()).code == 137
    script = tmp_path / "script"
    script.write_text("#!/no/such/interpreter\n")
    script.chmod(0o755)
    if shell_name == "bash":  # Bash cannot distinguish a failed exec from a command that exits with 127.
        async with started_controller(executor, task(str(script))) as (controller, _):
            assert await controller.wait() == Exit(127, "a command was not found")
        return
    with pytest.raises(ExecutorError, match="interpreter"):
        await output(executor, task(str(script)))


async def test_task_is_adopted_after_its_executable_is_deleted(executor: ProcessExecutor, tmp_path: Path) -> None:
    program = tmp_path / "program"
    program.write_text("#!/bin/sh\necho up; sleep 0.3; exit 6\n")
    program.chmod(0o755)
    workload = task(str(program))
    async with started_controller(executor, workload) as (controller, running):
        await wait_for_lines(controller, 1)
        program.unlink()
        adopted = executor.controller(workload)
        await adopted.prepare()
        assert (await adopted.start()).pid == running.pid
        assert (await adopted.wait()).code == 6
