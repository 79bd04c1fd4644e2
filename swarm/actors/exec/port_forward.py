"""Carries one TCP connection to a port of a local task over the two streams of an exec session."""

from __future__ import annotations

from contextlib import suppress

import trio

from swarm.executors.port_forward import SupportsPortForward
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Inlet, Sink
from swarm.wire.messages.exec import PORT_CHUNK_BYTES, ExecInput, ExecOutput, PortConnection

PORT_MAX = 65535


async def forward_port(
    request: PortConnection, controller: object, input_stream: Inlet[ExecInput], sink: Sink[ExecOutput]
) -> None:
    """Relay a connection until both directions have ended, the task resets it, or the client disconnects.

    Raises `ExecutorError` or `SwarmError` if the connection cannot be opened.
    """
    if not 1 <= request.port <= PORT_MAX:
        raise SwarmError(ErrorCode.INVALID, f"a port must be between 1 and {PORT_MAX}")
    if not isinstance(controller, SupportsPortForward):
        raise SwarmError(ErrorCode.PRECONDITION, "the task's executor does not support port forwarding")
    if request.is_check:
        await sink.send(ExecOutput(exit_code=0))
        return
    async with await controller.connect_to_port(request.port) as connection, trio.open_nursery() as nursery:
        await sink.send(ExecOutput())
        nursery.start_soon(_copy_input, input_stream, connection, nursery.cancel_scope)
        try:
            while data := await connection.receive_some(PORT_CHUNK_BYTES):
                await sink.send(ExecOutput(bytes(data)))
            await sink.send(ExecOutput(exit_code=0))
        except trio.BrokenResourceError:
            nursery.cancel_scope.cancel()


async def _copy_input(
    input_stream: Inlet[ExecInput], connection: trio.abc.HalfCloseableStream, session_scope: trio.CancelScope
) -> None:
    """Copy the client's data to the task, up to its end. Cancel the session if the client disconnects before that."""
    try:
        with suppress(SwarmError):
            async for item in input_stream:
                await connection.send_all(item.data)
                if item.is_end:
                    await connection.send_eof()
                    return
    except trio.BrokenResourceError:
        return  # the task has stopped reading, but what it has sent so far must still reach the client
    session_scope.cancel()
