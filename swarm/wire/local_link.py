"""A program's link to the daemon of its machine, for programs that wait for several things at once.

It has one connection over the unix socket, on which any number of calls and streams run side by side. Commands that ask one
thing after the other use `wire/client.py`, which needs no event loop.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import TypeVar

import trio

from swarm.ca.identity import LOCAL, PeerRole
from swarm.ports import threads
from swarm.ports.clock import Clock, SystemClock, monotonic_seconds
from swarm.ports.network.net import Transport
from swarm.ports.storage.default_paths import SCHEME
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request, Subscribe
from swarm.wire.calls import Incoming, RequestHandler
from swarm.wire.client import NoDaemon, why_not_connected
from swarm.wire.codec import declaration
from swarm.wire.connection import Connection
from swarm.wire.local import LocalTransport
from swarm.wire.mux.frames import Frame
from swarm.wire.remote import RemoteStream
from swarm.wire.routing.link import SINGLE, Link

R = TypeVar("R")
T = TypeVar("T")


class DaemonLink:
    """The daemon, as a program asks it. Calls raise `SwarmError`, UNAVAILABLE once the link has ended."""

    def __init__(self, link: Link) -> None:
        self._link = link

    @property
    def is_open(self) -> bool:
        """Whether calls can be made."""
        return self._link.is_open

    async def closed(self) -> None:
        """Wait until the link has ended."""
        await self._link.closed()

    async def ask(self, request: Request[R], *, timeout_s: float) -> R:
        return await self._link.ref(declaration(request).to).ask(request, timeout_s=timeout_s)

    def stream(self, request: Subscribe[T]) -> RemoteStream[T]:
        """A context with the stream's items. Leaving it ends the stream."""
        return self._link.ref(declaration(request).to).stream(request)


@asynccontextmanager
async def open_daemon(path: str, handler: RequestHandler | None = None) -> AsyncIterator[DaemonLink]:
    """A link to the daemon whose socket is at `path`. Raises `NoDaemon`, or DENIED for another user's socket.

    `handler` answers what the daemon asks of the program, such as input; by default nothing does."""
    async with link_over(LocalTransport(await _connect(path)), path, handler) as link:
        yield link


@asynccontextmanager
async def link_over(
    transport: Transport, address: str, handler: RequestHandler | None = None
) -> AsyncIterator[DaemonLink]:
    """The link to the daemon at the other end of a connection."""
    async with trio.open_nursery() as nursery:
        owner = _Program(nursery, handler)
        session = f"{os.getpid()}-{id(owner)}-{monotonic_seconds()}"
        link = Link(owner, LOCAL, address, session, dialler=True, single=True)
        owner.carry(link, link.add(SINGLE), transport, ())
        try:
            yield DaemonLink(link)
        finally:
            link.close("the program has ended")
            nursery.cancel_scope.cancel()


async def _connect(path: str) -> trio.SocketStream:
    if path.startswith(SCHEME):
        from swarm.wire import relay

        connection = await threads.run_sync(relay.connect, path.removeprefix(SCHEME))
        return trio.SocketStream(trio.socket.from_stdlib_socket(connection))
    try:
        stream = await trio.open_unix_socket(path)
    except (OSError, ValueError) as error:
        raise why_not_connected(path, error) from None
    try:
        stream.socket.getpeername()
    except OSError:  # Linux does not wait for room in a full backlog, and trio takes its refusal for a connection
        await trio.aclose_forcefully(stream)
        raise NoDaemon(path, "it does not take connections") from None
    return stream


class _Program:
    """This side of the link."""

    node_id = ""
    role = PeerRole.LOCAL

    def __init__(self, nursery: trio.Nursery, handler: RequestHandler | None) -> None:
        self.clock: Clock = SystemClock()
        self.handler: RequestHandler = handler or self
        self._nursery = nursery

    def handle(self, incoming: Incoming) -> None:
        """Refuse a call."""
        incoming.fail(SwarmError(ErrorCode.NOT_FOUND, "a program answers no calls"))

    def carry(self, link: Link, connection: Connection, transport: Transport, first: Sequence[Frame]) -> None:

        async def run() -> None:
            link.started()
            link.stopped(await connection.run(transport, first))

        self._nursery.start_soon(run)

    def dial_lane(self, link: Link, connection: Connection) -> None:
        """Cannot happen: the link has a single lane."""
        raise AssertionError
