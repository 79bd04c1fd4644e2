"""The entropy port: the only source of random bytes and numbers."""

from __future__ import annotations

from random import Random, SystemRandom
from typing import Protocol

from swarm.model.ids import ID_RANDOM_BYTES, id_from_bytes


class Entropy(Protocol):
    """Random bytes for secrets, IDs for objects, numbers for jitter. Also an `Ids`."""

    def bytes(self, size: int) -> bytes:
        """`size` unpredictable bytes."""
        ...

    def uniform(self, low: float, high: float) -> float:
        """A number between low and high, for jitter; not for secrets."""
        ...

    def integer(self, low: int, high: int) -> int:
        """An integer in [low, high]; not for secrets."""
        ...

    def new(self) -> str:
        """A new object ID."""
        ...


class _Drawn:
    """An `Entropy` that draws everything from `random`."""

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


class SystemEntropy(_Drawn):
    """The operating system's entropy."""

    def __init__(self) -> None:
        super().__init__(SystemRandom())


class SeededEntropy(_Drawn):
    """An `Entropy` that draws the same from the same seed on every machine. For simulation and tests, never for
    secrets."""

    def __init__(self, seed: str) -> None:
        super().__init__(Random(seed))
