"""The entropy port: the only source of random bytes and numbers."""

from __future__ import annotations

from random import Random, SystemRandom
from typing import Protocol

from swarm.model.ids import ID_RANDOM_BYTES, id_from_bytes


class Entropy(Protocol):
    """A source of random bytes for secrets, IDs for objects and numbers for jitter. It also implements `IdGenerator`."""

    def bytes(self, size: int) -> bytes:
        """Return `size` unpredictable bytes."""
        ...

    def uniform(self, low: float, high: float) -> float:
        """Return a random number between `low` and `high`. Use it for jitter, not for secrets."""
        ...

    def integer(self, low: int, high: int) -> int:
        """Return a random integer in [low, high]. Do not use it for secrets."""
        ...

    def new(self) -> str:
        """Return a new object ID."""
        ...


class _RandomEntropy:
    """An `Entropy` backed by a `random.Random` instance."""

    def __init__(self, random: Random) -> None:
        self._random = random

    def bytes(self, size: int) -> bytes:
        return self._random.randbytes(size)

    def uniform(self, low: float, high: float) -> float:
        return self._random.uniform(low, high)

    def integer(self, low: int, high: int) -> int:
        return self._random.randint(low, high)

    def new(self) -> str:
        return id_from_bytes(self.bytes(ID_RANDOM_BYTES))


class SystemEntropy(_RandomEntropy):
    """An `Entropy` backed by the operating system's random number generator."""

    def __init__(self) -> None:
        super().__init__(SystemRandom())


class SeededEntropy(_RandomEntropy):
    """A deterministic `Entropy` that gives the same values for the same seed on every host. Use it for simulation and
    tests, never for secrets.
    """

    def __init__(self, seed: str) -> None:
        super().__init__(Random(seed))
