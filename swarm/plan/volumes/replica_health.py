"""Compares the replicas that a volume has with its replication rule, for `swarm doctor` and the metrics. Pure."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.states import NodeState
from swarm.model.store.view import StoreView
from swarm.model.volumes.local import Volume
from swarm.model.volumes.replicas import ReplicationPolicy, VolumeReplica
from swarm.plan.volumes.colocation import find_volume_group
from swarm.plan.volumes.readiness import is_awaiting_first_use
from swarm.plan.volumes.replication import merge_replication_rules

REPLICATION_TRANSFER_ALLOWANCE_S = 300.0
"""Seconds allowed for the transfer in a replication round, which may take longer than a short replication interval."""


@frozen
class ReplicaHealth:
    rule: ReplicationPolicy
    """The replication rule of the group of colocated volumes that this volume belongs to."""
    available: tuple[VolumeReplica, ...]
    """The replicas on nodes that are in the cluster and not down, newest first."""

    @property
    def stale_after_s(self) -> float:
        """The age, in seconds, beyond which a replica is considered to have missed a replication round. The
        SwarmVolumeReplicaStale alert uses the same formula.
        """
        return 2 * self.rule.every_s + REPLICATION_TRANSFER_ALLOWANCE_S


def assess_replicas(view: StoreView, volume: Volume) -> ReplicaHealth | None:
    """Return the state of a volume's replicas; None if it has no data yet or is not replicated."""
    copies = volume.copies
    # A volume without a rule of its own is replicated along with its group. Looking for a round or a replica first
    # avoids computing the group of every plain volume.
    if all(map(is_awaiting_first_use, volume.homes)) or not (copies.rule.count or copies.kept or copies.round):
        return None
    rule = merge_replication_rules(find_volume_group(view, volume))
    if not rule.count:
        return None
    nodes = ((copy, view.node(copy.node_id)) for copy in copies.kept)
    available = [copy for copy, node in nodes if node is not None and node.status.state is not NodeState.DOWN]
    return ReplicaHealth(rule, tuple(sorted(available, key=lambda copy: -copy.at)))
