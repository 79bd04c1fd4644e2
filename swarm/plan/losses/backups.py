"""Lists the backups that a change of retention rules deletes, by comparing what has expired before and after it. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from datetime import UTC, datetime
from typing import TypeAlias

from swarm.model.backups.repositories import Backup
from swarm.model.backups.targets import CLUSTER_REPOSITORY, build_repository_id
from swarm.model.changes import Transaction
from swarm.model.ids import Instant, Version
from swarm.model.objects import StoreObject
from swarm.model.reports.losses import DataLoss, LossKind, limit_losses
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import pluralize
from swarm.plan.backups.groups import list_backup_groups
from swarm.plan.backups.retention import list_expired_backups
from swarm.plan.formatting import format_list
from swarm.plan.slices import Slices
from swarm.plan.store_copy import build_store_copy

BACKUPS_LISTED_MAX = 10
"""The maximum number of backups that one warning names."""

ExpiredBackups: TypeAlias = Mapping[tuple[str, tuple[str, ...]], list[Backup]]
"""The backups that retention deletes, newest first, by target and volumes. The cluster's own backups have no volumes."""


def read_expired_backups(view: StoreView, now: Instant) -> Slices[ExpiredBackups]:
    """Return the backups that the stored rules no longer keep."""
    expired: dict[tuple[str, tuple[str, ...]], list[Backup]] = {}
    for target in view.backups.list_targets():
        repository = build_repository_id(target.name, CLUSTER_REPOSITORY)
        expired[target.name, ()] = list_expired_backups(
            view, repository, [target.cluster_keep], now, target.keeps_before
        )
    for group in list_backup_groups(view) if expired else ():
        rules = [policy.keep for policy in group.policies]
        expired[group.target, group.names] = list_expired_backups(
            view, group.repository_id, rules, now, group.keeps_before
        )
        yield
    return expired


def list_backup_losses(before: ExpiredBackups, after: ExpiredBackups) -> Iterator[DataLoss]:
    """Yield a loss for each repository in which more backups have expired after a change than before it."""
    for (target, volumes), expired in after.items():
        known = {backup.id for backup in before.get((target, volumes), ())}
        if deleted := [_format_backup(backup) for backup in expired if backup.id not in known]:
            text = (
                f"the new retention rule deletes {pluralize(len(deleted), 'existing backup')} of "
                f"{format_list(volumes) or 'the cluster'} in {target}: {format_list(deleted, BACKUPS_LISTED_MAX)}"
            )
            yield DataLoss(LossKind.DELETED, volumes[0] if volumes else target, text)


def _format_backup(backup: Backup) -> str:
    return f"{backup.snapshot} ({datetime.fromtimestamp(backup.at, UTC):%Y-%m-%d %H:%M} UTC)"


def preview_backup_losses(
    objects: Iterable[StoreObject], version: Version, change: Transaction, now: Instant
) -> Slices[tuple[DataLoss, ...]]:
    """Return the backups that applying `change` to a dump of the store would delete."""
    scratch = yield from build_store_copy(objects, version)
    before = yield from read_expired_backups(scratch, now)
    scratch.apply([change], Version(scratch.version + 1))
    return limit_losses(list_backup_losses(before, (yield from read_expired_backups(scratch, now))))
