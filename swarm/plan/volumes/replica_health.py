"""Compares the replicas that a volume has with its replication rule, for `swarm doctor` and the metrics. Pure."""

from __future__ import annotations

from attrs import frozen

from swarm.model.states import NodeState
from swarm.model.store.view import StoreView
from swarm.model.volumes.local import Volume
from swarm.model.volumes.replicas import Copy, CopyRule
from swarm.plan.volumes.colocation import group_of
from swarm.plan.volumes.readiness import is_unused
from swarm.plan.volumes.replication import rule_of

ROUND_ALLOWANCE_S = 300.0
"""Time allowed for the transfer itself, which may take longer than a short interval."""


@frozen
class ReplicaHealth:
    rule: CopyRule
    """The rule of the volumes that are used together with this one."""
    available: tuple[Copy, ...]
    """The replicas on nodes that are in the cluster and not down, newest first."""

    @property
    def stale_after_s(self) -> float:
        """The age at which a replica has missed a round. The alert SwarmVolumeReplicaStale uses the same formula."""
        return 2 * self.rule.every_s + ROUND_ALLOWANCE_S


def assess_replicas(view: StoreView, volume: Volume) -> ReplicaHealth | None:
    """Return the state of a volume's replicas; None if it has no data yet or is not replicated."""
    copies = volume.copies
    # A volume without a rule of its own is replicated along with its group. Looking for a round or a replica first
    # avoids computing the group of every plain volume.
    if all(map(is_unused, volume.homes)) or not (copies.rule.count or copies.kept or copies.round):
        return None
    rule = rule_of(group_of(view, volume))
    if not rule.count:
        return None
    nodes = ((copy, view.node(copy.node_id)) for copy in copies.kept)
    available = [copy for copy, node in nodes if node is not None and node.status.state is not NodeState.DOWN]
    return ReplicaHealth(rule, tuple(sorted(available, key=lambda copy: -copy.at)))
