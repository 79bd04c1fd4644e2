"""Simulates the socket on which a host's daemon serves Docker clients."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio
import trio.testing


class SimDockerSocket:
    """A simulated socket that connects clients to whichever daemon is currently listening."""

    def __init__(self) -> None:
        self._listener: _DockerSocketListener | None = None

    @asynccontextmanager
    async def open(self) -> AsyncIterator[trio.abc.Listener[trio.abc.HalfCloseableStream]]:
        """Listen for the duration of the context."""
        listener = self._listener = _DockerSocketListener()
        try:
            yield listener
        finally:
            if self._listener is listener:
                self._listener = None

    def connect(self) -> trio.abc.HalfCloseableStream:
        """Open a new connection. Raise `ConnectionRefusedError` if no daemon is listening."""
        if self._listener is None:
            raise ConnectionRefusedError
        client_end, server_end = trio.testing.memory_stream_pair()
        self._listener.waiting.send_nowait(server_end)
        return client_end


class _DockerSocketListener(trio.abc.Listener[trio.abc.HalfCloseableStream]):
    def __init__(self) -> None:
        self.waiting, self._accepted = trio.open_memory_channel[trio.abc.HalfCloseableStream](64)

    async def accept(self) -> trio.abc.HalfCloseableStream:
        return await self._accepted.receive()

    async def aclose(self) -> None:
        await self._accepted.aclose()
