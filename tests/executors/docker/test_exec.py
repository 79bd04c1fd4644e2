"""Tests exec processes in containers, using a scripted engine."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest
import trio
import trio.testing
from attrs import define, field

from swarm.executors.base import ExecutorError, TemporaryError
from swarm.executors.docker.connection.calls import RawEngineClient
from swarm.executors.docker.container_exec import EXEC_TAG_VARIABLE, KILL_SCRIPT, ContainerExecRunner
from swarm.executors.exec import ExecSpec
from swarm.http.server import HttpServer
from swarm.http.values import ConnectionTakeover, HandlerResult, HttpRejection, HttpRequest, json_response
from tests.executors.docker.world import DockerHarness, sh, started_controller

UPGRADED = b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n"


@define(eq=False)
class Engine:
    """A fake engine that reports no PIDs, like an engine on another host. Exec processes exit when killed."""

    nursery: trio.Nursery
    slow: str = ""
    """A prefix of `METHOD /path` for requests that never get a response. It does not apply to kill commands."""
    output: bytes = b""
    code: int | None = 0
    """The exit code, or None for a process that runs until it is killed."""
    programs: list[dict[str, Any]] = field(factory=list)
    killed: list[str] = field(factory=list)
    open: int = 0
    refusal: HttpRejection | None = None
    """The error response to every start request, if any."""

    async def dial(self) -> trio.abc.HalfCloseableStream:
        ours, theirs = trio.testing.memory_stream_pair()

        async def serve() -> None:
            self.open += 1
            await HttpServer(self.answer).serve_connection(theirs)
            self.open -= 1

        self.nursery.start_soon(serve)
        return ours

    async def answer(self, request: HttpRequest) -> HandlerResult:
        parts = request.path.split("/")
        if parts[1] == "containers":
            body = await request.body.read()
            assert isinstance(body, bytes)
            self.programs.append(json.loads(body))
            return json_response({"Id": str(len(self.programs) - 1)}, 201)
        program = self.programs[int(parts[2])]
        is_kill = KILL_SCRIPT in program["Cmd"]
        if self.slow and f"{request.method} {request.path}".startswith(self.slow) and not is_kill:
            await trio.sleep_forever()
        if parts[3] == "start":
            if self.refusal is not None:
                return self.refusal
            if is_kill:
                self.killed.append(program["Cmd"][-2])
            return ConnectionTakeover(self._run(b"" if is_kill else self.output, is_kill))
        runs = self.code is None and not is_kill and not self.killed
        return json_response({"Running": runs, "ExitCode": self.code, "Pid": 0, "ContainerID": "c"})

    def _run(self, output: bytes, is_kill: bool) -> Callable[[Any], Any]:
        async def run(connection: Any) -> None:
            frame = b"\1\0\0\0" + len(output).to_bytes(4, "big") + output if output else b""
            await connection.send_all(UPGRADED + frame)
            if self.code is None and not is_kill:
                await trio.sleep_forever()

        return run


def get_exec_mark(program: dict[str, Any]) -> str:
    return next(str(entry.partition("=")[2]) for entry in program["Env"] if entry.startswith(f"{EXEC_TAG_VARIABLE}="))


@pytest.mark.parametrize(
    ("spec", "size"),
    [
        (ExecSpec(("stty", "size"), has_terminal=True, rows=24, columns=132), [24, 132]),
        (ExecSpec(("stty", "size"), has_terminal=True), None),
        (ExecSpec(("stty", "size"), rows=24, columns=132), None),
    ],
)
async def test_terminal_has_its_size_before_the_process_starts(spec: ExecSpec, size: list[int] | None) -> None:
    async with trio.open_nursery() as nursery:
        engine = Engine(nursery)
        await ContainerExecRunner(RawEngineClient(engine.dial)).create("c", spec)
        assert engine.programs[0].get("ConsoleSize") == size


async def test_command_output_is_returned_and_nonzero_exit_raises(autojump_clock: Any) -> None:
    async with trio.open_nursery() as nursery:
        engine = Engine(nursery, output=b" 7\n")
        programs = ContainerExecRunner(RawEngineClient(engine.dial))
        assert await programs.capture_output("c", "wc -l /queue") == "7"
        engine.code = 3
        with pytest.raises(ExecutorError, match="exit code 3: 7"):
            await programs.capture_output("c", "wc -l /queue")
        await trio.sleep(1)
        assert not engine.open and not engine.killed
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("slow", ["POST /exec/0/start", ""])
async def test_exec_process_is_killed_when_caller_is_cancelled(autojump_clock: Any, slow: str) -> None:
    """Covers cancellation both before and after the engine responds."""
    async with trio.open_nursery() as nursery:
        engine = Engine(nursery, slow=slow, code=None)
        programs = ContainerExecRunner(RawEngineClient(engine.dial))
        with trio.move_on_after(2) as limit:
            await programs.capture_output("c", "sleep 1000")
        assert limit.cancelled_caught
        assert set(engine.killed) == {get_exec_mark(engine.programs[0])}
        nursery.cancel_scope.cancel()


async def test_rejected_start_reports_reason_and_closes_connection(autojump_clock: Any) -> None:
    async with trio.open_nursery() as nursery:
        engine = Engine(nursery, refusal=HttpRejection(409, "it is paused"))
        with pytest.raises(ExecutorError, match="it is paused"):
            await ContainerExecRunner(RawEngineClient(engine.dial)).run("c", ExecSpec(("true",)))
        await trio.sleep(10)
        assert not engine.open
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("said", [b"", b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{"])
async def test_truncated_engine_response_raises_temporary_error(said: bytes) -> None:
    async def dial() -> trio.abc.HalfCloseableStream:
        ours, theirs = trio.testing.memory_stream_pair()
        await theirs.send_all(said)
        await theirs.send_eof()
        return ours

    with pytest.raises(TemporaryError):
        await RawEngineClient(dial).ask("GET", "/info")


@pytest.mark.needs("engine")
async def test_timed_out_command_is_killed_in_container(harness: DockerHarness) -> None:
    workload = sh(harness, "sleep 1000")
    task, executor = harness.container(workload), harness.executor()
    async with started_controller(harness, task):
        assert await executor.answer(task, "echo 7", 60) == "7"
        with pytest.raises(trio.TooSlowError):
            await executor.answer(task, "sleep 4321", 1)
        assert "4321" not in await executor.answer(task, "cat /proc/[0-9]*/cmdline | tr '\\0' ' '", 60)


@pytest.mark.parametrize("refused", ["/exec", "/start"])
@pytest.mark.parametrize("pause_s", [10, 3600])
async def test_exec_waits_for_the_pause_of_a_snapshot_but_not_forever(refused, pause_s, autojump_clock) -> None:
    class PausedEngine(Engine):
        async def answer(self, request: HttpRequest) -> HandlerResult:
            if request.path.endswith(refused) and trio.current_time() < pause_s:
                return HttpRejection(409, "Container c is paused, unpause the container before exec")
            return await super().answer(request)

    async with trio.open_nursery() as nursery:
        runner = ContainerExecRunner(RawEngineClient(PausedEngine(nursery, output=b"rows").dial))
        if pause_s == 10:
            assert await runner.capture_output("c", "dump") == "rows"
        else:
            with pytest.raises(ExecutorError, match="is paused"):
                await runner.capture_output("c", "dump")
        nursery.cancel_scope.cancel()


@pytest.mark.needs("engine")
async def test_exec_runs_once_the_engine_has_unpaused_the_container(harness: DockerHarness) -> None:
    task, executor = harness.container(sh(harness, "sleep 1000")), harness.executor()

    async def unpause() -> None:
        await trio.sleep(1)
        await harness.engine.call(lambda api: api.unpause(task.name))

    async with started_controller(harness, task), trio.open_nursery() as nursery:
        await harness.engine.call(lambda api: api.pause(task.name))
        nursery.start_soon(unpause)
        assert await executor.answer(task, "echo 7", 60) == "7"


@pytest.mark.parametrize(
    ("text", "code", "pid", "is_repeated"),
    [
        (b"OCI runtime exec failed: exec failed: cannot exec in a paused container", 126, 0, True),
        (b"Container c is paused, unpause the container before exec", None, 0, True),
        (b"cannot exec in a paused container", 126, 7, False),  # the program's own output
        (b"OCI runtime exec failed: runc did not terminate successfully", 126, 0, False),
        (b"Container c is not running", None, 0, False),
    ],
)
async def test_refusal_in_the_output_is_repeated_only_after_a_pause(text, code, pid, is_repeated, autojump_clock):
    class LateEngine(Engine):
        async def answer(self, request: HttpRequest) -> HandlerResult:
            if request.path == "/exec/0/start":
                return ConnectionTakeover(self._run(text, False))
            if request.path == "/exec/0/json":
                return json_response({"Running": False, "ExitCode": code, "Pid": pid, "ContainerID": "c"})
            return await super().answer(request)

    async with trio.open_nursery() as nursery:
        runner = ContainerExecRunner(RawEngineClient(LateEngine(nursery, output=b"rows").dial))
        if is_repeated:
            assert await runner.capture_output("c", "dump") == "rows"
        else:
            with pytest.raises(ExecutorError, match=f"exit code 126: {text.decode()}"):
                await runner.capture_output("c", "dump")
        nursery.cancel_scope.cancel()
