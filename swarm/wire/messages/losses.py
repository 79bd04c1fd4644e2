"""Operator requests that ask what a change would lose. They change nothing.

These are messages of their own because an older leader would ignore a new `plan_only` field, and make the change.
"""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.backups.policy import Retention
from swarm.model.ids import RevisionNumber
from swarm.model.reports.losses import DataLoss as DataLoss
from swarm.model.reports.losses import PromotionPreview as PromotionPreview
from swarm.runtime.message import Request
from swarm.wire.registry import OPERATORS, At, wire_message


@wire_message("losses.service_rollback", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class PreviewServiceRollback(Request[tuple[DataLoss, ...]]):
    """List the data that `RollbackService` would leave behind or hide."""

    who: str
    to_revision: RevisionNumber | None = None


@wire_message("losses.service_removal", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class PreviewServiceRemoval(Request[tuple[DataLoss, ...]]):
    """List the data that removing these services would leave behind."""

    names: tuple[str, ...]


@wire_message("losses.node_removal", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class PreviewNodeRemoval(Request[tuple[DataLoss, ...]]):
    """List the data that `RemoveNode` would abandon, apart from the volumes that `ListVolumes` shows only on that node."""

    who: str


@wire_message("losses.volume_retention", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class PreviewVolumeRetention(Request[tuple[DataLoss, ...]]):
    """List the backups that `SetBackupPolicy` with these fields would delete."""

    name: str
    target: str | None
    keep: Retention


@wire_message("losses.cluster_retention", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class PreviewClusterRetention(Request[tuple[DataLoss, ...]]):
    """List the backups of the cluster's state that a new rule for this target would delete."""

    name: str
    keep: Retention


@wire_message("losses.promotion", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class PreviewPromotion(Request[PromotionPreview]):
    """List the other volumes that `PromoteDirectory` would change, and those that it would not."""

    name: str
    directory: str = ""
    """The directory's ID, or empty for a new, empty directory."""
