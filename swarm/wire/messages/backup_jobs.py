"""Messages between the leader and the nodes that run backup operations. `docs/design/backups.md` describes the protocol."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.backups.operations import BackupOperation, OperationKind
from swarm.model.backups.targets import RepositoryAccess
from swarm.model.backups.verification import VolumeSurvey
from swarm.model.disk_usage import NO_USAGE, DiskUsage
from swarm.model.restrictions import Unrestricted
from swarm.model.specs import SharedName
from swarm.model.users import UserRole
from swarm.model.visibility import Redacted, Shown
from swarm.model.volumes.markers import Generation
from swarm.runtime.message import Request, Subscribe
from swarm.wire.audit_rules import AuditScope, audited
from swarm.wire.permissions import Check, allow
from swarm.wire.registry import NODES, OPERATORS, At, wire_message

BACKUP_JOBS_ACTOR_NAME = "backup-jobs"


@frozen
class BackupJob:
    """A node's part of a running operation. The node runs it until it has reported a result, or the leader withdraws it.

    A job does not change while its operation runs, except for the target's credentials. It may be run again after a restart.
    """

    operation_id: str
    kind: OperationKind
    access: RepositoryAccess
    volumes: tuple[str, ...] = ()
    """The names of the volumes in the repository."""
    generations: tuple[Generation | None, ...] = ()
    """For a backup, the generation that the data of each volume must have."""
    replica: str = ""
    """`replica`, `snapshot`, `destinations` and `image` are copied from the `BackupOperation`."""
    snapshot: str = ""
    destinations: tuple[str, ...] = ()
    image: str = ""
    image_names: tuple[SharedName, ...] = ()
    """For a backup of an image, the names under which any node has shared it."""
    target: str = ""
    """The target's name, for error messages."""
    size_bytes: int = 0
    """For a restore of volumes, the disk space that the download needs."""
    tags: dict[str, str] = field(factory=dict, hash=False)
    """For a backup, the snapshot tags that record its origin."""
    needs_repair: bool = False
    """`needs_repair` and `needs_reread` are copied from the `BackupRepository`."""
    needs_reread: bool = False
    is_verification: bool = False
    """Whether the destinations of a restore are the temporary copies of a verification."""


@frozen
class BackupJobs:
    """The complete list of a node's jobs."""

    jobs: tuple[BackupJob, ...] = ()
    downloads: tuple[str, ...] = ()
    """The IDs of the staged data that a restore or a promotion on this node needs. The node deletes all other staged data."""
    snapshot_volumes: tuple[str, ...] = ()
    """The volumes whose local snapshots the node keeps, because they make the next backup incremental."""


@frozen
class BackupJobResult:
    """The outcome of a job. It has succeeded if `error` is empty."""

    error: str = ""
    """The reason for the failure. It never contains a credential."""
    snapshot: str = ""
    """For a backup, the ID of the new restic snapshot."""
    age_s: float = 0.0
    """For a backup, the seconds since its data was captured."""
    size_bytes: int = 0
    added_bytes: int = 0
    paused_s: float = 0.0
    is_damaged: bool = False
    """Whether the job has failed because the repository is damaged."""
    copies: tuple[VolumeSurvey, ...] = ()
    """For a verification, the content of each destination."""
    restore_size: DiskUsage = NO_USAGE
    """For a backup of volumes, the disk space that a restore on this node needs."""


@frozen
class JobProgress:
    """The current step of a running job. It is kept in the leader's memory and never stored."""

    step: Redacted[str] = ""
    """The activity, such as `uploading`."""
    done_bytes: Shown[int] = 0
    total_bytes: Shown[int] = 0


@frozen
class OperationStatus:
    """An operation with its node and its progress, for a waiting command."""

    operation: Shown[BackupOperation]
    node: Shown[str] = ""
    """The hostname of the node that runs it."""
    progress: Shown[JobProgress] = JobProgress()


@wire_message("backups.follow_jobs", to=BACKUP_JOBS_ACTOR_NAME, at=At.LEADER, roles=NODES)
@frozen
class FollowBackupJobs(Subscribe[BackupJobs]):
    """Stream the calling node's jobs: once at the start, then after every change."""


@wire_message("backups.report_progress", to=BACKUP_JOBS_ACTOR_NAME, at=At.LEADER, roles=NODES)
@frozen
class ReportJobProgress(Request[None]):
    """Report the progress of one of the calling node's jobs."""

    operation_id: str
    progress: JobProgress


@wire_message("backups.report_result", to=BACKUP_JOBS_ACTOR_NAME, at=At.LEADER, roles=NODES)
@frozen
class ReportJobResult(Request[None]):
    """Report that one of the calling node's jobs has ended. A repeated report has no effect."""

    operation_id: str
    result: BackupJobResult


@wire_message("backups.follow_operation", to=BACKUP_JOBS_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER, Check.OPERATION_OWNER)
@audited(AuditScope.DENIALS)
@frozen
class FollowBackupOperation(Subscribe[OperationStatus]):
    """Stream an operation's status: once at the start, then after every change, until the operation has finished."""

    operation_id: Unrestricted[str]
