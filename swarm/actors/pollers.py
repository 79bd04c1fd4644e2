"""Tracks the clients, such as reverse proxies, that poll this node's Docker API for the cluster's services."""

from __future__ import annotations

from collections import deque

import trio
from attrs import define, field

from swarm.plan.networks.polls import POLL_DETECTION_REQUESTS, predict_next_poll_s

POLLERS_MAX = 64
"""The maximum number of polling clients to track. A limit is needed because clients choose their own names."""


@define
class PollingClientTracker:
    """A tracker for the clients that poll a node for the service list. Each node has one tracker."""

    _reads: dict[str, deque[float]] = field(factory=dict)
    """The times of each client's most recent polls, keyed by the name that the client reports."""
    _has_read: trio.Event = field(factory=trio.Event)

    def record_poll(self, client_name: str, began_s: float) -> None:
        """Record that a client polled the service list at time `began_s`. The client has therefore seen every change
        made before that time.
        """
        reads = self._reads.pop(client_name, None) or deque(maxlen=POLL_DETECTION_REQUESTS)
        reads.append(began_s)
        # Reinserting keeps the dict ordered by last poll, so the least recently seen client is evicted first.
        self._reads[client_name] = reads
        if len(self._reads) > POLLERS_MAX:
            del self._reads[next(iter(self._reads))]
        self._has_read.set()
        self._has_read = trio.Event()

    async def wait_for_next_polls(self, since_s: float) -> None:
        """Wait until every client has polled again after `since_s`, or is overdue and presumed to have exited."""
        while True:
            late = [predict_next_poll_s(reads) for reads in self._reads.values() if reads[-1] < since_s]
            if max(late, default=0.0) <= trio.current_time():
                return
            with trio.move_on_at(max(late)):
                await self._has_read.wait()
