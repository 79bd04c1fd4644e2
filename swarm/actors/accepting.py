"""The start, the end and the loop of an actor that listens: each connection becomes a link."""

from __future__ import annotations

from abc import abstractmethod
from contextlib import AbstractAsyncContextManager
from typing import Protocol

import trio

from swarm.ports.network.net import DialError, Transport
from swarm.runtime.actor import Actor
from swarm.wire.routing.links import Links
from swarm.wire.websocket.handshake_limiter import HandshakeLimiter

ACCEPT_RETRY_S = 0.1
"""Seconds until the next attempt when this process has no descriptors left: open connections must end first."""


class Accepts(Protocol):
    """An open socket."""

    async def accept(self) -> Transport:
        """The next connection."""
        ...


class AcceptingActor(Actor):
    """Base of actors that listen. A failed start raises `DialError`."""

    def __init__(self, links: Links, pending_max: int) -> None:
        """At most `pending_max` connections may be without a Hello. One more makes the slowest give way."""
        self._links = links
        self._pending_max = pending_max
        self._bound = trio.Event()
        self._failure: DialError | None = None
        self._listening: trio.CancelScope
        self._unbound = trio.Event()

    @abstractmethod
    def _open(self) -> AbstractAsyncContextManager[Accepts]:
        """The socket, for as long as the context lasts. Raises `DialError` if it cannot be opened."""

    async def started(self) -> None:
        """Open the socket. It is open once this returns."""
        self._listening = self.job(self._listen)
        await self._bound.wait()
        if self._failure is not None:
            raise self._failure

    async def stopping(self) -> None:
        """Accept no new connections."""
        self._listening.cancel()
        await self._unbound.wait()

    async def _listen(self) -> None:
        try:
            async with self._open() as listener:
                self._bound.set()
                limiter = HandshakeLimiter(self._pending_max)
                while True:
                    await limiter.acquire()
                    try:
                        transport = await listener.accept()
                    except OSError:
                        limiter.release()
                        await trio.sleep(ACCEPT_RETRY_S)
                        continue
                    self.job(self._accept, transport, limiter)
        except DialError as error:
            self._failure = error
        finally:
            self._bound.set()
            self._unbound.set()

    async def _accept(self, transport: Transport, limiter: HandshakeLimiter) -> None:
        with limiter.track_handshake() as scope:
            await self._links.accept(transport)
        if scope.cancelled_caught:
            await transport.aclose()
