"""Tests exec processes that run alongside process tasks, using real processes."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from swarm.executors.base import ExecutorError
from swarm.executors.exec import ExecProcess, ExecSpec, FileCopySpec, FileStat
from swarm.executors.process.controller import ProcessController
from swarm.model.specs import ProcessSpec
from swarm.ports.system.processes import iter_processes, read_environment
from tests.executors.process.test_executor import ProcessHarness

pytestmark = pytest.mark.integration


@asynccontextmanager
async def task(tmp_path: Path, **spec: object) -> AsyncIterator[ProcessController]:
    """Run a task that sleeps, and yield its controller."""
    harness = ProcessHarness(tmp_path / "process")
    controller = harness.executor().controller(harness.process(ProcessSpec(("sleep", "1000"), **spec)))  # type: ignore[arg-type]
    await controller.prepare()
    await controller.start()
    try:
        yield controller
    finally:
        await controller.remove()


async def collect_result(program: ExecProcess) -> tuple[int, bytes, bytes]:
    """Run the exec process to completion and return its exit code, stdout and stderr."""
    found = {False: b"", True: b""}

    async def output(data: bytes, is_error: bool) -> None:
        found[is_error] += data

    code = await program.run(output)
    await program.aclose()
    return code, found[False], found[True]


def shell(script: str, **options: object) -> ExecSpec:
    return ExecSpec(("sh", "-c", script), **options)  # type: ignore[arg-type]


async def test_exec_inherits_task_environment_and_directory(tmp_path: Path) -> None:
    async with task(tmp_path, env=("TOWN=Oslo",), dir="/tmp") as controller:
        program = await controller.run_program(shell('echo "$TOWN $MORE $(pwd)"; echo no >&2; exit 3', env=("MORE=x",)))
        assert await collect_result(program) == (3, b"Oslo x /tmp\n", b"no\n")


@pytest.mark.parametrize("has_terminal", [False, True])
async def test_large_output_reaches_slow_reader_completely(tmp_path: Path, has_terminal: bool) -> None:
    async with task(tmp_path) as controller:
        program = await controller.run_program(shell("seq 100000; exit 4", has_terminal=has_terminal))
        last = b""

        async def output(data: bytes, is_error: bool) -> None:
            nonlocal last
            await trio.sleep(0.001)
            last = (last + data)[-100:]

        assert await program.run(output) == 4
        assert last.split()[-1] == b"100000"
        await program.aclose()


async def test_stdin_is_forwarded_and_closed(tmp_path: Path) -> None:
    async with task(tmp_path) as controller:
        program = await controller.run_program(shell("cat; echo end", has_input=True))
        await program.send(b"one ")
        await program.send(b"two ")
        await program.send_end()
        assert await collect_result(program) == (0, b"one two end\n", b"")


async def test_terminal_supports_resize_and_signal_keys(tmp_path: Path) -> None:
    async with task(tmp_path) as controller:
        script = "trap 'stty size; exit 9' INT; stty size; tty; read a"
        program = await controller.run_program(shell(script, has_terminal=True, has_input=True, rows=20, columns=70))
        seen = b""

        async def output(data: bytes, is_error: bool) -> None:
            nonlocal seen
            seen += data
            if b"/dev/pts/" in data:
                await program.resize(30, 80)
                await program.send(b"\x03")

        assert await program.run(output) == 9
        assert seen.startswith(b"20 70\r\n/dev/pts/") and seen.endswith(b"30 80\r\n")
        await program.aclose()


async def test_signals_reach_children_of_exec_process(tmp_path: Path) -> None:
    async with task(tmp_path) as controller:
        program = await controller.run_program(shell("echo up; sleep 1000; echo woken", has_input=True))

        async def output(data: bytes, is_error: bool) -> None:
            await program.signal("SIGTERM")

        assert await program.run(output) == 128 + 15
        await program.aclose()


@pytest.mark.parametrize("script", ["sleep 1000", "trap '' HUP; sleep 1000", "sh -c 'sleep 1000' & sleep 1000; true"])
async def test_exec_processes_are_killed_when_client_disconnects(tmp_path: Path, script: str) -> None:
    async with task(tmp_path) as controller:
        program = await controller.run_program(shell(script, env=("MARK=gone",)))
        with trio.move_on_after(0.3):
            await program.run(_drop)
        await program.aclose()
        assert not [one for one in iter_processes() if b"MARK=gone" in read_environment(one.id.pid)]
        assert await collect_result(await controller.run_program(shell("exit 5"))) == (5, b"", b"")


async def _drop(data: bytes, is_error: bool) -> None:
    pass


async def test_files_are_copied_out_of_and_into_task(tmp_path: Path) -> None:
    async with task(tmp_path) as controller:
        (tmp_path / "a").mkdir()
        (tmp_path / "b").mkdir()
        (tmp_path / "a" / "file").write_text("text")
        code, archive, errors = await collect_result(await controller.copy(FileCopySpec(f"{tmp_path}/a/file")))
        assert (code, errors) == (0, b"")
        program = await controller.copy(FileCopySpec(f"{tmp_path}/b", is_written=True))
        await program.send(archive)
        await program.send_end()
        assert await collect_result(program) == (0, b"", b"")
        assert (tmp_path / "b" / "file").read_text() == "text"
        assert await controller.file_stat(f"{tmp_path}/b") == FileStat("b", is_directory=True)
        assert await controller.file_stat(f"{tmp_path}/c") is None


async def test_links_are_reported_and_devices_are_refused(tmp_path: Path) -> None:
    async with task(tmp_path) as controller:
        (tmp_path / "dangling").symlink_to("nowhere")
        assert await controller.file_stat(f"{tmp_path}/dangling") == FileStat("dangling", False, f"{tmp_path}/nowhere")
        assert await controller.file_stat("/dev/null/below") is None
        output = await controller.file_stat("/dev/stdout")
        assert output is not None
        for path in ("/dev/null", output.link):  # following that link further would lead to the daemon's own output
            with pytest.raises(ExecutorError, match="to or from the device"):
                await controller.file_stat(path)


async def test_invalid_exec_is_rejected(tmp_path: Path) -> None:
    async with task(tmp_path) as controller:
        assert (await collect_result(await controller.run_program(ExecSpec(("no-such-program",)))))[0] == 127
        for program in (
            shell("", privileged=True),
            shell("", dir="/no/such"),
            shell("", user="nobody-knows"),
            shell("\0"),
        ):
            with pytest.raises(ExecutorError):
                await controller.run_program(program)
        await controller.shutdown()
        with pytest.raises(ExecutorError, match="is not running"):
            await controller.run_program(shell("true"))


@pytest.mark.needs("root")
async def test_exec_runs_as_task_user_or_requested_user(tmp_path: Path) -> None:
    async with task(tmp_path, user="nobody", dir="/") as controller:
        assert (
            await collect_result(
                await controller.run_program(shell("id -un; stty size", has_terminal=True, rows=5, columns=6))
            )
        )[1] == b"nobody\r\n5 6\r\n"
        assert (await collect_result(await controller.run_program(shell("id -un", user="root"))))[1] == b"root\n"
