"""Applies the differences between a repository and the catalog, and records those that the cluster did not cause. Pure.

The leader compares the two after every backup, and before every check and deletion. A snapshot that has appeared may show
another writer. One that has disappeared shows that something else deletes files, such as a lifecycle rule.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from attrs import evolve, field

from swarm.classes import frozen
from swarm.model.backups.repositories import Backup, BackupRepository, VanishedBackups
from swarm.model.backups.targets import BackupTarget, OtherWriter
from swarm.model.changes import Change, Create, Delete, Kind, Transaction, Update
from swarm.model.ids import NEVER, Instant
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import pluralize
from swarm.plan.backups.writers import IN_PLACE_TAG, UPLOAD_TAG, record_origin, records_origins, shows_other_writer

VANISHED_REPORT_S = 7 * 86400.0
"""Seconds for which vanished backups are reported, unless an operator dismisses the report earlier."""


@frozen
class SyncResult:
    """The differences that were found between a repository and the catalog."""

    added: Sequence[Backup] = ()
    """The complete or damaged snapshots that the catalog does not have."""
    missing: Collection[str] = ()
    """The IDs of the catalog's snapshots that no longer exist."""
    is_partial: bool = False
    """Whether there are more differences, so that another sync must follow."""
    tags: Mapping[str, Mapping[str, str]] = field(factory=dict)
    """The tags of the snapshots, by ID."""


def apply_differences(
    view: StoreView, repository: BackupRepository, result: SyncResult, now: Instant
) -> tuple[BackupRepository, Transaction]:
    """Return the repository as it is after the comparison, and the changes to its catalog and its target."""
    target = view.backups.get_target(repository.target)
    if result.is_partial:
        repository = evolve(repository, needs_sync=True)
    changes: list[Change] = [Delete(Kind.BACKUP, f"{repository.id}@{it}") for it in sorted(result.missing)]
    if target is None or not records_origins(view):
        return repository, (*changes, *[Create(it) for it in _list_unknown(view, result) if not it.is_damaged])
    unconfirmed = {it.snapshot for it in result.added if _is_unconfirmed(view, repository, it, result)}
    unconfirmed.update(repository.unconfirmed if result.is_partial else ())
    repository = evolve(repository, unconfirmed=tuple(sorted(unconfirmed)))
    added = _list_origins(view, target, repository, result)
    changes += [*map(Create, added), *_record_other_writer(view, target, added)]
    if not target.is_read_only:
        repository = _record_vanished(repository, result.missing, now)
        if any(backup.is_damaged for backup in added):
            repository = evolve(repository, needs_check=True, needs_repair=True, needs_reread=True)
    return repository if result.is_partial else evolve(repository, compared_at=now), tuple(changes)


def look_for_other_writer(view: StoreView, repository: BackupRepository, result: SyncResult) -> Transaction:
    """Return only the change that records another writer. Unlike those to the catalog, it is safe during any operation."""
    target = view.backups.get_target(repository.target)
    if target is None or not records_origins(view):
        return ()
    return _record_other_writer(view, target, _list_origins(view, target, repository, result))


def distrust_comparisons(view: StoreView) -> Transaction:
    """Return the changes after which the next differences in each repository count as the cluster's own doing."""
    compared = [it for it in view.backups.list_repositories() if it.compared_at != NEVER]
    return tuple([Update(evolve(it, needs_sync=True, compared_at=NEVER)) for it in compared])


def is_recent(vanished: VanishedBackups, now: Instant) -> bool:
    """Return whether a loss of backups is still reported."""
    return now < vanished.at + VANISHED_REPORT_S


def format_dismissal_command(target: str) -> str:
    """Return the command that ends the reports of a target's vanished backups."""
    return f"swarm backup-target forget {target} --vanished"


def describe_vanished_backups(vanished: VanishedBackups) -> str:
    """Describe the loss of backups that the cluster has not deleted."""
    return f"something other than this cluster has deleted {pluralize(vanished.count, 'backup')}"


def _list_unknown(view: StoreView, result: SyncResult) -> list[Backup]:
    return [*{it.id: it for it in result.added if view.backups.get(Kind.BACKUP, it.id) is None}.values()]


def _is_unconfirmed(view: StoreView, repository: BackupRepository, backup: Backup, result: SyncResult) -> bool:
    """Return whether the snapshot is of an in-place backup that has not reported it as its result."""
    tags = result.tags.get(backup.snapshot, {})
    operation = view.backups.get_operation(tags.get(UPLOAD_TAG, "")) if IN_PLACE_TAG in tags else None
    return backup.snapshot in repository.unconfirmed or (
        operation is not None and operation.snapshot != backup.snapshot
    )


def _list_origins(
    view: StoreView, target: BackupTarget, repository: BackupRepository, result: SyncResult
) -> list[Backup]:
    unknown = [it for it in _list_unknown(view, result) if it.is_damaged or it.snapshot not in repository.unconfirmed]
    return [record_origin(view, target, repository, it, result.tags.get(it.snapshot, {})) for it in unknown]


def _record_other_writer(view: StoreView, target: BackupTarget, added: Sequence[Backup]) -> Transaction:
    newest = max((it for it in added if shows_other_writer(view, target, it)), key=lambda it: it.at, default=None)
    if newest is None or (target.other_writer is not None and target.other_writer.at >= newest.at):
        return ()
    return (Update(evolve(target, other_writer=OtherWriter(newest.id, newest.at))),)


def _record_vanished(repository: BackupRepository, missing: Collection[str], now: Instant) -> BackupRepository:
    count = len(set(missing).difference(repository.forgetting))
    if not count or repository.compared_at == NEVER:
        return repository
    earlier = repository.vanished
    count += earlier.count if earlier is not None and is_recent(earlier, now) else 0
    # Whatever deletes snapshots may also delete the data of those that remain.
    return evolve(repository, vanished=VanishedBackups(count, now), needs_check=True)
