"""Limits the number of concurrent handshakes, and evicts slow ones when a new connection is waiting.

Without eviction, anyone could cut a manager off from its cluster by opening a few hundred idle connections.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import trio

HANDSHAKE_GRACE_PERIOD_S = 1.0
"""The grace period for slow handshakes, in seconds. Once a new connection has waited this long for a slot, all
handshakes that have been running for longer than this period are canceled. A handshake normally takes milliseconds.
"""


class HandshakeLimiter:
    """A fixed number of handshake slots. Call `acquire` before accepting a connection, then run its handshake inside
    `track_handshake`."""

    def __init__(self, slots: int) -> None:
        self._slots = trio.Semaphore(slots)
        self._running: dict[trio.CancelScope, float] = {}
        """Maps the cancel scope of each running handshake to its start time."""

    async def acquire(self) -> None:
        """Wait for a free slot. It is held until `track_handshake` exits or `release` is called."""
        while True:
            with trio.move_on_after(HANDSHAKE_GRACE_PERIOD_S):
                await self._slots.acquire()
                return
            cutoff = trio.current_time() - HANDSHAKE_GRACE_PERIOD_S
            for scope, started in self._running.items():
                if started <= cutoff:
                    scope.cancel()

    def release(self) -> None:
        """Release a slot that was acquired but not used for a handshake."""
        self._slots.release()

    @contextmanager
    def track_handshake(self) -> Iterator[trio.CancelScope]:
        """Yield a cancel scope that is canceled if this handshake is evicted, and release the slot on exit."""
        scope = trio.CancelScope()
        self._running[scope] = trio.current_time()
        try:
            with scope:
                yield scope
        finally:
            del self._running[scope]
            self._slots.release()
