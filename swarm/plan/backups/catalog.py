"""Applies the results of backups, syncs and checks to the catalog. Pure.

A node's result is untrusted: it is accepted only for an operation that is running on that node, and its values are
checked before they are stored.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Collection, Sequence
from functools import partial

from attrs import evolve

from swarm.classes import frozen
from swarm.model.backups.operations import BackupOperation, OperationKind, OperationPhase
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.targets import CLUSTER_REPOSITORY, BackupTarget, build_repository_id
from swarm.model.changes import Change, Create, Kind, Transaction, Update
from swarm.model.disk_usage import NO_USAGE, DiskUsage
from swarm.model.ids import Instant, NodeId
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import pluralize
from swarm.plan.backups.damage import mark_damaged_backups
from swarm.plan.backups.differences import SyncResult as SyncResult
from swarm.plan.backups.differences import (
    apply_differences,
    describe_vanished_backups,
    format_dismissal_command,
    is_recent,
    look_for_other_writer,
)
from swarm.plan.backups.operations import LEADER_KINDS, cancel_operation, fail_operation, finish_operation
from swarm.plan.backups.writers import records_origins
from swarm.plan.images.needs import extract_digest

SIZE_BYTES_MAX = 2**62
PAUSE_S_MAX = 24 * 3600.0
_SNAPSHOT_PATTERN = re.compile(r"[0-9a-f]{8}")


@frozen
class CheckResult:
    """The outcome of a check, and of the repair that has followed if it found damage."""

    error: str = ""
    """restic's description of the damage, if there is one."""
    damaged: Collection[str] = ()
    """The IDs of the snapshots that cannot be restored."""
    unlisted: Sequence[Backup] = ()
    """Those of them that the catalog does not have."""


def find_node_operation(view: StoreView, operation_id: str, node_id: NodeId) -> BackupOperation | None:
    """Return the operation if it is running on this node, or None."""
    operation = view.backups.get_operation(operation_id)
    if operation is None or operation.phase is not OperationPhase.RUNNING or operation.kind in LEADER_KINDS:
        return None
    return operation if operation.node_id == node_id else None


def apply_job_success(
    view: StoreView,
    operation: BackupOperation,
    now: Instant,
    *,
    snapshot: str = "",
    age_s: float = 0.0,
    size_bytes: int = 0,
    added_bytes: int = 0,
    paused_s: float = 0.0,
    restore_size: DiskUsage = NO_USAGE,
) -> Transaction:
    """Return the changes that record the success of a node's job. The keyword arguments describe a new backup."""
    if operation.kind is OperationKind.RESTORE_VOLUMES:
        return (Update(evolve(operation, phase=OperationPhase.DOWNLOADED)),)
    if operation.kind is OperationKind.RESTORE_IMAGE:
        return finish_operation(view, operation, now)
    paused_s = _clamp(_find_replica_pause_s(view, operation) if operation.replica else paused_s, PAUSE_S_MAX)
    # `age_s` counts from the end of the pause, but the backup has only the writes from before its start. The time is
    # never earlier than the operation's creation: the data was captured after that, and an earlier time would leave the
    # backup due.
    at = Instant(max(now - _clamp(age_s, now) - paused_s, operation.created_at))
    images = (extract_digest(operation.image),) if operation.kind is OperationKind.BACK_UP_IMAGE else ()
    size_bytes, added_bytes = clamp_size(size_bytes), clamp_size(added_bytes)
    backup = Backup(operation.repository, snapshot, at, size_bytes, added_bytes, paused_s, images)
    backup = evolve(
        backup, restore_size=DiskUsage(clamp_size(restore_size.size_bytes), clamp_size(restore_size.inodes))
    )
    if not _SNAPSHOT_PATTERN.fullmatch(snapshot) or view.backups.get(Kind.BACKUP, backup.id) is not None:
        error = f"node {format_node_name(view, operation.node_id)} did not report the ID of a new snapshot"
        return fail_operation(view, operation, error, now)
    return finish_operation(view, operation, now, backup)


def _find_replica_pause_s(view: StoreView, operation: BackupOperation) -> float:
    """Return the pause duration of the latest replication round to the operation's node. The node does not store it.

    That round made the uploaded replica, unless another one has finished during the upload.
    """
    repository = view.backups.get_repository(operation.repository)
    volume = None if repository is None else view.volumes.get_by_name(repository.volumes[0])
    replicas = () if volume is None else volume.copies.kept
    return next((replica.paused_s for replica in replicas if replica.node_id == operation.node_id), 0.0)


def apply_sync_result(view: StoreView, operation: BackupOperation, result: SyncResult, now: Instant) -> Transaction:
    """Return the changes that finish a sync and bring the catalog up to date."""

    def amend(repository: BackupRepository) -> tuple[BackupRepository, Transaction]:
        repository, changes = apply_differences(view, repository, result, now)
        return repository if result.is_partial else evolve(repository, forgetting=()), changes

    return _amend(view, operation, finish_operation(view, operation, now), amend)


def apply_comparison(
    view: StoreView, operation: BackupOperation, result: SyncResult, state: SyncResult | None, now: Instant
) -> Transaction:
    """Return the changes that record what a running check or deletion has found before it begins its work.

    `state` has the differences of the target's `cluster` repository, to which another cluster writes first. A deletion is
    canceled if there is another writer, or if it was planned on the basis of backups that no longer exist.
    """
    changes = _amend(view, operation, (), lambda repository: apply_differences(view, repository, result, now))
    if operation.kind is OperationKind.CHECK:
        return changes
    name = operation.repository.partition("/")[0]
    if state is not None and not _updates_target(changes):
        cluster = view.backups.get_repository(build_repository_id(name, CLUSTER_REPOSITORY))
        changes += look_for_other_writer(view, cluster or BackupRepository(name, CLUSTER_REPOSITORY), state)
    target = view.backups.get_target(name)
    if _updates_target(changes) or (target is not None and target.other_writer is not None):
        return (*changes, *cancel_operation(operation, f"another cluster writes to {name}: nothing was deleted", now))
    is_outdated = result.is_partial or not set(result.missing) <= set(operation.expired_snapshots)
    if is_outdated and not (operation.kind is OperationKind.FORGET and operation.requested_by):
        return (*changes, *cancel_operation(operation, "some backups have disappeared: nothing was deleted", now))
    return changes


def _updates_target(changes: Transaction) -> bool:
    return any(isinstance(change, Update) and isinstance(change.object, BackupTarget) for change in changes)


def apply_check_result(view: StoreView, operation: BackupOperation, result: CheckResult, now: Instant) -> Transaction:
    """Return the changes that end a check. It succeeds only if it has found nothing wrong."""
    if result.damaged:
        count = pluralize(len(result.damaged), "backup")
        error = f"{count} cannot be restored, but the repository was repaired for new ones: {result.error or 'data is missing'}"
    else:
        error = result.error and f"the index was rebuilt, and no listed backup lacks data: {result.error}"
    ended = fail_operation(view, operation, error, now) if error else finish_operation(view, operation, now)
    if not records_origins(view):
        return ended
    repository = view.backups.get_repository(operation.repository)
    vanished = None if repository is None else repository.vanished
    if not error and operation.requested_by and vanished is not None and is_recent(vanished, now):
        # The repository is intact, so this is no failure of it. But the operator must not be told that all is well.
        command = format_dismissal_command(operation.repository.partition("/")[0])
        text = f"{describe_vanished_backups(vanished)}; the others have no errors, so `{command}` ends this report"
        ended = (*cancel_operation(operation, text, now), *ended[1:])
    return _amend(view, operation, ended, partial(_apply_check, view, result))


def _apply_check(
    view: StoreView, result: CheckResult, repository: BackupRepository
) -> tuple[BackupRepository, Transaction]:
    known = {backup.snapshot: backup.is_damaged for backup in view.backups.list_backups(repository.id)}
    has_new_damage = any(not known.get(snapshot) for snapshot in result.damaged)
    failure = repository.check_failure
    repository = evolve(
        repository,
        needs_repair=False,
        needs_reread=bool(result.damaged) and (repository.needs_reread or has_new_damage),
        # A repair that has lost nothing is confirmed at once. If that check fails too, the retries back off.
        needs_check=failure is not None and not result.damaged and (failure.count == 1 or repository.needs_repair),
    )
    # An incomplete snapshot is not in the catalog. If it is damaged too, it fails every check until it is removed.
    unlisted = [Create(evolve(it, is_damaged=True)) for it in result.unlisted if it.snapshot not in known]
    return repository, (*mark_damaged_backups(view, repository.id, result.damaged), *unlisted)


def _amend(
    view: StoreView,
    operation: BackupOperation,
    changes: Transaction,
    amend: Callable[[BackupRepository], tuple[BackupRepository, Transaction]],
) -> Transaction:
    """Return `changes` followed by those of `amend`, with one update of the operation's repository for both."""
    repository, others = view.backups.get_repository(operation.repository), list[Change]()
    for change in changes:
        if isinstance(change, Update) and isinstance(change.object, BackupRepository):
            repository = change.object
        else:
            others.append(change)
    if repository is None:
        return changes
    repository, added = amend(repository)
    return (*others, Update(repository), *added)


def clamp_size(size_bytes: int) -> int:
    """Return a reported size, limited to the range that can be stored."""
    return min(max(size_bytes, 0), SIZE_BYTES_MAX)


def _clamp(value: float, maximum: float) -> float:
    return 0.0 if math.isnan(value) else float(min(max(value, 0.0), maximum))
