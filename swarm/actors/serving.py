"""Opens the sockets of an HTTP server, and closes them in order.

A socket that cannot be opened is tried again every few seconds. At the end, the requests that have arrived get their
answers first.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import TypeAlias

import trio
from attrs import define, field

from swarm.http.server import Server
from swarm.ports.network.net import DialError

log = logging.getLogger(__name__)

LISTEN_RETRY_S = 10.0
FAREWELL_S = 2.0
"""Seconds for sending answers when the node ends; one of them may be the answer to the request that ended it."""

OpenSocket: TypeAlias = Callable[[], AbstractAsyncContextManager["trio.abc.Listener[trio.abc.HalfCloseableStream]"]]


@define(eq=False)
class Socket:
    """A socket that is served, or will be when it can be opened."""

    open: OpenSocket
    tried: trio.Event = field(factory=trio.Event)
    failure: DialError | None = None
    """Why the last attempt to open it failed."""
    accepting: trio.CancelScope = field(factory=trio.CancelScope)
    closed: trio.Event = field(factory=trio.Event)


class Serving:
    """Serves `server` at sockets. `job` runs a function until its scope is cancelled; `what` begins the warning about a
    socket that cannot be opened."""

    def __init__(self, server: Server, job: Callable[..., trio.CancelScope], what: str) -> None:
        self._server = server
        self._job = job
        self._what = what
        self._sockets: dict[Socket, trio.CancelScope] = {}

    async def open(self, socket: Socket) -> None:
        """Serve a socket from now on. Returns when it was tried once."""
        self._sockets[socket] = self._job(self._serve, socket)
        await socket.tried.wait()

    async def close(self, socket: Socket) -> None:
        """Accept no more connections there. Those that are open stay."""
        socket.accepting.cancel()
        await socket.closed.wait()

    async def end(self) -> None:
        """Close everything. Requests that have arrived are answered, for `FAREWELL_S` at most."""
        for socket in self._sockets:
            socket.accepting.cancel()
        with trio.move_on_after(FAREWELL_S):
            await self._server.answered()
        for job in self._sockets.values():
            job.cancel()

    async def _serve(self, socket: Socket) -> None:
        async with trio.open_nursery() as connections:
            with socket.accepting:
                await self._accept(socket, connections)
            socket.closed.set()

    async def _accept(self, socket: Socket, connections: trio.Nursery) -> None:
        while True:
            try:
                async with socket.open() as listener:
                    socket.failure = None
                    socket.tried.set()
                    await self._server.serve(listener, connections)
            except DialError as error:
                if str(error) != str(socket.failure):
                    log.warning("%s: %s", self._what, error)
                socket.failure = error
                socket.tried.set()
            await trio.sleep(LISTEN_RETRY_S)
