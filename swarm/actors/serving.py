"""Opens the listening sockets of an HTTP server and shuts them down gracefully.

A socket that cannot be opened is retried every few seconds. At shutdown, in-flight requests are answered first.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import TypeAlias

import trio
from attrs import define, field

from swarm.http.server import HttpServer
from swarm.ports.network.net import DialError

log = logging.getLogger(__name__)

LISTEN_RETRY_DELAY_S = 10.0
DRAIN_TIMEOUT_S = 2.0
"""Seconds to wait for in-flight HTTP responses when the node shuts down. The request that triggered the shutdown may
itself still be waiting for its response.
"""

SocketOpener: TypeAlias = Callable[[], AbstractAsyncContextManager["trio.abc.Listener[trio.abc.HalfCloseableStream]"]]


@define(eq=False)
class ServedSocket:
    """A socket that is being served, or that will be served as soon as it can be opened."""

    open: SocketOpener
    tried: trio.Event = field(factory=trio.Event)
    failure: DialError | None = None
    """The error from the last attempt to open the socket, or None if that attempt succeeded."""
    accepting: trio.CancelScope = field(factory=trio.CancelScope)
    closed: trio.Event = field(factory=trio.Event)


class HttpListeners:
    """The listening sockets of the HTTP server `server`.

    `job` runs a function until the returned scope is canceled. `log_prefix` starts the warning that is logged when a
    socket cannot be opened.
    """

    def __init__(self, server: HttpServer, job: Callable[..., trio.CancelScope], log_prefix: str) -> None:
        self._server = server
        self._job = job
        self._log_prefix = log_prefix
        self._sockets: dict[ServedSocket, trio.CancelScope] = {}

    async def open(self, socket: ServedSocket) -> None:
        """Start serving a socket. Return after the first attempt to open it, whether or not that succeeded."""
        self._sockets[socket] = self._job(self._serve, socket)
        await socket.tried.wait()

    async def close(self, socket: ServedSocket) -> None:
        """Stop accepting connections on the socket. Existing connections stay open."""
        socket.accepting.cancel()
        await socket.closed.wait()

    async def shut_down(self) -> None:
        """Close all sockets and connections, after waiting at most `DRAIN_TIMEOUT_S` for in-flight requests."""
        for socket in self._sockets:
            socket.accepting.cancel()
        with trio.move_on_after(DRAIN_TIMEOUT_S):
            await self._server.wait_for_pending_responses()
        for job in self._sockets.values():
            job.cancel()

    async def _serve(self, socket: ServedSocket) -> None:
        # The nursery is outside the `accepting` scope, so that closing the socket does not cancel open connections.
        async with trio.open_nursery() as connections:
            with socket.accepting:
                await self._accept(socket, connections)
            socket.closed.set()

    async def _accept(self, socket: ServedSocket, connections: trio.Nursery) -> None:
        while True:
            try:
                async with socket.open() as listener:
                    socket.failure = None
                    socket.tried.set()
                    await self._server.serve(listener, connections)
            except DialError as error:
                if str(error) != str(socket.failure):
                    log.warning("%s: %s", self._log_prefix, error)
                socket.failure = error
                socket.tried.set()
            await trio.sleep(LISTEN_RETRY_DELAY_S)
