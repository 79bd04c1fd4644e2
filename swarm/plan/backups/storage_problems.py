"""Finds the changes to a target's storage that the cluster did not make: another writer, damage, and lost backups. Pure."""

from __future__ import annotations

from shlex import quote

from swarm.model.backups.targets import CLUSTER_REPOSITORY, BackupTarget
from swarm.model.ids import Instant
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import pluralize
from swarm.plan.backups.choice import format_utc
from swarm.plan.backups.damage import list_damaged_backups
from swarm.plan.backups.differences import describe_vanished_backups, format_dismissal_command, is_recent
from swarm.plan.backups.problems import BackupProblem, BackupProblemKind, BackupScope
from swarm.plan.formatting import format_list


def describe_other_writer(target: BackupTarget) -> str:
    """Describe the evidence that another cluster writes to a target, or return an empty string."""
    if (other := target.other_writer) is None or target.is_read_only:
        return ""
    return f"another cluster writes to {target.name}: it made {other.backup} at {format_utc(other.at)}"


def format_takeover_command(target: BackupTarget) -> str:
    """Return the command by which an operator declares that no other cluster writes to a target."""
    return f"swarm backup-target update {quote(target.name)} --read-write --force"


def find_other_writer(view: StoreView, scope: BackupScope, now: Instant) -> BackupProblem | None:
    """Report another writer, once for the whole target."""
    target = scope.target
    if scope.repository.path != CLUSTER_REPOSITORY or target.other_writer is None or target.is_read_only:
        return None
    text = (
        f"{scope.label}: {describe_other_writer(target)}; no backup is deleted until you have stopped that cluster, or "
        "made the target read-only there, and have confirmed it here"
    )
    since = min(target.other_writer.at, now)
    return BackupProblem(BackupProblemKind.OTHER_WRITER, text, since, format_takeover_command(target))


def find_damaged_backups(view: StoreView, scope: BackupScope, now: Instant) -> BackupProblem | None:
    """Report the backups that cannot be restored, with the next step."""
    repository, damaged = scope.repository, list_damaged_backups(view, scope.repository.id)
    if not damaged or scope.target.is_read_only:
        return None
    names = format_list([backup.snapshot for backup in damaged])
    text = f"{scope.label}: {pluralize(len(damaged), 'backup')} cannot be restored, because data is missing: {names}"
    if repository.needs_reread and repository.volumes:
        text, remedy = f"{text}; a new backup may supply it", f"swarm volume backup {quote(repository.volumes[0])}"
    else:
        text = f"{text}; no backup expires while a damaged one remains"
        remedy = f"swarm backup-target forget {quote(scope.target.name)} --damaged"
    since = now if repository.check_failure is None else repository.check_failure.at
    return BackupProblem(BackupProblemKind.DAMAGED, text, since, remedy)


def find_vanished_backups(view: StoreView, scope: BackupScope, now: Instant) -> BackupProblem | None:
    """Report backups that something else has deleted, for a week or until an operator dismisses the report."""
    vanished = scope.repository.vanished
    if vanished is None or scope.target.is_read_only or not is_recent(vanished, now):
        return None
    text = f"{scope.label}: {describe_vanished_backups(vanished)}; remove any lifecycle rule from the storage"
    return BackupProblem(BackupProblemKind.VANISHED, text, vanished.at, format_dismissal_command(scope.target.name))
