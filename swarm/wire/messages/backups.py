"""Operator requests for backup targets and the backups of volumes. No reply contains a password or a credential."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.backups.operations import BackupOperation, OperationKind
from swarm.model.backups.policy import Retention
from swarm.model.backups.targets import TargetConnection
from swarm.model.reports.backups import BackupTargetView as BackupTargetView
from swarm.model.reports.backups import RepositoryView as RepositoryView
from swarm.model.reports.backups import VolumeBackupView as VolumeBackupView
from swarm.model.reports.views import VolumeView
from swarm.runtime.message import Request
from swarm.wire.registry import OPERATORS, At, wire_message

BACKUP_API_ACTOR_NAME = "backup-api"
TARGET_TEST_TIMEOUT_S = 90.0
"""Seconds that the leader gives a target to pass its test. A client must wait longer than this for the reply."""


@wire_message("backups.add_target", to=BACKUP_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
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


@wire_message("backups.update_target", to=BACKUP_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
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
    """Whether to start writing to the location even if another cluster made its newest backup."""


@wire_message("backups.remove_target", to=BACKUP_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@frozen
class RemoveBackupTarget(Request[BackupTargetView]):
    """Remove a target and its catalog, without deleting stored data. Fails with PRECONDITION if a volume uses it."""

    name: str


@wire_message("backups.list_targets", to=BACKUP_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@frozen
class ListBackupTargets(Request[tuple[BackupTargetView, ...]]):
    """Get the named targets, or all of them if `names` is empty."""

    names: tuple[str, ...] = ()


@wire_message("backups.start_operations", to=BACKUP_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@frozen
class StartTargetOperations(Request[tuple[BackupOperation, ...]]):
    """Queue a backup of the cluster's state, or a check, prune or sync of a target's repositories."""

    name: str
    kind: OperationKind
    volumes: tuple[str, ...] = ()
    """For a check, the volumes whose repositories are selected. For a sync, all volumes of one repository."""


@wire_message("backups.set_policy", to=BACKUP_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@frozen
class SetBackupPolicy(Request[VolumeView]):
    """Configure the backups of a volume. A field that is None keeps its value, or gets its default."""

    name: str
    target: str | None = None
    """The target's name. An empty name removes the policy, and keeps the existing backups."""
    schedule: str | None = None
    keep: Retention | None = None
    may_create: bool = False
    """Whether to accept a volume that does not exist yet."""


@wire_message("backups.back_up_volume", to=BACKUP_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@frozen
class BackUpVolume(Request[tuple[BackupOperation, ...]]):
    """Queue a backup of a volume and the volumes that are used together with it. Return one operation for each target."""

    name: str


@wire_message("backups.list", to=BACKUP_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@frozen
class ListVolumeBackups(Request[tuple[VolumeBackupView, ...]]):
    """List the backups of a volume, newest first. The volume may have been removed."""

    name: str
