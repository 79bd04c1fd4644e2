"""Distinguishes a restarted daemon from a clone, a second host running on a copy of a node's state. Pure.

Each incarnation of a daemon registers with its own random ID. A new incarnation may appear while another one's session
is still open. Either the host lost power and the old session has not timed out yet, or the newcomer runs on a copy of
its disk. Two heartbeats on the open session after the newcomer appeared prove that it is a clone: the first may have
been in transit when its sender died, but the second was sent after the reply to the first. Until then, the newcomer
waits. A dead daemon's session ends when its restarted host resets the old connection, or at the latest at its deadline.
"""

from __future__ import annotations

from attrs import define, field

from swarm.model.ids import NodeId

CLONE_PROOF_HEARTBEATS = 2
"""The number of heartbeats on the open session that prove that a newcomer is a clone."""
INCARNATIONS_PER_NODE_MAX = 16
"""The maximum number of incarnations tracked per node. Additional clones are still refused, but later."""


@define
class CloneDetector:
    """A record of the incarnations that tried to register under this leader while another one of the same node had a
    session.
    """

    _heartbeats: dict[NodeId, dict[str, int]] = field(factory=dict)
    """The number of heartbeats on the open session since each newcomer was first seen, by node and incarnation."""

    def record_contender(self, node_id: NodeId, incarnation_id: str) -> bool:
        """Record that another incarnation is trying to register. Return True if the one with the open session is proven
        to be alive.
        """
        seen = self._heartbeats.setdefault(node_id, {})
        if incarnation_id not in seen and len(seen) >= INCARNATIONS_PER_NODE_MAX:
            return False
        return seen.setdefault(incarnation_id, 0) >= CLONE_PROOF_HEARTBEATS

    def is_clone(self, node_id: NodeId, incarnation_id: str) -> bool:
        """Return True if this incarnation is a proven clone. It remains one even while the original has no session."""
        return self._heartbeats.get(node_id, {}).get(incarnation_id, 0) >= CLONE_PROOF_HEARTBEATS

    def record_registration(self, node_id: NodeId, incarnation_id: str) -> None:
        """Record that this incarnation now holds the session, so that later heartbeats are not counted as evidence
        against it.
        """
        self._heartbeats.get(node_id, {}).pop(incarnation_id, None)

    def record_heartbeat(self, node_id: NodeId) -> None:
        """Count a heartbeat on the node's open session."""
        seen = self._heartbeats.get(node_id)
        if seen:
            for life in seen:
                seen[life] += 1

    def forget(self, node_id: NodeId) -> None:
        """Forget a node that is down or removed, so that the next incarnation to register is accepted as the node."""
        self._heartbeats.pop(node_id, None)
