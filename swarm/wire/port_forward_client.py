"""The client's side of port forwarding: each TCP connection is one exec session, and all sessions share one link.

Every session has its own flow control in both directions, so a stalled connection does not hold up the others.
"""

from __future__ import annotations

from contextlib import suppress

import trio
from attrs import define, field

from swarm.ports.entropy import Entropy
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.calls import IncomingCall
from swarm.wire.codec import decode_message, encode_reply, get_declaration
from swarm.wire.local_link import DaemonLink
from swarm.wire.messages.exec import PORT_CHUNK_BYTES, ExecInput, PortConnection, ReadExecInput, RunExec

WINDOW_CHUNKS = 16
CONNECTIONS_MAX = 64
"""The maximum number of concurrent connections. If all of them stall, they fill half of what a link may buffer."""
_READ_INPUT_DECLARATION = get_declaration(ReadExecInput(""))


@define(eq=False)
class PortForwardClient:
    """Forwards connections to the ports of one target. It must be the `RequestHandler` of the links that it is given."""

    target: str
    """The service, slot or task. The daemon resolves it again for each connection."""
    _entropy: Entropy
    _sessions: dict[str, trio.MemorySendChannel[IncomingCall]] = field(factory=dict)
    """The channel on which each open session receives the daemon's request for its input."""

    def handle(self, incoming: IncomingCall) -> None:
        """Pass the daemon's request for a session's input to that session, and reject any other call."""
        channel = None
        if incoming.open.tag == _READ_INPUT_DECLARATION.tag:
            channel = self._sessions.pop(decode_message(_READ_INPUT_DECLARATION, incoming.open.body).session, None)
        if channel is None:
            incoming.fail(SwarmError(ErrorCode.NOT_FOUND, "this client has no such connection"))
        else:
            channel.send_nowait(incoming)

    async def check(self, link: DaemonLink, port: int) -> None:
        """Raise `SwarmError` unless the caller may forward this port, and a task is running on a node that supports it."""
        session = self._entropy.new()
        self._sessions[session], _ = trio.open_memory_channel[IncomingCall](1)
        try:
            async with link.stream(RunExec(self.target, PortConnection(port, is_check=True), session)) as output:
                async for _item in output:
                    pass
        finally:
            self._sessions.pop(session, None)

    async def forward(self, link: DaemonLink, port: int, local: trio.abc.HalfCloseableStream) -> bool:
        """Relay a local connection to the task's port. Return True if the task ended its output normally, and False if
        either side reset the connection.

        Raises `SwarmError`, possibly in an exception group, if the request is refused or the link fails.
        """
        session, is_complete = self._entropy.new(), False
        self._sessions[session], input_requests = trio.open_memory_channel[IncomingCall](1)
        request = RunExec(self.target, PortConnection(port), session)
        try:
            async with link.stream(request, window=WINDOW_CHUNKS) as output, trio.open_nursery() as nursery:
                nursery.start_soon(_send_input, input_requests, local, nursery.cancel_scope)
                with suppress(trio.BrokenResourceError):  # the local peer has reset the connection
                    async for item in output:
                        if item.data:
                            await local.send_all(item.data)
                        if item.exit_code == 0:
                            is_complete = True
                            await local.send_eof()
                nursery.cancel_scope.cancel()
        finally:
            self._sessions.pop(session, None)
        return is_complete


async def _send_input(
    input_requests: trio.MemoryReceiveChannel[IncomingCall],
    local: trio.abc.HalfCloseableStream,
    session_scope: trio.CancelScope,
) -> None:
    """Send the local peer's data once the daemon asks for it. The stream stays open after the end of the data."""
    incoming = await input_requests.receive()
    while True:
        try:
            data = bytes(await local.receive_some(PORT_CHUNK_BYTES))
        except trio.BrokenResourceError:
            session_scope.cancel()
            return
        try:
            await incoming.send(encode_reply(_READ_INPUT_DECLARATION, ExecInput(data, is_end=not data)))
        except trio.BrokenResourceError:
            return  # the task has stopped reading, but its output may still be on the way
        if not data:
            return
