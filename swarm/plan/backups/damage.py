"""Decides what follows when a repository turns out to be damaged. Pure.

restic does not upload data that its index lists. After the storage has lost a file, new backups therefore succeed and
cannot be restored, until the index is rebuilt. So:

1. Any operation that runs into damage marks the repository, which stops retention and makes a check due.
2. The check rebuilds the index, and marks each backup that needs lost data. A backup that starts first rebuilds it itself.
3. The next backup is due at once, and reads every file. That heals the older backups whose data the volume still has.
4. Another check follows. It fails as long as a damaged backup remains: only an operator removes those, because restic can
   still extract their other files.
5. A mark may be outdated, or come from a repair that set readable data aside. So that removal repeats the repair first, and
   keeps each backup that is then intact.

Only an error of the kind DAMAGED starts this. A target that is unreachable or locked never causes a repair.
"""

from __future__ import annotations

from collections.abc import Collection

from attrs import evolve

from swarm.model.backups.operations import BackupOperation, OperationKind
from swarm.model.backups.repositories import Backup, BackupRepository, OperationFailure
from swarm.model.changes import Transaction, Update
from swarm.model.ids import Instant
from swarm.model.store.view import StoreView


def list_damaged_backups(view: StoreView, repository: str) -> list[Backup]:
    """Return a repository's backups that are known to be damaged, newest first."""
    return [backup for backup in view.backups.list_backups(repository) if backup.is_damaged]


def mark_damaged_backups(view: StoreView, repository: str, damaged: Collection[str]) -> Transaction:
    """Return the changes after which exactly the backups with these snapshot IDs are marked as damaged."""
    return tuple(
        Update(evolve(backup, is_damaged=not backup.is_damaged))
        for backup in view.backups.list_backups(repository)
        if backup.is_damaged != (backup.snapshot in damaged)
    )


def keep_intact_backups(view: StoreView, operation: BackupOperation, intact: Collection[str]) -> Transaction:
    """Return the changes that take these snapshots out of a FORGET, and clear their marks."""
    expired = tuple([snapshot for snapshot in operation.expired_snapshots if snapshot not in intact])
    damaged = {it.snapshot for it in list_damaged_backups(view, operation.repository) if it.snapshot not in intact}
    marks = mark_damaged_backups(view, operation.repository, damaged)
    return (Update(evolve(operation, expired_snapshots=expired)), *marks)


def record_damage(
    view: StoreView, repository: BackupRepository, operation: BackupOperation, error: str, now: Instant
) -> tuple[BackupRepository, Transaction]:
    """Return the repository and the changes to its catalog after an operation has failed because of damage."""
    known = {backup.snapshot for backup in list_damaged_backups(view, repository.id)}
    if operation.snapshot in known:
        return repository, ()
    changes = mark_damaged_backups(view, repository.id, {*known, operation.snapshot})
    target = view.backups.get_target(repository.target)
    if target is None or target.is_read_only:
        return repository, changes
    # A repair downloads everything, so an operation that keeps failing must not request one each time.
    is_news = bool(changes) or repository.check_failure is None
    failure = repository.check_failure or OperationFailure(error, now, kind=operation.kind)
    needs_check = (repository.needs_check or is_news) and operation.kind is not OperationKind.CHECK
    return evolve(
        repository, check_failure=failure, needs_check=needs_check, needs_repair=True, needs_reread=True
    ), changes
