"""What the store keeps of a volume's copies on other nodes."""

from __future__ import annotations

from enum import StrEnum

from attrs import field, frozen

from swarm.model.ids import Instant, NodeId

EVERY_S_MIN = 10.0
"""A copy pauses the service each time."""
COPIES_MAX = 3
DEFAULT_MAX_AGE_S = 3600.0
"""The default limit for the age of a replica in an automatic failover, unless three intervals are longer."""


class OnLoss(StrEnum):
    """What happens when the node with a volume is lost."""

    WAIT = "wait"
    """The service waits for the node, or for an operator's word."""
    COPY = "copy"
    """It starts from the newest copy once the lost node has surely ended its tasks."""


@frozen(weakref_slot=False)
class CopyRule:
    """What an operator wants."""

    count: int = 0
    """Number of other nodes with a copy."""
    every_s: float = 300.0
    on_loss: OnLoss = OnLoss.WAIT
    max_age_s: float | None = None
    """`OnLoss.COPY` uses no replica that was older than this when the primary node was lost. None for the default."""

    @property
    def effective_max_age_s(self) -> float:
        """`max_age_s`, or its default."""
        return max(DEFAULT_MAX_AGE_S, 3 * self.every_s) if self.max_age_s is None else self.max_age_s


@frozen(weakref_slot=False)
class Copy:
    """A whole copy of one moment."""

    node_id: NodeId
    hostname: str
    moment: str
    """Volumes that are used together have copies of the same moment."""
    at: Instant
    """When the data were so."""
    paused_s: float = 0.0
    """How long the service was paused for it."""


@frozen(weakref_slot=False)
class CopyRound:
    """A copy that is being made."""

    source: NodeId
    target: NodeId
    ticket: str = field(repr=False)
    """What the target shows the source to get the data. It names the copy's moment afterwards."""
    base: str = ""
    """The moment of the target's last copy. Only what has changed since is sent."""
    began_at: Instant = Instant(0)
    error: str = ""
    """Why it does not go on at present."""


@frozen(weakref_slot=False)
class Recovery:
    """A copy that takes the place of a volume whose node is lost."""

    node_id: NodeId
    """The node that has it."""
    moment: str
    began_at: Instant = Instant(0)
    error: str = ""
    """Why it does not go on at present."""
    successor: str = ""
    """The token of the generation that begins with the replica. Empty for a failover that an earlier release started."""


@frozen(weakref_slot=False)
class LostData:
    """What a lost node had of a volume when a copy took its place. Nothing of it is ever merged or overwritten."""

    node_id: NodeId
    hostname: str
    name: str
    """The volume on that node that has the data once it has come back: `pgdata.lost-2026-12-24`."""
    is_set_aside: bool = False
    error: str = ""
    token: str = ""
    """The token of the data's generation; empty if it has no marker."""


@frozen(weakref_slot=False)
class RoundFailure:
    """A replication round that was given up. The next one waits for the full interval, because each pauses the service."""

    error: str
    at: Instant


@frozen(weakref_slot=False)
class Copies:
    """A volume's copies."""

    rule: CopyRule = CopyRule()
    kept: tuple[Copy, ...] = ()
    """The newest one first."""
    round: CopyRound | None = None
    recovery: Recovery | None = None
    lost: tuple[LostData, ...] = ()
    """The newest last."""
    failure: RoundFailure | None = None


NO_COPIES = Copies()
