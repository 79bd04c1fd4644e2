"""A program in a task, from the command line's side: its input, its output, its end, and the daemon's refusals."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest
import trio

from swarm.executors.exec import Program
from swarm.runtime.actor import Actor, on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Caller, Sink
from swarm.runtime.turn import StreamTurn
from swarm.wire.exec_client import WINDOW, ProgramClient
from swarm.wire.messages.exec import ProgramInput, ProgramOutput, ReadInput, RunProgram
from tests.wire.daemons import daemon

pytestmark = pytest.mark.integration

CAT = Program(("cat",), has_input=True)
PARTS = [bytes([number]) * 1000 for number in range(5 * WINDOW)]


class Cat(Actor):
    """Sends back what it reads. Knows only the task `web.1`."""

    @on(RunProgram)
    def run(self, request: RunProgram, turn: StreamTurn[ProgramOutput]) -> None:
        if request.who != "web.1":
            raise SwarmError(ErrorCode.NOT_FOUND, "there is no such task")
        self.job(self._copy, request.session, turn.caller, turn.sink)

    async def _copy(self, session: str, caller: Caller, sink: Sink[ProgramOutput]) -> None:
        assert caller.reach is not None
        await sink.send(ProgramOutput())
        async with caller.reach("exec").stream(ReadInput(session), window=4) as typed:
            async for item in typed:
                if item.is_end:
                    break
                await sink.send(ProgramOutput(item.data))
        await sink.send(ProgramOutput(exit_code=3))
        sink.close()


def echoed(path: str) -> tuple[list[bytes], int | None]:
    """What comes back of `PARTS`, and the exit code."""
    with ProgramClient(path) as client:
        client.begin("web.1", CAT)
        assert client.fileno() > 0 and not client.takes_input
        assert client.next_output() == ProgramOutput() and client.has_begun
        got = []
        for part in PARTS:
            while not client.takes_input:
                client.wait()
            client.send(ProgramInput(part))
            item = client.next_output()
            assert item is not None
            got.append(item.data)
        while not client.takes_input:
            client.wait()
        client.send(ProgramInput(is_end=True))
        last = client.next_output()
        assert last is not None and client.next_output() is None and client.has_ended
        return got, last.exit_code


def refused(path: str) -> SwarmError:
    with ProgramClient(path) as client, pytest.raises(SwarmError) as caught:
        client.begin("nobody", CAT)
        client.next_output()
    return caught.value


async def test_input_and_output_pass_and_the_exit_code_ends_them(tmp_path: Path) -> None:
    path = str(tmp_path / "swarm.sock")
    async with daemon(path) as (node, _):
        await node.start("exec", Cat())
        with trio.fail_after(60):
            run = partial(trio.to_thread.run_sync, abandon_on_cancel=True)
            assert await run(echoed, path) == (PARTS, 3)
            error = await run(refused, path)
    assert (error.code, error.text) == (ErrorCode.NOT_FOUND, "there is no such task")


async def test_a_daemon_that_stops_ends_the_program(tmp_path: Path) -> None:
    path = str(tmp_path / "swarm.sock")
    said = trio.Event()

    def wait_for_the_end() -> str:
        with ProgramClient(path) as client, pytest.raises(SwarmError) as caught:
            client.begin("web.1", CAT)
            client.next_output()
            trio.from_thread.run_sync(said.set)
            while client.next_output() is not None:
                pass
        return caught.value.code.value

    codes = []

    async def run() -> None:
        codes.append(await trio.to_thread.run_sync(wait_for_the_end, abandon_on_cancel=True))

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery, daemon(path) as (node, _):
            await node.start("exec", Cat())
            nursery.start_soon(run)
            await said.wait()
    assert codes == [ErrorCode.UNAVAILABLE.value]
