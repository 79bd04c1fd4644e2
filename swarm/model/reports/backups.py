"""Defines the replies that describe backup targets and backups. No reply contains a password or a credential."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.backups.policy import KEEP_ALL, Retention
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.ids import NEVER, Instant
from swarm.model.visibility import Shown, Withheld


@frozen
class RepositoryView:
    """A repository with a summary of its catalog."""

    repository: BackupRepository
    backup_count: int = 0
    latest: Backup | None = None
    damaged_count: int = 0
    other_data_count: int = 0
    """The number of backups that another cluster made, or that hold an earlier lineage. They never expire."""


@frozen
class BackupTargetView:
    """A target without its password and credentials. Users other than admins see only the first two fields."""

    name: Shown[str]
    is_read_only: Shown[bool] = False
    url: Withheld[str] = ""
    variables: Withheld[tuple[str, ...]] = ()
    """The names of the target's environment variables."""
    cluster_schedule: Withheld[str] = ""
    cluster_keep: Withheld[Retention] = KEEP_ALL
    check_schedule: Withheld[str] = ""
    volumes: Withheld[tuple[str, ...]] = ()
    """The volumes whose policies name the target."""
    repositories: Withheld[tuple[RepositoryView, ...]] = ()
    created_at: Withheld[Instant] = NEVER
    other_writer: Withheld[str] = ""
    """The evidence that another cluster writes to the target, or an empty string."""
    is_rehearsal: Withheld[bool] = False
    """Whether the target has been read-only since a recovery, so that the original cluster may still write to it."""
    old_password_paths: Withheld[tuple[str, ...]] = ()
    """The repositories that a former password may still open."""
    warnings: Withheld[tuple[str, ...]] = ()
    """In the reply to a change, the problems that the test of the target has found."""


@frozen
class VolumeBackupView:
    """A backup, with its location and the volumes that it holds."""

    backup: Shown[Backup]
    target: Shown[str]
    volumes: Shown[tuple[str, ...]]
    note: Shown[str] = ""
    """What sets the backup apart from a good backup of the current data, such as `damaged`. Usually empty."""


def describe_ended_backups(name: str) -> str:
    """Return the warning for a volume that was separated from the volume whose policy covered it."""
    return (
        f"volume {name} will no longer be backed up: it has no backup settings of its own, and is no longer used "
        f"together with a volume that has them; to continue, run `swarm volume update {name} --backup TARGET`"
    )
