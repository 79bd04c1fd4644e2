"""Limits connections that are not identified yet; when full, the slowest give way to a new one.

Otherwise a few hundred silent connections, which anybody can open, would cut a manager off from the whole cluster.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import trio

PATIENCE_S = 1.0
"""When a new connection has waited this long for a place, handshakes older than this are dropped.

A handshake normally takes milliseconds.
"""


class Doorway:
    """Use `await door.place()` before each connection, then `with door.within()` around its handshake."""

    def __init__(self, places: int) -> None:
        self._places = trio.Semaphore(places)
        self._within: dict[trio.CancelScope, float] = {}
        """Scopes of running handshakes, each with its start time."""

    async def place(self) -> None:
        """Wait for a place. It stays taken until `within` ends, or until `give_back`."""
        while True:
            with trio.move_on_after(PATIENCE_S):
                await self._places.acquire()
                return
            late = trio.current_time() - PATIENCE_S
            for scope, since in self._within.items():
                if since <= late:
                    scope.cancel()

    def give_back(self) -> None:
        """Release a place that no connection has used."""
        self._places.release()

    @contextmanager
    def within(self) -> Iterator[trio.CancelScope]:
        """A scope for one handshake. It is cancelled if the handshake has to give way."""
        scope = trio.CancelScope()
        self._within[scope] = trio.current_time()
        try:
            with scope:
                yield scope
        finally:
            del self._within[scope]
            self._places.release()
