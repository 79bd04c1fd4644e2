"""Tracks the clients, such as reverse proxies, that poll this node's Docker API for the cluster's services."""

from __future__ import annotations

from collections import deque

import trio
from attrs import define, field

from swarm.plan.networks.polls import POLL_INTERVAL_MAX_S, POLLS_KEPT, Poll, predict_applied_s

POLLERS_MAX = 64
"""The maximum number of polling clients to track. A limit is needed because clients choose their own names."""


@define
class PollingClientTracker:
    """A tracker for the clients that poll a node for the service list. Each node has one tracker."""

    _reads: dict[str, deque[Poll]] = field(factory=dict)
    """Each client's most recent polls, keyed by the name that the client reports."""
    _has_read: trio.Event = field(factory=trio.Event)

    def record_poll(self, client_name: str, began_s: float) -> None:
        """Record that a client polled the service list at time `began_s`. The client has therefore seen every change
        made before that time.
        """
        reads = self._reads.pop(client_name, None) or deque(maxlen=POLLS_KEPT)
        reads.append(Poll(began_s, trio.current_time()))
        # Reinserting keeps the dict ordered by last poll, so the least recently seen client is evicted first.
        self._reads[client_name] = reads
        if len(self._reads) > POLLERS_MAX:
            del self._reads[next(iter(self._reads))]
        self._has_read.set()
        self._has_read = trio.Event()

    def extend_poll(self, client_name: str) -> None:
        """Record that a client has listed tasks, which means that its latest poll is still in progress."""
        reads, now_s = self._reads.get(client_name), trio.current_time()
        if reads and now_s - reads[-1].began_s <= POLL_INTERVAL_MAX_S:
            reads[-1] = Poll(reads[-1].began_s, now_s)

    async def wait_for_next_polls(self, since_s: float) -> None:
        """Wait until every client has polled again after `since_s` and has had time to apply the result, or is overdue
        and presumed to have exited.
        """
        while True:
            late = [predict_applied_s(reads, since_s) for reads in self._reads.values()]
            if max(late, default=0.0) <= trio.current_time():
                return
            with trio.move_on_at(max(late)):
                await self._has_read.wait()
