"""Distinguishes a restarted daemon from a clone, which is a second host running on a copy of a node's state. Pure.

Each incarnation (run) of a daemon registers with its own random ID. A new incarnation may appear while another
incarnation's session is still open. Either the host lost power and the old session has not timed out yet, or the new
incarnation runs on a copy of the host's disk.

Two further heartbeats on the open session prove that the new incarnation is a clone: the first may have been in transit
when its sender died, but the second was sent after the reply to the first. Until then, the new incarnation waits. A
dead daemon's session ends when its restarted host resets the old connection, or at the latest at the session's
deadline.
"""

from __future__ import annotations

from attrs import define, field

from swarm.model.ids import NodeId

CLONE_PROOF_HEARTBEATS = 2
"""The number of heartbeats on a node's open session that prove that a second daemon registering as that node is a clone."""
INCARNATIONS_PER_NODE_MAX = 16
"""The maximum number of daemon incarnations tracked per node. Clones beyond this limit are still refused, but with a delay.
"""


@define
class CloneDetector:
    """Detects cloned nodes. Tracks each daemon incarnation that tried to register with this leader while its node
    already had an open session.
    """

    _heartbeats: dict[NodeId, dict[str, int]] = field(factory=dict)
    """The number of heartbeats received on a node's open session since each competing incarnation first tried to
    register, keyed by node ID and incarnation ID.
    """

    def record_contender(self, node_id: NodeId, incarnation_id: str) -> bool:
        """Record that a second incarnation of the node is trying to register. Return True if the incarnation that holds
        the open session is proven to be alive.
        """
        seen = self._heartbeats.setdefault(node_id, {})
        if incarnation_id not in seen and len(seen) >= INCARNATIONS_PER_NODE_MAX:
            return False
        return seen.setdefault(incarnation_id, 0) >= CLONE_PROOF_HEARTBEATS

    def is_clone(self, node_id: NodeId, incarnation_id: str) -> bool:
        """Return True if this incarnation has been proven to be a clone. It is still treated as a clone while the
        original node has no session.
        """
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
            for incarnation_id in seen:
                seen[incarnation_id] += 1

    def forget(self, node_id: NodeId) -> None:
        """Forget a node that is down or removed, so that the next incarnation to register is accepted as the node."""
        self._heartbeats.pop(node_id, None)
