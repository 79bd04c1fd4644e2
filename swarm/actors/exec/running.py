"""Runs one program in a task of this node: the input goes in, the output comes out, and neither outlives the other."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import trio
from attrs import define

from swarm.executors.exec import Copy, Output, PlainStreams, Program, RunningProgram, RunsPrograms
from swarm.ports.network.descriptors import send_descriptor
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Inlet, Sink
from swarm.runtime.scope import to_the_end
from swarm.wire.messages.exec import EngineConnection, FindFile, ProgramInput, ProgramOutput, Wanted

PART_BYTES = 64 * 1024
Dial = Callable[[], Awaitable[trio.abc.HalfCloseableStream | None]]


async def run_here(
    wanted: Wanted,
    entrance: RunsPrograms | None,
    dial_engine: Dial,
    typed: Inlet[ProgramInput],
    sink: Sink[ProgramOutput],
    inbox: str = "",
) -> None:
    """Run it, and end it when the input or the reader of the output goes away. Raises `ExecutorError` and `SwarmError`."""
    match wanted:
        case EngineConnection():
            stream = await dial_engine()
            if stream is None:
                raise SwarmError(ErrorCode.PRECONDITION, "no Docker Engine answers on this node")
            program: RunningProgram = _Engine(stream)
        case FindFile(path=path):
            assert entrance is not None, "files are those of a task"
            return await sink.send(ProgramOutput(exit_code=0, found=await entrance.file_stat(path)))
        case Program() | Copy():
            assert entrance is not None, "programs run in a task"
            start = entrance.run_program(wanted) if isinstance(wanted, Program) else entrance.copy(wanted)
            program = await start
    try:
        early = program.lend(partial(send_descriptor, inbox)) if inbox else None
        await sink.send(ProgramOutput(early or b"", is_direct=early is not None))
        await _run(program, typed, sink)
    finally:
        await to_the_end(program.aclose)


async def _run(program: RunningProgram, typed: Inlet[ProgramInput], sink: Sink[ProgramOutput]) -> None:
    async def output(data: bytes, is_error: bool) -> None:
        await sink.send(ProgramOutput(data, is_error))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(_feed, program, typed, nursery.cancel_scope))
        code = await program.run(output)
        await sink.send(ProgramOutput(exit_code=code))
        nursery.cancel_scope.cancel()


async def _feed(program: RunningProgram, typed: Inlet[ProgramInput], whole: trio.CancelScope) -> None:
    """Pass the input on. Its end is that of the connection, and ends the program."""
    try:
        async for item in typed:
            if item.data:
                await program.send(item.data)
            if item.is_end:
                await program.send_end()
            if item.rows:
                await program.resize(item.rows, item.columns)
            if item.signal:
                await program.signal(item.signal)
    except SwarmError:
        pass  # the link has ended
    whole.cancel()


@define(eq=False)
class _Engine(PlainStreams):
    """A connection to the engine, as a program. Its client may be anywhere, and asks the engine itself for sizes and signals."""

    _stream: trio.abc.HalfCloseableStream

    async def run(self, output: Output) -> int:
        try:
            while data := await self._stream.receive_some(PART_BYTES):
                await output(bytes(data), False)
        except trio.BrokenResourceError:
            return 1
        return 0

    async def send(self, data: bytes) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):  # it has answered already
            await self._stream.send_all(data)

    async def send_end(self) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):  # the same
            await self._stream.send_eof()

    async def aclose(self) -> None:
        await trio.aclose_forcefully(self._stream)
