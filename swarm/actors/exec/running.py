"""Runs one exec process in a local task and connects its input and output streams. When either stream ends, so does the
other.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import trio
from attrs import define

from swarm.actors.exec.port_forward import forward_port
from swarm.executors.attach import ProcessInput
from swarm.executors.exec import ExecOutputCallback, ExecProcess, ExecSpec, FileCopySpec, StreamOnlyMixin, SupportsExec
from swarm.model.one_off import OneOffSpec
from swarm.model.volumes.archives import VolumeArchiveSpec
from swarm.ports.network.descriptors import send_descriptor
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Inlet, Sink
from swarm.runtime.scope import run_shielded
from swarm.wire.messages.exec import EngineConnection, ExecInput, ExecOperation, ExecOutput, FindFile, PortConnection

CHUNK_BYTES = 64 * 1024
EngineDialFunction = Callable[[], Awaitable[trio.abc.HalfCloseableStream | None]]


async def run_local_exec(
    operation: ExecOperation,
    controller: SupportsExec | None,
    dial_engine: EngineDialFunction,
    input_stream: Inlet[ExecInput],
    sink: Sink[ExecOutput],
    inbox: str = "",
) -> None:
    """Run an exec process, file operation or engine connection on this node until it ends or the client disconnects.

    Raises `ExecutorError` or `SwarmError`.
    """
    match operation:
        case EngineConnection():
            stream = await dial_engine()
            if stream is None:
                raise SwarmError(ErrorCode.PRECONDITION, "no Docker Engine is responding on this node")
            program: ExecProcess = _EngineConnectionAdapter(stream)
        case PortConnection():
            return await forward_port(operation, controller, input_stream, sink)
        case FindFile(path=path):
            assert controller is not None, "a task controller is required to look up a file"
            return await sink.send(ExecOutput(exit_code=0, found=await controller.file_stat(path)))
        case OneOffSpec():
            raise AssertionError("a one-off task must be served by `serve_one_off_client`")
        case VolumeArchiveSpec():
            raise SwarmError(ErrorCode.INVALID, "a request for a volume's files needs a manager's grant")
        case ExecSpec() | FileCopySpec():
            assert controller is not None, "a task controller is required to start an exec process"
            start = controller.run_program(operation) if isinstance(operation, ExecSpec) else controller.copy(operation)
            program = await start
    try:
        early = program.lend(partial(send_descriptor, inbox)) if inbox else None
        await sink.send(ExecOutput(early or b"", is_direct=early is not None))
        await _run_process(program, input_stream, sink)
    finally:
        await run_shielded(program.aclose)


async def _run_process(process: ExecProcess, input_stream: Inlet[ExecInput], sink: Sink[ExecOutput]) -> None:
    async def send_output(data: bytes, is_error: bool) -> None:
        await sink.send(ExecOutput(data, is_error))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(forward_input, process, input_stream, nursery.cancel_scope))
        code = await process.run(send_output)
        await sink.send(ExecOutput(exit_code=code))
        nursery.cancel_scope.cancel()


async def forward_input(process: ProcessInput, input_stream: Inlet[ExecInput], session_scope: trio.CancelScope) -> None:
    """Forward the client's input to the exec process. The input stream ends only when the client's connection closes,
    and the process is then stopped.
    """
    try:
        async for item in input_stream:
            if item.data:
                await process.send(item.data)
            if item.is_end:
                await process.send_end()
            if item.rows:
                await process.resize(item.rows, item.columns)
            if item.signal:
                await process.signal(item.signal)
    except SwarmError:
        pass  # the connection was lost
    session_scope.cancel()


@define(eq=False)
class _EngineConnectionAdapter(StreamOnlyMixin):
    """An adapter that gives an engine connection the interface of an exec process. The client sends terminal resizes
    and signals directly to the engine, not through this adapter.
    """

    _stream: trio.abc.HalfCloseableStream

    async def run(self, output: ExecOutputCallback) -> int:
        try:
            while data := await self._stream.receive_some(CHUNK_BYTES):
                await output(bytes(data), False)
        except trio.BrokenResourceError:
            return 1
        return 0

    async def send(self, data: bytes) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):  # the engine has already responded
            await self._stream.send_all(data)

    async def send_end(self) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):  # the engine has already responded
            await self._stream.send_eof()

    async def aclose(self) -> None:
        await trio.aclose_forcefully(self._stream)
