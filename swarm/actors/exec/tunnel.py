"""Tunnels a connection to another node's Docker Engine over the streams of an exec session."""

from __future__ import annotations

from contextlib import AsyncExitStack, suppress

import trio
from attrs import define, field

from swarm.actors.context import NodeContext
from swarm.actors.exec.messages import RegisterExecInput
from swarm.model.ids import NodeId, TaskId
from swarm.runtime.errors import SwarmError
from swarm.runtime.stream import StreamBuffer
from swarm.wire.messages.exec import EngineConnection, ExecInput, ExecOutput, RunExecOnNode

CHUNK_BYTES = 64 * 1024
TUNNEL_WINDOW_CHUNKS = 16


@define(eq=False)
class TunnelStream(trio.abc.HalfCloseableStream):
    """A connection to a remote Docker Engine, presented as a local stream."""

    _input: StreamBuffer[ExecInput]
    _output: StreamBuffer[ExecOutput]
    _rest: bytes = field(default=b"", repr=False)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send the data, blocking while the engine is not reading."""
        for start in range(0, len(data), CHUNK_BYTES):
            await self._input.send(ExecInput(bytes(data[start : start + CHUNK_BYTES])))

    async def wait_send_all_might_not_block(self) -> None:
        """Return at once; `send_all` applies the backpressure."""
        await trio.lowlevel.checkpoint()

    async def send_eof(self) -> None:
        await self._input.send(ExecInput(is_end=True))

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Return the next bytes from the engine, or empty bytes at EOF."""
        while not self._rest:
            try:
                item = await self._output.receive()
            except trio.EndOfChannel:
                return b""
            except SwarmError as error:
                raise trio.BrokenResourceError(error.text) from None
            if item.exit_code is not None:
                return b""
            self._rest = item.data
        data, self._rest = self._rest[:max_bytes], self._rest[max_bytes:] if max_bytes else b""
        return data

    async def aclose(self) -> None:
        """Close both directions."""
        self._input.close()
        self._output.close_reader()
        await trio.lowlevel.checkpoint()


async def dial_remote_engine(node: NodeContext, remote_node_id: NodeId) -> TunnelStream | None:
    """Connect to another node's Docker Engine. Return None if the node is not connected or has no engine."""
    ref = node.router.find_local_actor("exec")
    if ref is None:
        return None
    session = node.entropy.new()
    typed: StreamBuffer[ExecInput] = StreamBuffer(TUNNEL_WINDOW_CHUNKS)
    with suppress(SwarmError, trio.EndOfChannel):
        async with AsyncExitStack() as opened:  # clean up if the client is canceled before the tunnel is open
            opened.callback(typed.close)
            await ref.tell(RegisterExecInput(session, typed))
            request = RunExecOnNode(remote_node_id, TaskId(""), EngineConnection(), session)
            output = await opened.enter_async_context(ref.stream(request, window=TUNNEL_WINDOW_CHUNKS))
            assert isinstance(output, StreamBuffer), "expected a local stream, since the exec actor is on this node"
            # The first item confirms that the engine accepted the connection.
            await output.receive()
            opened.pop_all()
            return TunnelStream(typed, output)
    return None
