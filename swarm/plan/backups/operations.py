"""Builds the transactions that queue and end backup operations. Pure.

Any request handler or planner may queue an operation, but only the `backups` planner starts one. Ending an operation
also records its outcome in its repository, because finished operations are deleted after an hour.
"""

from __future__ import annotations

from typing import Any

from attrs import evolve

from swarm.model.backups.operations import BackupOperation, OperationKind, OperationPhase
from swarm.model.backups.repositories import Backup, BackupRepository, OperationFailure
from swarm.model.backups.targets import build_repository_id
from swarm.model.changes import Change, Create, Delete, Kind, Transaction, Update
from swarm.model.ids import NEVER, Instant
from swarm.model.store.view import StoreView
from swarm.plan.backups.damage import record_damage
from swarm.plan.backups.schedule import is_misdated
from swarm.plan.backups.writers import UPLOADS_MAX, list_writers, records_origins

BACKUP_KINDS = frozenset([OperationKind.BACK_UP_VOLUMES, OperationKind.BACK_UP_IMAGE, OperationKind.BACK_UP_CLUSTER])
RESTORE_KINDS = frozenset([OperationKind.RESTORE_VOLUMES, OperationKind.RESTORE_IMAGE])
MAINTENANCE_KINDS = frozenset(
    [OperationKind.SYNC, OperationKind.FORGET, OperationKind.PRUNE, OperationKind.CHECK, OperationKind.CHANGE_PASSWORD]
)
LEADER_KINDS = MAINTENANCE_KINDS | {OperationKind.BACK_UP_CLUSTER}
"""The kinds of operations that the leader runs itself."""
ERROR_LENGTH_MAX = 500
"""The maximum number of characters in a stored error."""
LOCK_EXPIRY_S = 31 * 60.0
"""Seconds after which another host can remove the lock of a killed restic. restic's own limit is 30 minutes."""


def queue_operation(
    view: StoreView,
    target: str,
    path: str,
    volumes: tuple[str, ...],
    kind: OperationKind,
    id: str,
    now: Instant,
    **fields: Any,
) -> Transaction:
    """Return the changes that queue an operation, and create its repository object if there is none yet.

    `volumes` names the repository's volumes, and `fields` are further fields of the `BackupOperation`. The last change
    creates the operation. A transaction may call this only once for a repository that does not exist yet.
    """
    operation = BackupOperation(id, kind, build_repository_id(target, path), created_at=now, **fields)
    assert operation.phase is OperationPhase.QUEUED, "only the planner starts operations"
    if view.backups.get_repository(operation.repository) is not None:
        return (Create(operation),)
    # The target may already have snapshots at this path, for example if it was removed and added again.
    repository = BackupRepository(target, path, tuple(sorted(volumes)), created_at=now, needs_sync=True)
    # A recovery searches only the repositories that the cluster's backup knows of. Saving the state now, and not only
    # after the upload, makes the first backup recoverable as soon as it is complete.
    repository = evolve(repository, needs_cluster_backup=kind is OperationKind.BACK_UP_VOLUMES)
    return Create(repository), Create(operation)


def list_unfinished_operations(view: StoreView, repository: str | None = None) -> list[BackupOperation]:
    """Return the unfinished operations on one repository or on all of them, in order of creation."""
    return [operation for operation in view.backups.list_operations(repository) if not operation.is_finished]


def finish_operation(
    view: StoreView, operation: BackupOperation, now: Instant, backup: Backup | None = None
) -> Transaction:
    """Return the changes that end an operation successfully. `backup` is the catalog entry that it has created, if any."""
    snapshot = operation.snapshot if backup is None else backup.snapshot
    changes: list[Change] = [Update(evolve(operation, phase=OperationPhase.DONE, finished_at=now, snapshot=snapshot))]
    repository = view.backups.get_repository(operation.repository)
    if repository is None:
        return tuple(changes)
    if backup is not None and view.backups.get(Kind.BACKUP, backup.id) is None:
        writer = list_writers(view)[0].id if records_origins(view) else ""
        origin = evolve(backup, writer=writer, lineages=operation.lineages, member_volumes=operation.member_volumes)
        changes.append(Create(origin))
    changes += [Delete(Kind.BACKUP, f"{repository.id}@{forgotten}") for forgotten in operation.expired_snapshots]
    changed = _record_success(repository, operation.kind, now)
    if records_origins(view):
        changed = _request_follow_up(changed, operation)
    return (*changes, *_update_repository(repository, changed))


def record_start(view: StoreView, repository: BackupRepository, operation: BackupOperation) -> BackupRepository:
    """Return the repository with a record of the snapshots that a starting operation may add or remove."""
    if records_origins(view) and operation.kind in BACKUP_KINDS:
        return evolve(repository, uploads=(operation.id, *repository.uploads)[:UPLOADS_MAX])
    if records_origins(view) and operation.kind is OperationKind.FORGET:
        return evolve(repository, forgetting=tuple(sorted({*repository.forgetting, *operation.expired_snapshots})))
    return repository


def _request_follow_up(repository: BackupRepository, operation: BackupOperation) -> BackupRepository:
    """Return the repository with the sync or the check that must follow a successful operation."""
    if operation.kind in BACKUP_KINDS:
        # The sync finds other writers and vanished backups. The check finds out which backups have been healed.
        needs_check = repository.needs_check or repository.needs_reread
        return evolve(repository, needs_sync=True, needs_check=needs_check, needs_reread=False)
    if operation.kind is OperationKind.FORGET:
        forgetting = tuple([it for it in repository.forgetting if it not in operation.expired_snapshots])
        needs_check = repository.needs_check or repository.check_failure is not None
        return evolve(repository, forgetting=forgetting, needs_check=needs_check)
    return repository


def fail_operation(
    view: StoreView,
    operation: BackupOperation,
    error: str,
    now: Instant,
    *,
    is_interrupted: bool = False,
    is_damaged: bool = False,
) -> Transaction:
    """Return the changes that end an operation with an error.

    `is_interrupted` means that the outcome is unknown, so restic may still be running or may have left a lock behind.
    `is_damaged` means that the operation has found the repository damaged.
    """
    error = sanitize_error(error)
    failed = Update(evolve(operation, phase=OperationPhase.FAILED, finished_at=now, error=error))
    repository = view.backups.get_repository(operation.repository)
    if repository is None:
        return (failed,)
    changed, marks = repository, tuple[Change, ...]()
    if operation.kind not in RESTORE_KINDS:  # a restore writes nothing to the repository
        changed = _record_failure(repository, operation.kind, error, now)
        if operation.phase is OperationPhase.RUNNING:
            # A backup may have saved a snapshot before it failed, and `forget` may have removed some.
            if operation.kind in BACKUP_KINDS or operation.kind is OperationKind.FORGET:
                changed = evolve(changed, needs_sync=True)
            if is_interrupted:
                changed = mark_interrupted(changed, now)
    if is_damaged and records_origins(view):
        changed, marks = record_damage(view, changed, operation, error, now)
    return failed, *_update_repository(repository, changed), *marks


def cancel_operation(operation: BackupOperation, reason: str, now: Instant) -> Transaction:
    """Return the change that ends an operation with an error, without counting it as a failure of the repository."""
    return (Update(evolve(operation, phase=OperationPhase.FAILED, finished_at=now, error=sanitize_error(reason))),)


def mark_interrupted(repository: BackupRepository, now: Instant) -> BackupRepository:
    """Return the repository with a sync requested now, and another once a lock that was left behind has expired."""
    return evolve(repository, needs_sync=True, unlock_at=Instant(now + LOCK_EXPIRY_S))


def sanitize_error(error: str) -> str:
    """Return an error as one line of printable characters, truncated to `ERROR_LENGTH_MAX`. The result is never empty."""
    printable = "".join([char if char.isprintable() else " " for char in error[: 4 * ERROR_LENGTH_MAX]])
    line = " ".join(printable.split()) or "unknown error"
    return line if len(line) <= ERROR_LENGTH_MAX else f"{line[: ERROR_LENGTH_MAX - 3]}..."


def _record_success(repository: BackupRepository, kind: OperationKind, now: Instant) -> BackupRepository:
    if kind in BACKUP_KINDS:
        # The first success after failed backups shows that the target is back, so a failed sync is retried at once.
        # If backups were working all along, keep the sync's failure: only the leader may be unable to reach the target.
        failure = repository.maintenance_failure
        if repository.backup_failure is not None and failure is not None and failure.kind is OperationKind.SYNC:
            repository = evolve(repository, maintenance_failure=None)
        return evolve(repository, backup_failure=None, needs_cluster_backup=kind is not OperationKind.BACK_UP_CLUSTER)
    if kind is OperationKind.CHECK:
        # The periodic sync finds the snapshots of backups that were run twice because a daemon restarted.
        return evolve(repository, checked_at=now, check_failure=None, needs_sync=True, needs_check=False)
    # A failed `forget` is followed by a sync, whose success must not reset the backoff of the `forget`.
    if repository.maintenance_failure is not None and repository.maintenance_failure.kind is kind:
        repository = evolve(repository, maintenance_failure=None)
    if kind is OperationKind.SYNC:
        unlock_at = (
            repository.unlock_at if now < repository.unlock_at and not is_misdated(repository.unlock_at, now) else NEVER
        )
        return evolve(repository, needs_sync=False, unlock_at=unlock_at)
    return evolve(repository, pruned_at=now) if kind is OperationKind.PRUNE else repository


def _record_failure(repository: BackupRepository, kind: OperationKind, error: str, now: Instant) -> BackupRepository:
    def count(previous: OperationFailure | None) -> OperationFailure:
        return OperationFailure(error, now, 1 if previous is None else previous.count + 1, kind)

    if kind in BACKUP_KINDS:
        return evolve(repository, backup_failure=count(repository.backup_failure))
    if kind is OperationKind.CHECK:
        return evolve(repository, check_failure=count(repository.check_failure), needs_check=False)
    return evolve(repository, maintenance_failure=count(repository.maintenance_failure))


def _update_repository(before: BackupRepository, after: BackupRepository) -> Transaction:
    return () if after == before else (Update(after),)
