"""Operator requests that ask what a change would lose. They change nothing.

These are messages of their own because an older leader would ignore a new `plan_only` field, and make the change.
"""

from __future__ import annotations

from typing import Annotated

from swarm.classes import frozen
from swarm.model.backups.policy import Retention
from swarm.model.ids import RevisionNumber
from swarm.model.reports.losses import DataLoss as DataLoss
from swarm.model.reports.losses import PromotionPreview as PromotionPreview
from swarm.model.restrictions import Nested, OwnVolume, Restriction, Unrestricted
from swarm.model.specs import NodeSpec
from swarm.model.users import UserRole
from swarm.runtime.message import Request
from swarm.wire.audit_rules import AuditScope, audited
from swarm.wire.permissions import Check, allow
from swarm.wire.registry import OPERATORS, At, wire_message


@wire_message("losses.service_rollback", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER, Check.SERVICE_OWNER)
@audited(AuditScope.DENIALS)
@frozen
class PreviewServiceRollback(Request[tuple[DataLoss, ...]]):
    """List the data that `RollbackService` would leave behind or hide."""

    who: Unrestricted[str]
    to_revision: Unrestricted[RevisionNumber | None] = None


@wire_message("losses.service_removal", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER)
@audited(AuditScope.DENIALS)
@frozen
class PreviewServiceRemoval(Request[tuple[DataLoss, ...]]):
    """List the data that removing these services would leave behind."""

    names: Annotated[tuple[str, ...], Restriction.OWN_SERVICE]


@wire_message("losses.node_removal", to="control", at=At.LEADER, roles=OPERATORS)
@audited(AuditScope.DENIALS)
@frozen
class PreviewNodeRemoval(Request[tuple[DataLoss, ...]]):
    """List the data that `RemoveNode` would abandon, apart from the volumes that `ListVolumes` shows only on that node."""

    who: str


@wire_message("losses.node_update", to="control", at=At.LEADER, roles=OPERATORS)
@audited(AuditScope.DENIALS)
@frozen
class PreviewNodeUpdate(Request[tuple[DataLoss, ...]]):
    """List the files that services would leave on a node if `UpdateNode` gave it this spec."""

    who: str
    spec: NodeSpec


@wire_message("losses.volume_retention", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER)
@audited(AuditScope.DENIALS)
@frozen
class PreviewVolumeRetention(Request[tuple[DataLoss, ...]]):
    """List the backups that `SetBackupPolicy` with these fields would delete."""

    name: OwnVolume[str]
    target: Unrestricted[str | None]
    keep: Nested[Retention]


@wire_message("losses.cluster_retention", to="control", at=At.LEADER, roles=OPERATORS)
@audited(AuditScope.DENIALS)
@frozen
class PreviewClusterRetention(Request[tuple[DataLoss, ...]]):
    """List the backups of the cluster's state that a new rule for this target would delete."""

    name: str
    keep: Retention


@wire_message("losses.promotion", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class PreviewPromotion(Request[PromotionPreview]):
    """List the other volumes that `PromoteDirectory` would change, and those that it would not."""

    name: str
    directory: str = ""
    """The directory's ID, or empty for a new, empty directory."""
