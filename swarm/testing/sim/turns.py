"""Counts and hashes every turn of every actor in a world. The same seed gives the same hash."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b

import trio

AT_ONCE_MAX = 200_000
HASHED_AT_ONCE = 1000
"""Turns that are hashed together. Hashing each one alone would cost more than recording it."""


class Turns:
    """The turns of a world so far. `fail` is called if the world never comes to rest."""

    def __init__(self, fail: Callable[[str], None]) -> None:
        self.count = 0
        self._fail = fail
        self._instant = -1.0
        self._instant_text = ""
        self._since = 0
        self._schedule = blake2b(digest_size=8)
        self._unhashed: list[str] = []

    def add(self, what: str) -> None:
        """Add a turn. Too many of them at one instant are a violation, since virtual time would stand still forever."""
        now = trio.current_time()
        self.count += 1
        if now != self._instant:
            self._instant, self._instant_text, self._since = now, f"{now:.9f}", self.count
        elif self.count - self._since == AT_ONCE_MAX:
            self._fail(f"{AT_ONCE_MAX} turns without time passing")
        self._unhashed.append(f"{self._instant_text} {what}\n")
        if len(self._unhashed) >= HASHED_AT_ONCE:
            self.hash()

    def hash(self) -> str:
        self._schedule.update("".join(self._unhashed).encode())
        self._unhashed.clear()
        return self._schedule.hexdigest()
