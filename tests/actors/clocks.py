"""A wall clock for tests of actors on virtual time."""

import trio
from attrs import define

from swarm.model.ids import Instant


@define
class TrioClock:
    """A wall clock that follows the virtual clock. Patch `skew` on the class to make it jump."""

    start: float = 1000.0
    skew = 0.0

    def now(self) -> Instant:
        return Instant(self.start + trio.current_time() + self.skew)

    def monotonic(self) -> float:
        return trio.current_time()
