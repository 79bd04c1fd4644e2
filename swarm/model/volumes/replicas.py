"""Defines the stored state of a volume's replicas on other nodes."""

from __future__ import annotations

from enum import StrEnum

from attrs import field

from swarm.classes import frozen
from swarm.model.features import Feature, since
from swarm.model.ids import Instant, NodeId

REPLICATION_INTERVAL_MIN_S = 10.0
"""The minimum number of seconds between replication rounds. Each round pauses the service."""
VOLUME_REPLICAS_MAX = 3
DEFAULT_REPLICA_AGE_MAX_S = 3600.0
"""The default maximum age of a replica for automatic failover, in seconds. If three replication intervals are longer
than this, that duration is used instead.
"""


class FailoverPolicy(StrEnum):
    """The action to take when a volume's primary node is lost."""

    WAIT = "wait"
    """The service waits until the node returns or an operator intervenes."""
    COPY = "copy"
    """The service starts from the newest replica, once the lost node's tasks are certain to have stopped."""


@frozen(weakref_slot=False)
class ReplicationPolicy:
    """The replication settings that an operator has chosen for a volume."""

    count: int = 0
    """The number of other nodes that should hold a replica."""
    every_s: float = 300.0
    on_loss: FailoverPolicy = FailoverPolicy.WAIT
    max_age_s: float | None = field(default=None, metadata=since(Feature.VOLUME_GENERATIONS))
    """The maximum age in seconds that a replica may have had when the primary node was lost and still be used for
    automatic failover. None selects the default.
    """

    @property
    def effective_max_age_s(self) -> float:
        """The value of `max_age_s`, or the default if it is not set."""
        return max(DEFAULT_REPLICA_AGE_MAX_S, 3 * self.every_s) if self.max_age_s is None else self.max_age_s


@frozen(weakref_slot=False)
class VolumeReplica:
    """A complete replica of one snapshot of a volume, held by another node."""

    node_id: NodeId
    hostname: str
    moment: str
    """The ID of the snapshot. Volumes that are used together have replicas of the same snapshot."""
    at: Instant
    """The time at which the snapshot was taken."""
    paused_s: float = 0.0
    """The number of seconds for which the service was paused to take the snapshot."""


@frozen(weakref_slot=False)
class ReplicationRound:
    """A transfer in progress that creates or refreshes a replica."""

    source: NodeId
    target: NodeId
    ticket: str = field(repr=False)
    """The transfer token that the target node presents to the source node. After the transfer, the token becomes the
    snapshot ID of the new replica.
    """
    base: str = ""
    """The snapshot ID of the target's previous replica. Only the changes since that snapshot are sent."""
    began_at: Instant = Instant(0)
    error: str = ""
    """The error that currently blocks the round, if any."""


@frozen(weakref_slot=False)
class VolumeFailover:
    """An in-progress failover, which replaces a volume with one of its replicas because the primary node is lost."""

    node_id: NodeId
    """The node that holds the replica."""
    moment: str
    began_at: Instant = Instant(0)
    error: str = ""
    """The error that currently blocks the failover, if any."""
    successor: str = ""
    """The token of the generation that starts with the replica. Empty for a failover that an earlier release started."""


@frozen(weakref_slot=False)
class LostVolumeData:
    """The volume data that remained on a lost node after a failover to a replica. This data is never merged or overwritten."""

    node_id: NodeId
    hostname: str
    name: str
    """The name of the volume in which the node quarantines the data when it returns, such as `pgdata.lost-2026-12-24`."""
    is_set_aside: bool = False
    error: str = ""
    token: str = ""
    """The token of the data's generation; empty if it has no marker."""


@frozen(weakref_slot=False)
class ReplicationFailure:
    """A record of an abandoned replication round. The next round still waits for the full interval, because every round
    pauses the service.
    """

    error: str
    at: Instant


@frozen(weakref_slot=False)
class ReplicationState:
    """A volume's replication policy, its replicas, and any replication round or failover in progress."""

    rule: ReplicationPolicy = ReplicationPolicy()
    kept: tuple[VolumeReplica, ...] = ()
    """The existing replicas, newest first."""
    round: ReplicationRound | None = None
    recovery: VolumeFailover | None = None
    lost: tuple[LostVolumeData, ...] = ()
    """The data left on lost nodes by past failovers, newest last."""
    failure: ReplicationFailure | None = None


NO_REPLICATION = ReplicationState()
