"""Operator requests for `swarm volume restore` and `verify`. A command follows the operation with `FollowBackupOperation`."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.backups.operations import BackupOperation
from swarm.model.features import Feature, class_since
from swarm.model.ids import Instant
from swarm.model.restrictions import OwnVolume, Unrestricted
from swarm.model.users import UserRole
from swarm.plan.requests.volume_restores import RestoreView as RestoreView
from swarm.plan.requests.volume_verifications import VerificationView as VerificationView
from swarm.runtime.message import Request
from swarm.wire.audit_rules import AuditOperation, AuditScope, audited, describe_change, join_details
from swarm.wire.permissions import allow
from swarm.wire.registry import OPERATORS, At, wire_message

RESTORE_API_ACTOR_NAME = "restore-api"


def _describe_restore(request: RestoreVolume) -> AuditOperation:
    parts = {
        f"backup {request.snapshot}": request.snapshot,
        "backup selected by time": request.at is not None,
        f"as {request.new_name}": request.new_name,
        f"on {request.node}": request.node,
        "confirmed": request.is_confirmed,
    }
    return describe_change("volume.restore", request.name, detail=join_details(parts))


@wire_message("restores.start", to=RESTORE_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER)  # `plan/requests/volume_restores.py` checks the backup, its destinations and `node`
@audited(_describe_restore)
@frozen
class RestoreVolume(Request[RestoreView]):
    """Queue the download of a volume's backup, with the other volumes in it. The default is the newest backup."""

    name: OwnVolume[str]
    at: Unrestricted[Instant | None] = None
    """Selects the last backup at or before this time."""
    snapshot: Unrestricted[str] = ""
    """Selects the backup with this ID."""
    new_name: Unrestricted[str] = ""
    """The name of a new volume that receives the data. No data is replaced then, so no confirmation is needed."""
    node: Unrestricted[str] = ""
    """The node that gets the volumes. By default, the leader chooses it."""
    is_confirmed: Unrestricted[bool] = False
    """Whether to replace the data as soon as the download is complete, without waiting for `ConfirmRestore`."""


@wire_message("restores.start_fenced", to=RESTORE_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@audited(lambda m: describe_change("volume.restore", m.name, detail=f"confirmed, in place of fenced node {m.who}"))
@frozen
class RestoreFencedVolume(Request[RestoreView | None]):
    """Restore a volume of a fenced node from its newest backup, unless newer data exists. The request may be repeated.

    The reply is None if the volume no longer needs a restore.
    """

    who: str
    name: str


@wire_message("restores.get", to=RESTORE_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER)  # `plan/requests/volume_restores.py` checks `operation_id`
@audited(AuditScope.DENIALS)
@frozen
class InspectRestore(Request[RestoreView]):
    """Get a restore, and the effects that its swap would have now."""

    operation_id: Unrestricted[str]


@wire_message("restores.confirm", to=RESTORE_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER)  # `plan/requests/volume_restores.py` checks `operation_id`
@audited(lambda m: describe_change("volume.confirm-restore", m.name))
@frozen
class ConfirmRestore(Request[None]):
    """Allow a restore to replace its volumes. `name` is one of those volumes, for authorization and the audit log."""

    name: OwnVolume[str]
    operation_id: Unrestricted[str]


@wire_message("restores.cancel", to=RESTORE_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER)  # `plan/requests/volume_restores.py` checks `operation_id`
@audited(lambda m: describe_change("volume.cancel-restore", m.name))
@frozen
class CancelRestore(Request[tuple[BackupOperation, ...]]):
    """Cancel a volume's restores that have not begun their swap, or only `operation_id`, and return them."""

    name: OwnVolume[str]
    operation_id: Unrestricted[str] = ""


def _describe_verification(request: VerifyBackup) -> AuditOperation:
    parts = {
        f"backup {request.snapshot}": request.snapshot,
        "backup selected by time": request.at is not None,
        f"on {request.node}": request.node,
        "with a check command": bool(request.command),
    }
    return describe_change("volume.verify", request.name, detail=join_details(parts))


@wire_message("verifications.start", to=RESTORE_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER)  # `plan/requests/volume_verifications.py` checks the backup, `node` and `command`
@audited(_describe_verification)
@class_since(Feature.VERIFICATION)
@frozen
class VerifyBackup(Request[VerificationView]):
    """Queue the verification of a volume's backup. `at`, `snapshot` and `node` are as in `RestoreVolume`."""

    name: OwnVolume[str]
    at: Unrestricted[Instant | None] = None
    snapshot: Unrestricted[str] = ""
    node: Unrestricted[str] = ""
    command: Unrestricted[tuple[str, ...]] = field(default=(), repr=False)
    """A command that must succeed in the task once it is healthy."""


@wire_message("verifications.get", to=RESTORE_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER)  # `plan/requests/volume_verifications.py` checks `operation_id`
@audited(AuditScope.DENIALS)
@class_since(Feature.VERIFICATION)
@frozen
class InspectVerification(Request[VerificationView]):
    """Get a verification. If it has finished, first wait a few seconds for its node to delete the copies."""

    operation_id: Unrestricted[str]


@wire_message("verifications.cancel", to=RESTORE_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER)  # `plan/requests/volume_verifications.py` checks the backup
@audited(lambda m: describe_change("volume.cancel-verify", m.name))
@class_since(Feature.VERIFICATION)
@frozen
class CancelVerification(Request[tuple[VerificationView, ...]]):
    """Cancel the verifications of a volume's backups, and return them."""

    name: OwnVolume[str]
