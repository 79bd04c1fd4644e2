"""Provides the base class for actors that listen on a socket and turn each accepted connection into a link."""

from __future__ import annotations

from abc import abstractmethod
from contextlib import AbstractAsyncContextManager
from typing import Protocol

import trio

from swarm.ports.network.net import DialError, Transport
from swarm.runtime.actor import Actor
from swarm.wire.routing.links import Links
from swarm.wire.websocket.handshake_limiter import HandshakeLimiter

ACCEPT_RETRY_DELAY_S = 0.1
"""Seconds to wait before accepting again when the process is out of file descriptors, so that open connections can close."""


class TransportListener(Protocol):
    """A listening socket that accepts incoming connections."""

    async def accept(self) -> Transport:
        """Wait for the next incoming connection and return it."""
        ...


class AcceptingActor(Actor):
    """The base class for actors that listen on a socket. Startup raises `DialError` if the socket cannot be opened."""

    def __init__(self, links: Links, pending_max: int) -> None:
        """Allow at most `pending_max` connections that have not sent their Hello message yet. At the limit, a new
        connection evicts the slowest pending connection.
        """
        self._links = links
        self._pending_max = pending_max
        self._bound = trio.Event()
        self._failure: DialError | None = None
        self._listening: trio.CancelScope
        self._unbound = trio.Event()

    @abstractmethod
    def _open_listener(self) -> AbstractAsyncContextManager[TransportListener]:
        """Return a context manager that opens the listening socket. Entering it raises `DialError` if the socket cannot
        be opened.
        """

    async def on_start(self) -> None:
        """Open the listening socket, and return only once it is open."""
        self._listening = self.job(self._listen)
        await self._bound.wait()
        if self._failure is not None:
            raise self._failure

    async def on_stop(self) -> None:
        """Stop accepting connections, and wait until the listening socket is closed."""
        self._listening.cancel()
        await self._unbound.wait()

    async def _listen(self) -> None:
        try:
            async with self._open_listener() as listener:
                self._bound.set()
                limiter = HandshakeLimiter(self._pending_max)
                while True:
                    await limiter.acquire()
                    try:
                        transport = await listener.accept()
                    except OSError:
                        limiter.release()
                        await trio.sleep(ACCEPT_RETRY_DELAY_S)
                        continue
                    self.job(self._accept, transport, limiter)
        except DialError as error:
            self._failure = error
        finally:
            # Set both events on every exit path, so that neither `on_start` nor `on_stop` waits forever after a failure.
            self._bound.set()
            self._unbound.set()

    async def _accept(self, transport: Transport, limiter: HandshakeLimiter) -> None:
        with limiter.track_handshake() as scope:
            await self._links.accept(transport)
        if scope.cancelled_caught:
            await transport.aclose()
