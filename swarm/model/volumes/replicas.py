"""Defines the stored state of a volume's replicas on other nodes."""

from __future__ import annotations

from enum import StrEnum

from attrs import field

from swarm.classes import frozen
from swarm.model.features import Feature, since
from swarm.model.ids import Instant, NodeId
from swarm.model.visibility import Masked, Redacted, Shown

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

    count: Shown[int] = 0
    """The number of other nodes that should hold a replica."""
    every_s: Shown[float] = 300.0
    on_loss: Shown[FailoverPolicy] = FailoverPolicy.WAIT
    max_age_s: Shown[float | None] = field(default=None, metadata=since(Feature.VOLUME_GENERATIONS))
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

    node_id: Shown[NodeId]
    hostname: Shown[str]
    moment: Masked[str]
    """The ID of the snapshot. Volumes that are used together have replicas of the same snapshot."""
    at: Shown[Instant]
    """The time at which the snapshot was taken."""
    paused_s: Shown[float] = 0.0
    """The number of seconds for which the service was paused to take the snapshot."""


@frozen(weakref_slot=False)
class ReplicationRound:
    """A transfer in progress that creates or refreshes a replica."""

    source: Shown[NodeId]
    target: Shown[NodeId]
    ticket: Masked[str] = field(repr=False)
    """The transfer token that the target node presents to the source node. After the transfer, the token becomes the
    snapshot ID of the new replica.
    """
    base: Masked[str] = ""
    """The snapshot ID of the target's previous replica. Only the changes since that snapshot are sent."""
    began_at: Shown[Instant] = Instant(0)
    error: Redacted[str] = ""
    """The error that currently blocks the round, if any."""


@frozen(weakref_slot=False)
class VolumeFailover:
    """An in-progress failover, which replaces a volume with one of its replicas because the primary node is lost."""

    node_id: Shown[NodeId]
    """The node that holds the replica."""
    moment: Masked[str]
    began_at: Shown[Instant] = Instant(0)
    error: Redacted[str] = ""
    """The error that currently blocks the failover, if any."""
    successor: Shown[str] = ""
    """The token of the generation that starts with the replica. Empty for a failover that an earlier release started."""


@frozen(weakref_slot=False)
class LostVolumeData:
    """The volume data that remained on a lost node after a failover to a replica. This data is never merged or overwritten."""

    node_id: Shown[NodeId]
    hostname: Shown[str]
    name: Shown[str]
    """The name of the volume in which the node quarantines the data when it returns, such as `pgdata.lost-2026-12-24`."""
    is_set_aside: Shown[bool] = False
    error: Redacted[str] = ""
    token: Shown[str] = ""
    """The token of the data's generation; empty if it has no marker."""


@frozen(weakref_slot=False)
class ReplicationFailure:
    """A record of an abandoned replication round. The next round still waits for the full interval, because every round
    pauses the service.
    """

    error: Redacted[str]
    at: Shown[Instant]


@frozen(weakref_slot=False)
class ReplicationState:
    """A volume's replication policy, its replicas, and any replication round or failover in progress."""

    rule: Shown[ReplicationPolicy] = ReplicationPolicy()
    kept: Shown[tuple[VolumeReplica, ...]] = ()
    """The existing replicas, newest first."""
    round: Shown[ReplicationRound | None] = None
    recovery: Shown[VolumeFailover | None] = None
    lost: Shown[tuple[LostVolumeData, ...]] = ()
    """The data left on lost nodes by past failovers, newest last."""
    failure: Shown[ReplicationFailure | None] = None


NO_REPLICATION = ReplicationState()
