"""Operator requests for backup targets and the backups of volumes. No reply contains a password or a credential."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.backups.connections import is_target_name
from swarm.model.backups.operations import KIND_GATES, BackupOperation, OperationKind
from swarm.model.backups.policy import Retention
from swarm.model.backups.targets import TargetConnection
from swarm.model.features import Feature, since
from swarm.model.reports.backups import BackupTargetView as BackupTargetView
from swarm.model.reports.backups import RepositoryView as RepositoryView
from swarm.model.reports.backups import VolumeBackupView as VolumeBackupView
from swarm.model.reports.views import VolumeView
from swarm.model.restrictions import Nested, OwnVolume, Unrestricted
from swarm.model.users import UserRole
from swarm.runtime.message import Request
from swarm.wire.audit_rules import AuditOperation, AuditScope, audited, describe_change, join_details
from swarm.wire.permissions import Check, allow
from swarm.wire.registry import OPERATORS, At, wire_message

BACKUP_API_ACTOR_NAME = "backup-api"
TARGET_TEST_TIMEOUT_S = 90.0
"""Seconds that the leader gives a target to pass its test. A client must wait longer than this for the reply."""


def _describe_target_change(verb: str, name: str, detail: str = "", *, is_dry_run: bool = False) -> AuditOperation:
    """Describe a request about a backup target. An invalid name is left out, because it may be a URL with credentials."""
    names = filter(is_target_name, [name])
    return describe_change(f"backup-target.{verb}", *names, detail=detail, is_dry_run=is_dry_run)


@wire_message("backups.add_target", to=BACKUP_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@allow(UserRole.ADMIN, gives_credential=True)  # a target receives the cluster's keys
@audited(lambda m: _describe_target_change("create", m.name, "read-only" * m.is_read_only, is_dry_run=m.plan_only))
@frozen
class AddBackupTarget(Request[BackupTargetView]):
    """Add a target, after the leader has opened or created its `cluster` repository. A setting that is None gets its default.

    The client chooses the password, so that it can show the password before any repository depends on it.
    """

    name: str
    connection: TargetConnection
    password: str = field(default="", repr=False)
    cluster_schedule: str | None = None
    cluster_keep: Retention | None = None
    check_schedule: str | None = None
    is_read_only: bool = False
    plan_only: bool = False
    """Whether to only test the target, and write nothing. Without a password, the test fails if a repository exists."""


def _describe_target_update(request: UpdateBackupTarget) -> AuditOperation:
    credentials = request.environment, request.ssh_key, request.known_hosts, request.ca_certificate
    settings = request.cluster_schedule, request.cluster_keep, request.check_schedule
    parts = {
        "address changed": request.url is not None,
        "credentials changed": any(value is not None for value in credentials),
        "password changed": request.new_password is not None,
        "stored password replaced": request.password is not None,
        "schedule or retention changed": any(value is not None for value in settings),
        "read-only" if request.is_read_only else "read-write": request.is_read_only is not None,
        "forced": request.force,
    }
    return _describe_target_change("update", request.name, join_details(parts), is_dry_run=request.plan_only)


@wire_message("backups.update_target", to=BACKUP_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@allow(UserRole.ADMIN, gives_credential=True)  # a target receives the cluster's keys
@audited(_describe_target_update)
@frozen
class UpdateBackupTarget(Request[BackupTargetView]):
    """Change a target. A field that is None keeps its value. The leader tests a changed address or credential first."""

    name: str
    url: str | None = field(default=None, repr=False)
    environment: dict[str, str] | None = field(default=None, hash=False, repr=False)
    """The complete set of environment variables."""
    ssh_key: str | None = field(default=None, repr=False)
    known_hosts: str | None = field(default=None, repr=False)
    ca_certificate: str | None = field(default=None, repr=False)
    cluster_schedule: str | None = None
    cluster_keep: Retention | None = None
    check_schedule: str | None = None
    is_read_only: bool | None = None
    force: bool = False
    """Whether to take the location over from any other cluster that has written to it."""
    password: str | None = field(default=None, repr=False, metadata=since(Feature.BACKUP_PASSWORDS))
    """The password that opens the storage now, if it differs from the stored one."""
    new_password: str | None = field(default=None, repr=False, metadata=since(Feature.BACKUP_PASSWORDS))
    """The password that the repositories get. They are changed after the reply, by CHANGE_PASSWORD operations."""
    plan_only: bool = field(default=False, metadata=since(Feature.BACKUP_PASSWORDS))
    """Whether to only test the change, and write nothing."""


@wire_message("backups.remove_target", to=BACKUP_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@audited(lambda m: _describe_target_change("remove", m.name))
@frozen
class RemoveBackupTarget(Request[BackupTargetView]):
    """Remove a target and its catalog, without deleting stored data. Fails with PRECONDITION if a volume uses it."""

    name: str


@wire_message("backups.list_targets", to=BACKUP_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class ListBackupTargets(Request[tuple[BackupTargetView, ...]]):
    """Get the named targets, or all of them if `names` is empty."""

    names: tuple[str, ...] = ()


@wire_message("backups.start_operations", to=BACKUP_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@audited(
    lambda m: _describe_target_change(
        "run", m.name, m.kind.value, is_dry_run=m.plan_only and m.kind is OperationKind.FORGET
    )
)
@frozen
class StartTargetOperations(Request[tuple[BackupOperation, ...]]):
    """Queue a backup of the cluster's state, a check, prune or sync of a target, or the deletion of backups.

    For CHANGE_PASSWORD, the reply has the next operations of an unfinished change, and is empty once it has finished.
    """

    name: str
    kind: OperationKind = field(metadata=KIND_GATES)
    volumes: tuple[str, ...] = ()
    """For a check, the volumes whose repositories are selected. For a sync, all volumes of one repository."""
    snapshots: tuple[str, ...] = ()
    """For FORGET, the IDs of the backups to delete. The next two fields select further ones."""
    selects_damaged: bool = False
    selects_other_data: bool = False
    selects_vanished: bool = False
    """For FORGET, whether to end the reports of backups that have vanished from the storage."""
    plan_only: bool = False
    """For FORGET, whether to return the operations without queuing them."""


def _describe_backup_policy_change(request: SetBackupPolicy) -> AuditOperation:
    parts = {
        "backups stopped": request.target == "",
        f"to {request.target}": is_target_name(request.target or ""),
        "schedule changed": request.schedule is not None,
        "retention changed": request.keep is not None,
        "verification changed": request.verify is not None,
    }
    return describe_change("volume.set-backup", request.name, detail=join_details(parts))


@wire_message("backups.set_policy", to=BACKUP_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER)  # `plan/requests/authorization.py` checks the resulting policy
@audited(_describe_backup_policy_change)
@frozen
class SetBackupPolicy(Request[VolumeView]):
    """Configure the backups of a volume. A field that is None keeps its value, or gets its default."""

    name: OwnVolume[str]
    target: Unrestricted[str | None] = None
    """The target's name. An empty name removes the policy, and keeps the existing backups."""
    schedule: Unrestricted[str | None] = None
    keep: Nested[Retention | None] = None
    may_create: Unrestricted[bool] = False
    """Whether to accept a volume that does not exist yet."""
    verify: Unrestricted[str | None] = field(default=None, metadata=since(Feature.VERIFICATION))
    """The schedule of verifications. An empty one turns them off."""


@wire_message("backups.back_up_volume", to=BACKUP_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER, Check.BACKUP_GROUP)
@audited(lambda m: describe_change("volume.backup", m.name))
@frozen
class BackUpVolume(Request[tuple[BackupOperation, ...]]):
    """Queue a backup of a volume and the volumes that are used together with it. Return one operation for each target."""

    name: OwnVolume[str]


@wire_message("backups.list", to=BACKUP_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER)
@audited(AuditScope.DENIALS)
@frozen
class ListVolumeBackups(Request[tuple[VolumeBackupView, ...]]):
    """List the backups of a volume, newest first. The volume may have been removed."""

    name: OwnVolume[str]
