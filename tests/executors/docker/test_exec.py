"""Programs in containers, with an engine that does what a test says."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest
import trio
import trio.testing
from attrs import define, field

from swarm.executors.base import ExecutorError, TemporaryError
from swarm.executors.docker.connection.calls import EngineCalls
from swarm.executors.docker.container_exec import KILL, MARK, ContainerPrograms
from swarm.executors.exec import Program
from swarm.http.server import Server
from swarm.http.values import Answer, HttpRequest, Refusal, Takeover, json_response
from tests.executors.docker.world import DockerHarness, sh, started

UPGRADED = b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n"


@define(eq=False)
class Engine:
    """Shows no process, like one on another machine. Programs that are killed end."""

    nursery: trio.Nursery
    slow: str = ""
    """The beginning of `METHOD /path` that has no answer. For programs of users alone."""
    output: bytes = b""
    code: int | None = 0
    """None for a program that goes on until it is killed."""
    programs: list[dict[str, Any]] = field(factory=list)
    killed: list[str] = field(factory=list)
    open: int = 0
    refusal: Refusal | None = None
    """Of each start."""

    async def dial(self) -> trio.abc.HalfCloseableStream:
        ours, theirs = trio.testing.memory_stream_pair()

        async def serve() -> None:
            self.open += 1
            await Server(self.answer).take(theirs)
            self.open -= 1

        self.nursery.start_soon(serve)
        return ours

    async def answer(self, request: HttpRequest) -> Answer:
        parts = request.path.split("/")
        if parts[1] == "containers":
            body = await request.body.read()
            assert isinstance(body, bytes)
            self.programs.append(json.loads(body))
            return json_response({"Id": str(len(self.programs) - 1)}, 201)
        program = self.programs[int(parts[2])]
        is_kill = KILL in program["Cmd"]
        if self.slow and f"{request.method} {request.path}".startswith(self.slow) and not is_kill:
            await trio.sleep_forever()
        if parts[3] == "start":
            if self.refusal is not None:
                return self.refusal
            if is_kill:
                self.killed.append(program["Cmd"][-2])
            return Takeover(self._run(b"" if is_kill else self.output, is_kill))
        runs = self.code is None and not is_kill and not self.killed
        return json_response({"Running": runs, "ExitCode": self.code, "Pid": 0, "ContainerID": "c"})

    def _run(self, output: bytes, is_kill: bool) -> Callable[[Any], Any]:
        async def run(connection: Any) -> None:
            frame = b"\1\0\0\0" + len(output).to_bytes(4, "big") + output if output else b""
            await connection.send_all(UPGRADED + frame)
            if self.code is None and not is_kill:
                await trio.sleep_forever()

        return run


def mark_of(program: dict[str, Any]) -> str:
    return next(str(entry.partition("=")[2]) for entry in program["Env"] if entry.startswith(f"{MARK}="))


async def test_the_output_of_a_command(autojump_clock: Any) -> None:
    async with trio.open_nursery() as nursery:
        engine = Engine(nursery, output=b" 7\n")
        programs = ContainerPrograms(EngineCalls(engine.dial))
        assert await programs.output_of("c", "wc -l /queue") == "7"
        engine.code = 3
        with pytest.raises(ExecutorError, match="exit code 3: 7"):
            await programs.output_of("c", "wc -l /queue")
        await trio.sleep(1)
        assert not engine.open and not engine.killed
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("slow", ["POST /exec/0/start", ""])
async def test_nothing_runs_on_for_a_caller_that_gave_up(autojump_clock: Any, slow: str) -> None:
    """Before the engine has answered, and afterwards."""
    async with trio.open_nursery() as nursery:
        engine = Engine(nursery, slow=slow, code=None)
        programs = ContainerPrograms(EngineCalls(engine.dial))
        with trio.move_on_after(2) as limit:
            await programs.output_of("c", "sleep 1000")
        assert limit.cancelled_caught
        assert set(engine.killed) == {mark_of(engine.programs[0])}
        nursery.cancel_scope.cancel()


async def test_a_refused_start_says_why_and_leaves_no_connection(autojump_clock: Any) -> None:
    async with trio.open_nursery() as nursery:
        engine = Engine(nursery, refusal=Refusal(409, "it is paused"))
        with pytest.raises(ExecutorError, match="it is paused"):
            await ContainerPrograms(EngineCalls(engine.dial)).run("c", Program(("true",)))
        await trio.sleep(10)
        assert not engine.open
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("said", [b"", b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{"])
async def test_an_engine_that_ends_within_its_answer_is_tried_again(said: bytes) -> None:
    async def dial() -> trio.abc.HalfCloseableStream:
        ours, theirs = trio.testing.memory_stream_pair()
        await theirs.send_all(said)
        await theirs.send_eof()
        return ours

    with pytest.raises(TemporaryError):
        await EngineCalls(dial).ask("GET", "/info")


@pytest.mark.needs("engine")
async def test_a_command_that_takes_too_long_ends_in_its_container(harness: DockerHarness) -> None:
    workload = sh(harness, "sleep 1000")
    task, executor = harness.container(workload), harness.executor()
    async with started(harness, task):
        assert await executor.answer(task, "echo 7", 60) == "7"
        with pytest.raises(trio.TooSlowError):
            await executor.answer(task, "sleep 4321", 1)
        assert "4321" not in await executor.answer(task, "cat /proc/[0-9]*/cmdline | tr '\\0' ' '", 60)
