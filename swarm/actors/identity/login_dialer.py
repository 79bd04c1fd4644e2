"""Connects a user who has no certificate yet to a manager, at `HOST:PORT` or at an SSH address."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio
from attrs import define

from swarm.actors.identity.join import AnonymousDialer
from swarm.model.ssh import SSH_SCHEME
from swarm.model.ssh_routes import parse_route
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.calls import IncomingCall
from swarm.wire.routing.link import Link
from swarm.wire.routing.links import open_links
from swarm.wire.ssh_dial import connect_by_route
from swarm.wire.websocket.net import open_net
from swarm.wire.websocket.streams import ByteStream, TcpStreams


@asynccontextmanager
async def open_login_dialer(clock: Clock, entropy: Entropy) -> AsyncIterator[AnonymousDialer]:
    """Yield a dialer that makes one connection at a time."""
    streams = _PreparedStreams()
    async with (
        open_net(streams=streams) as net,
        open_links(net, RefusingHandler(), clock=clock, entropy=entropy) as links,
    ):
        yield _LoginDialer(net, links, streams)


class _PreparedStreams(TcpStreams):
    """TCP streams, unless the next stream has been opened already."""

    prepared: ByteStream | None = None

    async def connect(self, host: str, port: int) -> ByteStream:
        stream, self.prepared = self.prepared, None
        return await super().connect(host, port) if stream is None else stream


@define
class _LoginDialer(AnonymousDialer):
    _streams: _PreparedStreams

    async def dial(self, address: str, *, timeout_s: float) -> Link:
        if not address.startswith(SSH_SCHEME):
            return await super().dial(address, timeout_s=timeout_s)
        ssh_address = parse_route(address)
        # This call blocks, because `ssh` may ask questions only on the main thread. Nothing else is running yet.
        self._streams.prepared = trio.SocketStream(trio.socket.from_stdlib_socket(connect_by_route(ssh_address)))
        try:
            return await super().dial(ssh_address.manager, timeout_s=timeout_s)
        finally:
            if unused := self._streams.prepared:
                self._streams.prepared = None
                await trio.aclose_forcefully(unused)


class RefusingHandler:
    """A `RequestHandler` for a client, which refuses every incoming call."""

    def handle(self, incoming: IncomingCall) -> None:
        """Refuse the call."""
        incoming.fail(SwarmError(ErrorCode.NOT_FOUND, "this client does not accept calls"))
