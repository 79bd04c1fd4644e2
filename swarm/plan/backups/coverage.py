"""Finds backups that succeed but do not protect the data, and backups that have been stopped. Pure."""

from __future__ import annotations

from shlex import quote

from swarm.model.backups.repositories import Backup
from swarm.model.backups.targets import CLUSTER_REPOSITORY
from swarm.model.ids import NEVER, Instant
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import format_size
from swarm.plan.backups.problems import BackupProblem, BackupProblemKind, BackupScope
from swarm.plan.backups.schedule import OVERDUE_AFTER_S, find_cluster_due_time, find_group_due_time
from swarm.plan.rehearsals import is_rehearsal
from swarm.plan.volumes.uncovered import find_backup_gap
from swarm.plan.volumes.usage import has_data

SHRUNK_RATIO = 0.5
"""The share of the previous backup's size below which a backup has shrunk."""
SHRUNK_BYTES_MIN = 1 << 20
"""The smallest loss that counts. The size of a few small files says nothing."""


def find_uncovered_data(view: StoreView, scope: BackupScope, now: Instant) -> BackupProblem | None:
    """Report a task whose data is in an anonymous volume instead of the volumes that are backed up."""
    if scope.group is None or not (gap := find_backup_gap(view, scope.group.volumes)):
        return None
    text = f"{scope.label}: the backups lack the data at {gap}, which is in an anonymous volume"
    return BackupProblem(BackupProblemKind.INCOMPLETE, text, now, "swarm volume ls --anonymous")


def find_lost_content(view: StoreView, scope: BackupScope, now: Instant) -> BackupProblem | None:
    """Report a newest backup that is empty, or much smaller than the one before it."""
    if scope.group is None or (latest := scope.latest) is None:
        return None
    # A twin's backups say nothing about this data. A first backup is compared with them all the same, because it may be
    # that of a reinstallation.
    older = [it for it in view.backups.list_backups(latest.repository) if it.at < latest.at]
    earlier = iter([it for it in older if not it.is_foreign] or older)
    volume = quote(scope.group.names[0])
    if not latest.size_bytes:
        filled = next((it for it in earlier if it.size_bytes), None)
        # A new volume for uploads is empty too, so only one that has had data raises an alert.
        cause = "check that the service writes below the mount point" if filled is None else _compare_with(filled)
        text = f"{scope.label}: the last backup is empty; {cause}"
        certain_at = None if filled is None else NEVER
        return BackupProblem(BackupProblemKind.EMPTY, text, latest.at, f"swarm volume backups {volume}", certain_at)
    previous = next(earlier, None)
    if previous is None or not has_shrunk(previous.size_bytes, latest.size_bytes):
        return None
    text = (
        f"{scope.label}: the last backup has only {format_size(latest.size_bytes)}; {_compare_with(previous)}; "
        "if the data was deleted on purpose, the next backup clears this"
    )
    return BackupProblem(BackupProblemKind.SHRUNK, text, latest.at, f"swarm volume backups {volume}")


def has_shrunk(previous_bytes: int, size_bytes: int) -> bool:
    """Return whether a backup is so much smaller than the previous one that data may have been lost."""
    return size_bytes < previous_bytes * SHRUNK_RATIO and previous_bytes - size_bytes >= SHRUNK_BYTES_MIN


def _compare_with(backup: Backup) -> str:
    return f"backup {backup.snapshot} has {format_size(backup.size_bytes)}"


def find_stopped_backups(view: StoreView, scope: BackupScope, now: Instant) -> BackupProblem | None:
    """Report scheduled backups whose target is read-only. That may be intended until the first one is overdue."""
    target = scope.target
    if not target.is_read_only or is_rehearsal(view) or (due_at := _find_expected_time(view, scope, now)) is None:
        return None
    text = f"{scope.label}: no backups are made, because target {target.name} is read-only"
    remedy = f"swarm backup-target update {quote(target.name)} --read-write"
    overdue_at = Instant(due_at + OVERDUE_AFTER_S)
    return BackupProblem(BackupProblemKind.READ_ONLY, text, overdue_at, remedy, certain_at=overdue_at)


def _find_expected_time(view: StoreView, scope: BackupScope, now: Instant) -> Instant | None:
    if scope.group is not None:
        return find_group_due_time(view, scope.group, now=now) if any(map(has_data, scope.group.volumes)) else None
    if scope.repository.path != CLUSTER_REPOSITORY or any(not it.is_read_only for it in view.backups.list_targets()):
        return None
    # A target that was added only to restore from another cluster was never meant to protect this one.
    return find_cluster_due_time(view, scope.target, now=now) if _has_protected_cluster(view, scope) else None


def _has_protected_cluster(view: StoreView, scope: BackupScope) -> bool:
    # An earlier release records no writer, but only the backups that it has made itself are known to have added data.
    backups = view.backups.list_backups(scope.repository.id)
    return scope.target.may_have_other_writer or any(
        it.added_bytes or (it.writer and not it.is_foreign) for it in backups
    )
