"""The programs that read the cluster's services from this node's Docker API again and again, such as a proxy."""

from __future__ import annotations

from collections import deque

import trio
from attrs import define, field

from swarm.plan.networks.polls import READS_SEEN, next_read_by_s

PROGRAMS_MAX = 64
"""Programs that are told apart. Their names come from outside."""


@define
class Pollers:
    """One for each node."""

    _reads: dict[str, deque[float]] = field(factory=dict)
    """The times of the last reads, by the name that the program gives itself."""
    _has_read: trio.Event = field(factory=trio.Event)

    def read(self, program: str, began_s: float) -> None:
        """A program reads the list of services, and has everything from before `began_s`."""
        reads = self._reads.pop(program, None) or deque(maxlen=READS_SEEN)
        reads.append(began_s)
        self._reads[program] = reads  # the last one is the newest
        if len(self._reads) > PROGRAMS_MAX:
            del self._reads[next(iter(self._reads))]
        self._has_read.set()
        self._has_read = trio.Event()

    async def caught_up(self, since_s: float) -> None:
        """Wait until every such program has read again after this time, or has ended."""
        while True:
            late = [next_read_by_s(reads) for reads in self._reads.values() if reads[-1] < since_s]
            if max(late, default=0.0) <= trio.current_time():
                return
            with trio.move_on_at(max(late)):
                await self._has_read.wait()
