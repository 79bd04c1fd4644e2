"""A connection to the container engine of another node, over the streams of a program."""

from __future__ import annotations

from contextlib import AsyncExitStack, suppress

import trio
from attrs import define, field

from swarm.actors.context import NodeContext
from swarm.actors.exec.messages import OfferInput
from swarm.model.ids import NodeId, TaskId
from swarm.runtime.errors import SwarmError
from swarm.runtime.stream import StreamBuffer
from swarm.wire.messages.exec import EngineConnection, ProgramInput, ProgramOutput, RunThere

PART_BYTES = 64 * 1024
WINDOW = 16


@define(eq=False)
class TunnelStream(trio.abc.HalfCloseableStream):
    """The connection, as if the engine were here."""

    _input: StreamBuffer[ProgramInput]
    _output: StreamBuffer[ProgramOutput]
    _rest: bytes = field(default=b"", repr=False)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send the data. Waits while the engine does not read."""
        for start in range(0, len(data), PART_BYTES):
            await self._input.send(ProgramInput(bytes(data[start : start + PART_BYTES])))

    async def wait_send_all_might_not_block(self) -> None:
        """Nobody needs to know: what waits, waits in `send_all`."""
        await trio.lowlevel.checkpoint()

    async def send_eof(self) -> None:
        await self._input.send(ProgramInput(is_end=True))

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """The next bytes; empty at the end."""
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
        """End both directions."""
        self._input.close()
        self._output.leave()
        await trio.lowlevel.checkpoint()


async def dial_engine_of(node: NodeContext, there: NodeId) -> TunnelStream | None:
    """A connection to that node's engine. None when the node is not connected, or has none."""
    ref = node.router.own("exec")
    if ref is None:
        return None
    session = node.entropy.new()
    typed: StreamBuffer[ProgramInput] = StreamBuffer(WINDOW)
    with suppress(SwarmError, trio.EndOfChannel):
        async with AsyncExitStack() as opened:  # a client that gives up leaves no connection behind
            opened.callback(typed.close)
            await ref.tell(OfferInput(session, typed))
            wanted = RunThere(there, TaskId(""), EngineConnection(), session)
            output = await opened.enter_async_context(ref.stream(wanted, window=WINDOW))
            assert isinstance(output, StreamBuffer), "the actor is on this node"
            await output.receive()
            opened.pop_all()
            return TunnelStream(typed, output)
    return None
