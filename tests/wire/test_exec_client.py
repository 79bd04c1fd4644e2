"""Tests the CLI's client for exec processes: input, output, exit code, and errors from the daemon."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest
import trio

from swarm.executors.exec import ExecSpec
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Caller, Sink
from swarm.runtime.turn import StreamTurn
from swarm.wire.exec_client import OUTPUT_WINDOW_CHUNKS, ExecClient
from swarm.wire.messages.exec import ExecInput, ExecOutput, ReadExecInput, RunExec
from tests.wire.daemons import daemon

pytestmark = pytest.mark.integration

CAT = ExecSpec(("cat",), has_input=True)
PARTS = [bytes([number]) * 1000 for number in range(5 * OUTPUT_WINDOW_CHUNKS)]


class Cat(Actor):
    """A fake exec actor that echoes its input. Only the task `web.1` exists."""

    @handles(RunExec)
    def run(self, request: RunExec, turn: StreamTurn[ExecOutput]) -> None:
        if request.who != "web.1":
            raise SwarmError(ErrorCode.NOT_FOUND, "there is no such task")
        self.job(self._copy, request.session, turn.caller, turn.sink)

    async def _copy(self, session: str, caller: Caller, sink: Sink[ExecOutput]) -> None:
        assert caller.reach is not None
        await sink.send(ExecOutput())
        async with caller.reach("exec").stream(ReadExecInput(session), window=4) as typed:
            async for item in typed:
                if item.is_end:
                    break
                await sink.send(ExecOutput(item.data))
        await sink.send(ExecOutput(exit_code=3))
        sink.close()


def run_echo_session(path: str) -> tuple[list[bytes], int | None]:
    """Send `PARTS` to the exec process, and return its output and exit code."""
    with ExecClient(path) as client:
        client.start("web.1", CAT)
        assert client.fileno() > 0 and not client.accepts_input
        assert client.next_output() == ExecOutput() and client.has_begun
        got = []
        for part in PARTS:
            while not client.accepts_input:
                client.wait()
            client.send(ExecInput(part))
            item = client.next_output()
            assert item is not None
            got.append(item.data)
        while not client.accepts_input:
            client.wait()
        client.send(ExecInput(is_end=True))
        last = client.next_output()
        assert last is not None and client.next_output() is None and client.has_ended
        return got, last.exit_code


def get_unknown_task_error(path: str) -> SwarmError:
    with ExecClient(path) as client, pytest.raises(SwarmError) as caught:
        client.start("nobody", CAT)
        client.next_output()
    return caught.value


async def test_exec_streams_input_and_output_and_ends_with_exit_code(tmp_path: Path) -> None:
    path = str(tmp_path / "swarm.sock")
    async with daemon(path) as (node, _):
        await node.start("exec", Cat())
        with trio.fail_after(60):
            run = partial(trio.to_thread.run_sync, abandon_on_cancel=True)
            assert await run(run_echo_session, path) == (PARTS, 3)
            error = await run(get_unknown_task_error, path)
    assert (error.code, error.text) == (ErrorCode.NOT_FOUND, "there is no such task")


async def test_exec_fails_with_unavailable_when_daemon_stops(tmp_path: Path) -> None:
    path = str(tmp_path / "swarm.sock")
    said = trio.Event()

    def wait_for_the_end() -> str:
        with ExecClient(path) as client, pytest.raises(SwarmError) as caught:
            client.start("web.1", CAT)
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
