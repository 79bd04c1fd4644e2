"""Computes the changes for `swarm backup-target forget`, which deletes the backups that retention leaves alone. Pure."""

from __future__ import annotations

from typing import Protocol

from attrs import evolve

from swarm.model.backups.operations import BackupOperation, OperationKind
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.targets import BackupTarget
from swarm.model.changes import Create, Transaction, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import IdGenerator, Instant
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quote_input
from swarm.plan.backups.due import FORGET_SNAPSHOTS_MAX
from swarm.plan.backups.recovery_state import is_repository_recovering
from swarm.plan.backups.retention import list_snapshots_being_restored
from swarm.plan.backups.series import is_current, is_other_data
from swarm.plan.backups.storage_problems import describe_other_writer, format_takeover_command
from swarm.plan.backups.writers import records_origins
from swarm.plan.requests.backup_policies import find_target, require_writable
from swarm.plan.requests.backup_views import list_target_repositories


class ForgetParameters(Protocol):
    """The selection of backups in a request to delete them."""

    @property
    def name(self) -> str: ...
    @property
    def snapshots(self) -> tuple[str, ...]: ...
    @property
    def selects_damaged(self) -> bool: ...
    @property
    def selects_other_data(self) -> bool: ...
    @property
    def selects_vanished(self) -> bool: ...
    @property
    def plan_only(self) -> bool: ...


def forget_backups(
    view: StoreView, request: ForgetParameters, author: str, now: Instant, ids: IdGenerator
) -> tuple[tuple[BackupOperation, ...], Transaction]:
    """Return an operation for each repository that has selected backups, and the changes that queue them."""
    target = find_target(view, request.name)
    require_writable(view, target)
    if not records_origins(view):
        raise SwarmError(ErrorCode.PRECONDITION, "a manager runs an older version of swarm; upgrade all managers first")
    require_sole_writer(target)
    selected = {it: _select_backups(view, it, request) for it in list_target_repositories(view, target.name)}
    found = {backup.snapshot for backups in selected.values() for backup in backups}
    if unknown := [snapshot for snapshot in request.snapshots if snapshot not in found]:
        text = f"backup target {target.name} has no backup {quote_input(unknown[0])}"
        raise SwarmError(ErrorCode.NOT_FOUND, text, {"hint": "`swarm volume backups NAME` lists the IDs"})
    operations = []
    for repository, backups in selected.items():
        if snapshots := tuple([backup.snapshot for backup in backups[-FORGET_SNAPSHOTS_MAX:]]):
            _refuse_backups_in_use(view, repository, snapshots)
            operation = BackupOperation(
                ids.new(),
                OperationKind.FORGET,
                repository.id,
                requested_by=author,
                created_at=now,
                expired_snapshots=snapshots,
                damaged_snapshots=tuple([it.snapshot for it in backups if it.is_damaged and it.snapshot in snapshots]),
            )
            operations.append(operation)
    dismissals = [Update(evolve(it, vanished=None)) for it in selected if request.selects_vanished and it.vanished]
    return tuple(operations), () if request.plan_only else (*map(Create, operations), *dismissals)


def require_sole_writer(target: BackupTarget) -> None:
    """Raise PRECONDITION if another cluster writes to the target, so that nothing may be deleted there."""
    if text := describe_other_writer(target):
        hint = f"stop that cluster, then run `{format_takeover_command(target)}`"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})


def _select_backups(view: StoreView, repository: BackupRepository, request: ForgetParameters) -> list[Backup]:
    backups = view.backups.list_backups(repository.id)
    # Without a backup of the current data, the other data may be all that is left, as after a reinstallation.
    takes_other_data = request.selects_other_data and _has_backup_of_live_data(view, repository, backups)
    return [
        backup
        for backup in backups
        if backup.snapshot in request.snapshots
        or (request.selects_damaged and backup.is_damaged)
        or (takes_other_data and is_other_data(view, repository, backup))
    ]


def _has_backup_of_live_data(view: StoreView, repository: BackupRepository, backups: list[Backup]) -> bool:
    volumes = map(view.volumes.get_by_name, repository.volumes)
    return all(it is not None and it.homes for it in volumes) and any(is_current(view, it) for it in backups)


def _refuse_backups_in_use(view: StoreView, repository: BackupRepository, snapshots: tuple[str, ...]) -> None:
    if is_repository_recovering(view, repository) or list_snapshots_being_restored(view, repository.id) & {*snapshots}:
        text = f"a restore from {repository.id} is in progress"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "try again after the restore has finished"})
