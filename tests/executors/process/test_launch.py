"""Commands that cannot run, and what is said of them. Real processes, on this machine."""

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
from swarm.ports.system.pid_capacity import ProcessRoom
from tests.executors.process.world import output, printed, shell, started, task

pytestmark = pytest.mark.integration


@pytest.mark.parametrize(
    ("workload", "words"),
    [
        (task("no-such-program"), ["'no-such-program'", "not found", "whole path", "--image"]),
        (task("/no/such/program"), ["/no/such/program", "does not exist"]),
        (task("/etc"), ["/etc", "is a directory"]),
        (task("true", dir="/no/such/dir"), ["/no/such/dir", "does not exist"]),
        (task("true", dir="relative"), ["'relative'", "absolute"]),
        (task("true", user="nobody-at-all"), ["'nobody-at-all'", "does not exist"]),
        (task("true", user=":x"), ["names no user"]),
        (task("true", env=("=x",)), ["'=x'", "NAME=value"]),
        (task("true", "a\0b"), ["NUL"]),
    ],
)
async def test_what_cannot_run_is_refused_before_the_start(
    executor: ProcessExecutor, workload: Workload, words: list[str]
) -> None:
    controller = executor.controller(workload)
    with pytest.raises(ExecutorError) as refused:
        await controller.prepare()
    await controller.remove()
    for word in words:
        assert word in str(refused.value)


def test_a_directory_that_the_node_may_not_enter_is_named(
    ordinary_user: Callable[[], AbstractContextManager[None]],
) -> None:
    """The program was said to be none that can be executed."""
    with TemporaryDirectory() as closed:
        os.chmod(closed, 0)
        workload = task("true", dir=closed)
        spec = workload.spec.task.runtime
        assert isinstance(spec, ProcessSpec)
        with ordinary_user(), pytest.raises(ExecutorError, match=f"directory {closed} cannot be entered"):
            prepare_launch(workload, spec, os.environ, "/")
        os.chmod(closed, 0o700)


@pytest.mark.parametrize("workload", [task(), task(""), task("x", stop_signal="SIGNOPE"), task("x", "{{.Nope}}")])
def test_bad_specs_get_no_controller(executor: ProcessExecutor, workload: Workload) -> None:
    with pytest.raises(ExecutorError):
        executor.controller(workload)


async def test_not_executable(executor: ProcessExecutor, tmp_path: Path) -> None:
    plain = tmp_path / "plain"
    plain.write_text("hello")
    with pytest.raises(ExecutorError, match="permission denied"):
        await output(executor, task(str(plain)))


@pytest.mark.parametrize("workload", [task("true", "a" * 200_000), task("true", env=("A=" + "a" * 200_000,))])
async def test_what_is_too_long_for_the_machine_is_not_tried_for_ever(
    executor: ProcessExecutor, workload: Workload
) -> None:
    with pytest.raises(ExecutorError, match="longer than this machine allows") as refused:
        await output(executor, workload)
    assert not isinstance(refused.value, TemporaryError)


async def test_a_start_that_fails_again_and_again_holds_no_files(
    executor: ProcessExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A full disk cost the node a descriptor with each try, until it had none left for anything."""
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


async def test_the_last_processes_of_a_machine_are_kept_free(tmp_path: Path) -> None:
    """Tasks that took them all left the daemon without threads, and nobody could stop them any longer."""
    (tmp_path / "pids.max").write_text("500\n")
    (tmp_path / "pids.current").write_text("470\n")
    room = ProcessRoom((str(tmp_path),))
    executor = ProcessExecutor(str(tmp_path / "tasks"), env=os.environ, homes=(), room=room)
    controller = executor.controller(shell("echo started"))
    with pytest.raises(TemporaryError, match="no room for more processes on this node: 470 of 500 are in use"):
        await controller.prepare()
    (tmp_path / "pids.current").write_text("400\n")
    assert await output(executor, shell("echo started")) == ["started"]
    await controller.remove()


async def test_missing_interpreter_fails_the_start_in_words(executor: ProcessExecutor, tmp_path: Path) -> None:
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
async def test_every_shell_that_may_be_sh(
    shell_name: str, executor: ProcessExecutor, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    found = shutil.which(shell_name)
    assert found is not None
    (tmp_path / "sh").symlink_to(found)
    monkeypatch.setattr(shim, "SHELL", str(tmp_path / "sh"))
    variables = {"A=1 '\"$", "a.b=2", "SWARM__LINE=x"}
    assert variables <= set(await output(executor, task("env", env=tuple(variables))))
    async with started(executor, shell("ls /proc/self/fd | wc -l; exit 7")) as (controller, _):
        assert (await controller.wait()).code == 7
        assert [line.data async for line in controller.logs(LogOptions())] == [b"4"]
    async with started(executor, task("sleep", "60", stop_signal="SIGINT")) as (controller, _):
        assert (await controller.shutdown()).code == 128 + signal.SIGINT
    async with started(executor, task("sleep", "60")) as (controller, _):
        await controller.terminate()
        assert (await controller.wait()).code == 137
    script = tmp_path / "script"
    script.write_text("#!/no/such/interpreter\n")
    script.chmod(0o755)
    if shell_name == "bash":  # it cannot tell a failed exec from a command that ends with 127
        async with started(executor, task(str(script))) as (controller, _):
            assert await controller.wait() == Exit(127, "a command was not found")
        return
    with pytest.raises(ExecutorError, match="interpreter"):
        await output(executor, task(str(script)))


async def test_program_that_vanished_does_not_hinder_adoption(executor: ProcessExecutor, tmp_path: Path) -> None:
    program = tmp_path / "program"
    program.write_text("#!/bin/sh\necho up; sleep 0.3; exit 6\n")
    program.chmod(0o755)
    workload = task(str(program))
    async with started(executor, workload) as (controller, running):
        await printed(controller, 1)
        program.unlink()
        adopted = executor.controller(workload)
        await adopted.prepare()
        assert (await adopted.start()).pid == running.pid
        assert (await adopted.wait()).code == 6
