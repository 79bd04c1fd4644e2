"""Selects the backups that retention rules keep. Pure.

The algorithm is that of `restic forget`, with periods in UTC. The cluster selects the backups itself, because only the
catalog knows which snapshots are complete: an incomplete snapshot must not displace a good one.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from datetime import UTC, datetime

from attrs import evolve

from swarm.model.backups.policy import BackupPolicy, Retention
from swarm.model.backups.repositories import Backup
from swarm.model.changes import Transaction, Update
from swarm.model.ids import NEVER, Instant
from swarm.model.store.view import StoreView
from swarm.plan.backups.operations import RESTORE_KINDS
from swarm.plan.backups.schedule import is_misdated
from swarm.plan.backups.series import is_current
from swarm.plan.backups.writers import is_inherited, list_writers

INHERIT_AFTER_S = 30 * 86400.0
"""Seconds after a recovery from which the predecessor's backups expire. The predecessor may still run, and a recovered
cluster finds that out only when the predecessor writes again.
"""
_PERIOD_BY_FIELD: dict[str, Callable[[datetime], object]] = {
    "hourly": lambda time: (time.date(), time.hour),
    "daily": lambda time: time.date(),
    "weekly": lambda time: time.isocalendar()[:2],
    "monthly": lambda time: (time.year, time.month),
    "yearly": lambda time: time.year,
}


def select_kept_backups(backups: Sequence[Backup], rules: Iterable[Retention]) -> set[str]:
    """Return the snapshot IDs of the backups that any of the rules keeps. `backups` is sorted newest first.

    The newest backup is always kept.
    """
    kept = {backup.snapshot for backup in backups[:1]}
    times = [datetime.fromtimestamp(backup.at, UTC) for backup in backups]
    for rule in rules:
        kept.update(backup.snapshot for backup in (backups if rule.keeps_all else backups[: rule.last]))
        for name, get_period in _PERIOD_BY_FIELD.items():
            remaining, previous = getattr(rule, name), None
            for backup, time in zip(backups, times, strict=True):
                if remaining <= 0:
                    break
                if (period := get_period(time)) != previous:
                    kept.add(backup.snapshot)
                    remaining, previous = remaining - 1, period
    return kept


def list_expired_backups(
    view: StoreView, repository: str, rules: Sequence[Retention], now: Instant, keeps_before: Instant = NEVER
) -> list[Backup]:
    """Return the backups of a repository that no rule keeps and no unfinished restore reads, newest first.

    Without a rule, no backup expires. Backups that are older than `keeps_before` never expire.
    """
    if not rules or any(rule.keeps_all for rule in rules):
        return []
    backups = [backup for backup in view.backups.list_backups(repository) if may_expire(view, backup, now)]
    kept = select_kept_backups(backups, rules) | list_snapshots_being_restored(view, repository)
    return [backup for backup in backups if backup.snapshot not in kept and backup.at >= keeps_before]


def may_expire(view: StoreView, backup: Backup, now: Instant) -> bool:
    """Return whether retention applies to a backup. Any other backup is kept, and displaces none.

    That includes a backup that is dated in the future, is damaged or holds other data (`series.py`), and a predecessor's
    backup until the cluster has inherited it.
    """
    if is_misdated(backup.at, now) or not is_current(view, backup):
        return False
    target = view.backups.get_target(backup.repository.partition("/")[0])
    sole_since = max(list_writers(view)[0].since, NEVER if target is None else target.taken_over_at)
    return not is_inherited(view, backup) or now >= sole_since + INHERIT_AFTER_S


def protect_shared_backups(view: StoreView, leaving: Collection[str], now: Instant) -> Transaction:
    """Return the changes that keep the existing backups of volumes that are about to lose their policy or its target.

    A group's backups are kept while any member's rule keeps them. Without these changes, the remaining rules would
    expire the backups that only a leaving volume's rule or cutoff had kept. The members are taken from the repositories,
    because a group that has no service now may form again.
    """
    cutoffs: dict[str, Instant] = {}
    for name in leaving:
        if (old := _get_policy(view, name)) is None:
            continue
        repositories = [it for it in view.backups.list_volume_repositories(name) if it.target == old.target]
        for member in {member for it in repositories for member in it.volumes}.difference(leaving):
            if (policy := _get_policy(view, member)) is not None and policy.target == old.target:
                cutoff = old.keeps_before if policy.keep == old.keep else max(now, old.keeps_before)
                cutoffs[member] = max(cutoff, cutoffs.get(member, NEVER))
    return tuple(
        Update(evolve(volume, backup=evolve(volume.backup, keeps_before=cutoffs[volume.name])))
        for volume in filter(None, map(view.volumes.get_by_name, sorted(cutoffs)))
        if volume.backup is not None and volume.backup.keeps_before < cutoffs[volume.name]
    )


def protect_volume_backups(view: StoreView, target: str, now: Instant) -> Transaction:
    """Return the changes that exempt the existing backups of all volumes in a target from their retention rules."""
    return tuple(
        Update(evolve(volume, backup=evolve(volume.backup, keeps_before=now)))
        for volume in view.volumes.all()
        if volume.backup is not None and volume.backup.target == target and volume.backup.keeps_before < now
    )


def _get_policy(view: StoreView, name: str) -> BackupPolicy | None:
    volume = view.volumes.get_by_name(name)
    return None if volume is None else volume.backup


def list_snapshots_being_restored(view: StoreView, repository: str) -> set[str]:
    """Return the IDs of the snapshots that the repository's unfinished restores read."""
    return {
        operation.snapshot
        for operation in view.backups.list_operations(repository)
        if operation.kind in RESTORE_KINDS and not operation.is_finished
    }
