"""Tells a restarted daemon from a second machine that runs on a copy of a node's state. Pure.

Each life of a daemon registers with its own random id. A new life may come while the session of another is still open.
Either the machine has lost power and the old session has not timed out yet, or the newcomer is a copy of its disk. Two
heartbeats on the open session after the newcomer's arrival prove a copy: the first may have been in transit when its
sender died, but the second was sent after the answer to it. Until then the newcomer waits. The session of a dead daemon
ends when its restarted machine resets the old connection, or at the latest by its deadline.
"""

from __future__ import annotations

from attrs import define, field

from swarm.model.ids import NodeId

PROOF_HEARTBEATS = 2
COPIES_MAX = 16
"""Lives remembered per node. Further machines with the same state are refused too, only later."""


@define
class Copies:
    """The lives that tried to register while another life of their node had a session, since this leader took over."""

    _heartbeats: dict[NodeId, dict[str, int]] = field(factory=dict)
    """Heartbeats on the open session since each newcomer was first seen, by node and life."""

    def came(self, node_id: NodeId, life: str) -> bool:
        """Record that another life wants to register. True if the one with the open session is proved to be alive."""
        seen = self._heartbeats.setdefault(node_id, {})
        if life not in seen and len(seen) >= COPIES_MAX:
            return False
        return seen.setdefault(life, 0) >= PROOF_HEARTBEATS

    def is_copy(self, node_id: NodeId, life: str) -> bool:
        """Whether this life is a proved copy. It stays one while the original has no session."""
        return self._heartbeats.get(node_id, {}).get(life, 0) >= PROOF_HEARTBEATS

    def registered(self, node_id: NodeId, life: str) -> None:
        """This life has the open session now: the heartbeats that follow are its own, and prove nothing against it."""
        self._heartbeats.get(node_id, {}).pop(life, None)

    def beat(self, node_id: NodeId) -> None:
        """Count a heartbeat on the node's open session."""
        seen = self._heartbeats.get(node_id)
        if seen:
            for life in seen:
                seen[life] += 1

    def forget(self, node_id: NodeId) -> None:
        """The node is down or was removed: whichever life comes next is the node."""
        self._heartbeats.pop(node_id, None)
