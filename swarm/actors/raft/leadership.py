"""Publishes who leads. A member counts as leader only once everything that earlier terms committed was applied."""

from __future__ import annotations

import logging

from swarm.actors.raft.log.feed import StoreFeed
from swarm.actors.raft.messages import Leadership
from swarm.model.ids import NodeId, RaftId
from swarm.raft.core import Raft
from swarm.runtime.ref import Sink

log = logging.getLogger(__name__)


class LeadershipNews:
    """The present leadership and its watchers. Used only in the member's turns."""

    def __init__(self, raft: Raft, raft_id: RaftId, feed: StoreFeed) -> None:
        self._raft = raft
        self._id = raft_id
        self._feed = feed
        self._watchers: list[Sink[Leadership]] = []
        self._behind: list[Sink[Leadership]] = []
        """Watchers with a full buffer. They skip to the latest state at the next update."""
        self._now = Leadership(0, None, False)
        self._made_of: tuple[object, ...] = ()
        """The values that `_now` was built from. They are compared first, since most calls find nothing new."""

    def watch(self, sink: Sink[Leadership]) -> None:
        """Send the present state now, and every change from now on."""
        sink.offer(self._now)
        self._watchers.append(sink)
        sink.on_close(lambda: self._watchers.remove(sink) if sink in self._watchers else None)

    def publish(self) -> bool:
        """Send changes to the watchers. True when this member has ceased to lead."""
        if self._behind:
            behind, self._behind = self._behind, []
            self._tell(behind)
        raft = self._raft
        leads = raft.is_leader and self._feed.given >= raft.first_own_index
        made_of = (raft.term, raft.leader, leads, raft.is_removed, raft.membership)
        if made_of == self._made_of:
            return False
        self._made_of = made_of
        leader = raft.membership.find(raft.leader) if raft.leader else None
        before = self._now
        self._now = Leadership(
            term=raft.term,
            leader=RaftId(raft.leader) if raft.leader else None,
            is_leader=leads,
            leader_node=NodeId(leader.node_id) if leader else NodeId(""),
            leader_address=leader.address if leader else "",
            removed=raft.is_removed,
        )
        if self._now != before:
            what = "this member leads" if leads else f"leader {self._now.leader_node or 'unknown'}"
            log.info("term %d: %s", raft.term, what)
            self._behind = []
            self._tell(self._watchers)
        return before.leader == self._id != self._now.leader

    def _tell(self, sinks: list[Sink[Leadership]]) -> None:
        self._behind += [sink for sink in sinks if not sink.offer(self._now) and sink in self._watchers]
