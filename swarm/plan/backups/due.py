"""Decides which operations the cluster queues by itself, and when. Pure.

A due time may be in the past. None means that the operation is not needed. A failed operation is retried with backoff.
"""

from __future__ import annotations

from swarm.backoff import compute_backoff_delay_s
from swarm.model.backups.operations import OperationKind
from swarm.model.backups.policy import Retention
from swarm.model.backups.repositories import BackupRepository, OperationFailure
from swarm.model.backups.targets import CLUSTER_REPOSITORY, IMAGES_REPOSITORY, BackupTarget, build_repository_id
from swarm.model.ids import NEVER, Instant
from swarm.model.stacks import BACKUP_STEP_KIND
from swarm.model.store.view import StoreView
from swarm.plan.backups.damage import list_damaged_backups
from swarm.plan.backups.groups import BackupGroup
from swarm.plan.backups.images import find_expired_image_backups
from swarm.plan.backups.passwords import is_password_change_due
from swarm.plan.backups.recovery_state import is_repository_recovering, is_volume_recovering
from swarm.plan.backups.retention import list_expired_backups, list_snapshots_being_restored, may_expire
from swarm.plan.backups.schedule import (
    find_cluster_due_time,
    find_earliest,
    find_group_due_time,
    find_next_time,
    is_misdated,
)
from swarm.plan.backups.series import list_lineages
from swarm.plan.volumes.usage import has_data

VOLUME_RETRY_DELAYS_S = (300.0, 6 * 3600.0)
"""The first and the longest delay before a failed backup of volumes is retried. Each attempt pauses the service."""
CHECK_RETRY_DELAYS_S = (600.0, 24 * 3600.0)
"""The first and the longest delay before a failed check is retried. Each attempt downloads data."""
DAMAGED_CHECK_INTERVAL_S = 7 * 86400.0
"""Seconds between the checks of a repository whose damaged backups are known."""
RETRY_DELAYS_S = (30.0, 3600.0)
"""The first and the longest delay before any other failed operation is retried."""
FORGET_SNAPSHOTS_MAX = 500
"""The maximum number of snapshots that one FORGET removes, which limits the size of its transactions."""


def find_volume_backup_time(view: StoreView, target: BackupTarget, group: BackupGroup, now: Instant) -> Instant | None:
    """Return when the group's next scheduled backup is due."""
    if target.is_read_only or any(is_volume_recovering(it) or not has_data(it) for it in group.volumes):
        return None
    due_at, repository = find_group_due_time(view, group, now=now), view.backups.get_repository(group.repository_id)
    if due_at is not None and repository is not None and repository.needs_reread:
        due_at = NEVER
    if (
        due_at is None
        or repository is None
        or (failure := repository.backup_failure) is None
        or is_misdated(failure.at, now)
    ):
        return due_at
    # The backoff never delays the next scheduled time.
    retry_at = max(due_at, _compute_retry_time(failure, VOLUME_RETRY_DELAYS_S, now))
    return find_earliest([retry_at, find_group_due_time(view, group, failure.at, now=now)])


def find_cluster_backup_time(view: StoreView, target: BackupTarget, now: Instant) -> Instant | None:
    """Return when the next backup of the cluster's state is due."""
    due_at = None if target.is_read_only else find_cluster_due_time(view, target, now=now)
    if due_at is None:
        return None
    repository = view.backups.get_repository(build_repository_id(target.name, CLUSTER_REPOSITORY))
    if repository is not None and repository.backup_failure is not None:
        return _compute_retry_time(repository.backup_failure, RETRY_DELAYS_S, now)
    is_damaged = repository is not None and repository.needs_reread
    return NEVER if is_damaged or list_changed_repositories(view, target) else due_at


def list_changed_repositories(view: StoreView, target: BackupTarget) -> list[BackupRepository]:
    """Return the target's repositories that have gained a backup since the cluster's state was last backed up."""
    return [it for it in view.backups.list_repositories() if it.needs_cluster_backup and it.target == target.name]


def find_maintenance_times(
    view: StoreView, target: BackupTarget, repository: BackupRepository, group: BackupGroup | None, now: Instant
) -> dict[OperationKind, Instant]:
    """Return the maintenance that a repository needs and when each is due, in the order in which it should run."""
    failure, unlock_at = repository.maintenance_failure, repository.unlock_at
    retry_at = _compute_retry_time(failure, RETRY_DELAYS_S, now)
    sync_retry_at = retry_at if failure is not None and failure.kind is OperationKind.SYNC else NEVER
    # Nothing is deleted on the basis of a catalog that may be wrong.
    if repository.needs_sync:
        # A sync may fail until the repository has been repaired.
        is_blocked = repository.needs_repair and sync_retry_at != NEVER and not target.is_read_only
        check_at = _find_check_time(view, target, repository, now) if is_blocked else None
        return {OperationKind.SYNC: sync_retry_at} | ({} if check_at is None else {OperationKind.CHECK: check_at})
    if target.is_read_only:
        return {}
    # The other operations need an exclusive lock, and would fail until the old lock has been removed.
    if unlock_at != NEVER:
        return {OperationKind.SYNC: max(NEVER if is_misdated(unlock_at, now) else unlock_at, sync_retry_at)}
    times: dict[OperationKind, Instant] = {}
    if is_password_change_due(view, target, repository):
        times[OperationKind.CHANGE_PASSWORD] = retry_at
    if select_snapshots_to_forget(view, target, repository, group, now):
        times[OperationKind.FORGET] = retry_at
    if view.backups.find_latest_backup(repository.id) is None:
        return times
    if not find_prune_obstacle(view, target, repository, group):
        last_at = _pick_latest(repository.pruned_at, repository.created_at, now)
        if (prune_at := find_next_time(target.check_schedule, repository.id, last_at)) is not None:
            times[OperationKind.PRUNE] = max(prune_at, retry_at)
    if (check_at := _find_check_time(view, target, repository, now)) is not None:
        times[OperationKind.CHECK] = check_at
    return times


def _find_check_time(
    view: StoreView, target: BackupTarget, repository: BackupRepository, now: Instant
) -> Instant | None:
    if repository.needs_check:
        return NEVER
    if (failure := repository.check_failure) is None:
        last_at = _pick_latest(repository.checked_at, repository.created_at, now)
        return find_next_time(target.check_schedule, repository.id, last_at)
    # Only a backup or an operator can change the result now, and each failed check downloads the whole repository.
    if not repository.needs_repair and not is_misdated(failure.at, now) and list_damaged_backups(view, repository.id):
        return Instant(failure.at + DAMAGED_CHECK_INTERVAL_S)
    return _compute_retry_time(failure, CHECK_RETRY_DELAYS_S, now)


def may_delete(view: StoreView, target: BackupTarget, repository: BackupRepository, group: BackupGroup | None) -> bool:
    """Return whether the repository may be pruned and its snapshots forgotten.

    `group` is None if no policy covers the repository any longer. Its backups are then kept indefinitely.
    """
    rules = _list_retention_rules(target, repository, group)
    if target.is_read_only or not rules or any(rule.keeps_all for rule in rules):
        return False
    return not is_repository_recovering(view, repository)


def find_prune_obstacle(
    view: StoreView, target: BackupTarget, repository: BackupRepository, group: BackupGroup | None
) -> str:
    """Return the reason why the repository must not be pruned and its backups must not expire, or an empty string."""
    if not may_delete(view, target, repository, group):
        return "all backups of the repository are kept"
    # The other members keep adding backups, which would displace those of every lineage.
    if group is not None and group.first_slot_names and not list_lineages(view, group.names):
        return f"volume {group.names[0]} has no data, so it is not known which backups are of the current data"
    if target.other_writer is not None:
        return f"another cluster writes to {target.name}"
    # Old backups may be the only intact ones, and unreferenced data may be needed for a repair.
    is_intact = repository.check_failure is None and not repository.needs_check
    return "" if is_intact else "the latest check of the repository has failed"


def select_snapshots_to_forget(
    view: StoreView, target: BackupTarget, repository: BackupRepository, group: BackupGroup | None, now: Instant
) -> tuple[str, ...]:
    """Return the IDs of the snapshots that a FORGET would remove now."""
    if repository.needs_sync or find_prune_obstacle(view, target, repository, group):
        return ()
    if repository.path == IMAGES_REPOSITORY:
        in_use = list_snapshots_being_restored(view, repository.id)
        unneeded = find_expired_image_backups(view, target)
        expired = [backup for backup in unneeded if backup.snapshot not in in_use and may_expire(view, backup, now)]
    else:
        rules = _list_retention_rules(target, repository, group)
        keeps_before = target.keeps_before if group is None else group.keeps_before
        expired = list_expired_backups(view, repository.id, rules, now, keeps_before)
        # A release updates the volumes' policies one at a time. A mix of old and new retention rules could delete a
        # backup that both the old Compose file and the new one would keep.
        if expired and group is not None and _has_pending_policy_step(view, group):
            return ()
    return tuple([backup.snapshot for backup in expired[-FORGET_SNAPSHOTS_MAX:]])


def _has_pending_policy_step(view: StoreView, group: BackupGroup) -> bool:
    """Return whether a stack deployment in progress will still change the backup policy of a volume in the group."""
    return any(
        step.kind == BACKUP_STEP_KIND and step.name in group.covered_names and index not in stack.applied
        for stack in view.stacks.all()
        if (release := view.stacks.get_running_release(stack.name)) is not None
        for index, step in enumerate(release.steps)
    )


def _list_retention_rules(
    target: BackupTarget, repository: BackupRepository, group: BackupGroup | None
) -> list[Retention]:
    if repository.path in (CLUSTER_REPOSITORY, IMAGES_REPOSITORY):
        return [target.cluster_keep]
    return [] if group is None else [policy.keep for policy in group.policies]


def _pick_latest(first: Instant, second: Instant, now: Instant) -> Instant:
    return max([time for time in (first, second) if not is_misdated(time, now)], default=NEVER)


def _compute_retry_time(failure: OperationFailure | None, delays_s: tuple[float, float], now: Instant) -> Instant:
    if failure is None or is_misdated(failure.at, now):
        return NEVER
    return Instant(failure.at + compute_backoff_delay_s(*delays_s, failure.count))
