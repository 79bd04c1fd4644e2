"""Counts and hashes every actor turn (one call of a message handler) in a simulation. The same seed always produces the
same hash.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b

import trio

TURNS_PER_INSTANT_MAX = 200_000
TURNS_PER_HASH_BATCH = 1000
"""The number of turns that are hashed together. Hashing each turn separately would cost more than recording it."""


class TurnRecorder:
    """The count and hash of all turns in a world so far. `fail` is called if the world livelocks."""

    def __init__(self, fail: Callable[[str], None]) -> None:
        self.count = 0
        self._fail = fail
        self._instant = -1.0
        self._instant_text = ""
        self._since = 0
        self._schedule = blake2b(digest_size=8)
        self._unhashed: list[str] = []

    def add(self, what: str) -> None:
        """Record an actor turn. Report a livelock if too many turns happen at the same instant, because virtual time
        would then never advance.
        """
        now = trio.current_time()
        self.count += 1
        if now != self._instant:
            self._instant, self._instant_text, self._since = now, f"{now:.9f}", self.count
        elif self.count - self._since == TURNS_PER_INSTANT_MAX:
            self._fail(f"livelock: {TURNS_PER_INSTANT_MAX} actor turns ran without virtual time advancing")
        self._unhashed.append(f"{self._instant_text} {what}\n")
        if len(self._unhashed) >= TURNS_PER_HASH_BATCH:
            self.hash()

    def hash(self) -> str:
        self._schedule.update("".join(self._unhashed).encode())
        self._unhashed.clear()
        return self._schedule.hexdigest()
