"""Publishes leadership changes. A member is reported as the leader only after all entries committed in earlier terms
have been applied.
"""

from __future__ import annotations

import logging

from swarm.actors.raft.log.feed import StoreFeed
from swarm.actors.raft.messages import Leadership
from swarm.model.ids import NodeId, RaftId
from swarm.raft.core import Raft
from swarm.runtime.ref import Sink

log = logging.getLogger(__name__)


class LeadershipPublisher:
    """The current leadership state and its subscribers. Use it only from the member's turns."""

    def __init__(self, raft: Raft, raft_id: RaftId, feed: StoreFeed) -> None:
        self._raft = raft
        self._id = raft_id
        self._feed = feed
        self._watchers: list[Sink[Leadership]] = []
        self._lagging_watchers: list[Sink[Leadership]] = []
        """The watchers whose buffer was full at the last update. On the next update, they receive only the latest
        leadership state.
        """
        self._current = Leadership(0, None, False)
        self._last_inputs: tuple[object, ...] = ()
        """The inputs from which the current leadership state, `_current`, was built. Comparing the inputs first avoids
        rebuilding the state, since most calls find no change.
        """

    def watch(self, sink: Sink[Leadership]) -> None:
        """Send the current leadership state to `sink`, followed by every later change."""
        sink.offer(self._current)
        self._watchers.append(sink)
        sink.on_close(lambda: self._watchers.remove(sink) if sink in self._watchers else None)

    def publish(self) -> bool:
        """Send any leadership change to the watchers. Return True if this member has just lost leadership."""
        if self._lagging_watchers:
            behind, self._lagging_watchers = self._lagging_watchers, []
            self._notify_watchers(behind)
        raft = self._raft
        leads = raft.is_leader and self._feed.given >= raft.term_start_index
        inputs = (raft.term, raft.leader, leads, raft.is_removed, raft.membership)
        if inputs == self._last_inputs:
            return False
        self._last_inputs = inputs
        leader = raft.membership.find(raft.leader) if raft.leader else None
        before = self._current
        self._current = Leadership(
            term=raft.term,
            leader=RaftId(raft.leader) if raft.leader else None,
            is_leader=leads,
            leader_node=NodeId(leader.node_id) if leader else NodeId(""),
            leader_address=leader.address if leader else "",
            removed=raft.is_removed,
        )
        if self._current != before:
            message = (
                "this member is the leader" if leads else f"the leader is {self._current.leader_node or 'unknown'}"
            )
            log.info("term %d: %s", raft.term, message)
            self._lagging_watchers = []
            self._notify_watchers(self._watchers)
        return before.leader == self._id != self._current.leader

    def _notify_watchers(self, sinks: list[Sink[Leadership]]) -> None:
        self._lagging_watchers += [sink for sink in sinks if not sink.offer(self._current) and sink in self._watchers]
