"""An asynchronous link from a client program to the local daemon, for programs that wait for several things at once.

It uses one Unix socket connection, which carries any number of concurrent calls and streams. Commands that make one
request at a time use `wire/client.py`, which needs no event loop.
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
from swarm.ports.storage.default_paths import CONTEXT_SCHEME
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request, Subscribe
from swarm.runtime.ref import DEFAULT_STREAM_WINDOW
from swarm.wire.calls import IncomingCall, RequestHandler
from swarm.wire.client import NoDaemon, make_connect_error
from swarm.wire.codec import get_declaration
from swarm.wire.connection import Connection
from swarm.wire.local import LocalTransport
from swarm.wire.mux.frames import Frame
from swarm.wire.remote import RemoteStream
from swarm.wire.routing.link import SINGLE_LANE, Link

R = TypeVar("R")
T = TypeVar("T")


class DaemonLink:
    """A client program's link to the daemon. Calls raise `SwarmError`, with UNAVAILABLE once the link has closed."""

    def __init__(self, link: Link) -> None:
        self._link = link

    @property
    def is_open(self) -> bool:
        """Whether calls can be made."""
        return self._link.is_open

    async def wait_closed(self) -> None:
        """Wait until the link has closed."""
        await self._link.wait_closed()

    async def ask(self, request: Request[R], *, timeout_s: float) -> R:
        return await self._link.ref(get_declaration(request).to).ask(request, timeout_s=timeout_s)

    def stream(self, request: Subscribe[T], *, window: int = DEFAULT_STREAM_WINDOW) -> RemoteStream[T]:
        """Return a context manager that yields the stream's items. Exiting it cancels the stream."""
        return self._link.ref(get_declaration(request).to).stream(request, window=window)


@asynccontextmanager
async def open_daemon_link(
    path: str, handler: RequestHandler | None = None, *, in_order: bool = False
) -> AsyncIterator[DaemonLink]:
    """Open a link to the daemon whose socket is at `path`. Raises `NoDaemon`, or DENIED for another user's socket.

    `handler` serves the daemon's requests to the program, such as for input. By default they are rejected.
    For a login, `in_order` is passed to `dial_any_manager`.
    """
    stream = await _connect_to_daemon(path, in_order=in_order)
    async with open_link_over_transport(LocalTransport(stream), path, handler) as link:
        yield link


@asynccontextmanager
async def open_link_over_transport(
    transport: Transport, address: str, handler: RequestHandler | None = None
) -> AsyncIterator[DaemonLink]:
    """Open a link to the daemon over an established transport."""
    async with trio.open_nursery() as nursery:
        owner = _ClientLinkOwner(nursery, handler)
        session = f"{os.getpid()}-{id(owner)}-{monotonic_seconds()}"
        link = Link(owner, LOCAL, address, session, is_dialer=True, is_single_lane=True)
        owner.start_connection(link, link.add_connection(SINGLE_LANE), transport, ())
        try:
            yield DaemonLink(link)
        finally:
            link.close("the client has exited")
            nursery.cancel_scope.cancel()


async def _connect_to_daemon(path: str, *, in_order: bool) -> trio.SocketStream:
    if path.startswith(CONTEXT_SCHEME):
        from swarm.wire.login_connection import connect_to_context

        context = path.removeprefix(CONTEXT_SCHEME)
        connection = await threads.run_sync(lambda: connect_to_context(context, in_order=in_order))
        return trio.SocketStream(trio.socket.from_stdlib_socket(connection))
    try:
        stream = await trio.open_unix_socket(path)
    except (OSError, ValueError) as error:
        raise make_connect_error(path, error) from None
    try:
        stream.socket.getpeername()
    except OSError:  # Linux fails at once if the backlog is full, and trio mistakes that for a successful connection
        await trio.aclose_forcefully(stream)
        raise NoDaemon(path, "the daemon is not accepting connections") from None
    return stream


class _ClientLinkOwner:
    """The client program's side of the link."""

    node_id = ""
    role = PeerRole.LOCAL

    def __init__(self, nursery: trio.Nursery, handler: RequestHandler | None) -> None:
        self.clock: Clock = SystemClock()
        self.handler: RequestHandler = handler or self
        self._nursery = nursery

    def handle(self, incoming: IncomingCall) -> None:
        """Reject the call."""
        incoming.fail(SwarmError(ErrorCode.NOT_FOUND, "this client does not accept calls"))

    def start_connection(
        self, link: Link, connection: Connection, transport: Transport, initial_frames: Sequence[Frame]
    ) -> None:

        async def run_connection() -> None:
            link.on_connection_started()
            link.on_connection_stopped(await connection.run(transport, initial_frames))

        self._nursery.start_soon(run_connection)

    def dial_lane(self, link: Link, connection: Connection) -> None:
        """Fail unconditionally. This is never called, because the link has a single lane."""
        raise AssertionError
