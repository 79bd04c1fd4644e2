"""Computes when backups and checks are due, and when a backup is overdue. Pure.

A schedule is a cron expression in UTC, unless it starts with `CRON_TZ=ZONE`. `H` is hashed from the repository's ID.
Scheduled runs are not recorded: a backup is due if a scheduled time has passed since the newest backup. Any number of
missed times therefore lead to one backup, and a requested backup also satisfies the schedule.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm.model.backups.operations import OperationKind, OperationPhase
from swarm.model.backups.repositories import CLOCK_SKEW_MAX_S as CLOCK_SKEW_MAX_S
from swarm.model.backups.repositories import Backup
from swarm.model.backups.repositories import is_misdated as is_misdated
from swarm.model.backups.targets import CLUSTER_REPOSITORY, BackupTarget, build_repository_id
from swarm.model.cron.crontab import split_time_zone
from swarm.model.ids import NEVER, Instant
from swarm.model.specs import CronSchedule
from swarm.model.store.view import StoreView
from swarm.plan.backups.groups import BackupGroup
from swarm.plan.backups.series import find_abandoned_member, is_current
from swarm.plan.backups.writers import list_writers
from swarm.plan.cron.due import find_next_due
from swarm.plan.volumes.usage import has_data

OVERDUE_AFTER_S = 3600.0
"""Seconds after its scheduled time at which a missing backup is overdue."""
UPLOAD_OVERDUE_AFTER_S = 24 * 3600.0
"""Seconds after its scheduled time at which a backup is overdue if its first attempt is still running. Uploading a
large volume takes hours.
"""


def find_newest_backup(backups: Iterable[Backup], now: Instant | None) -> Backup | None:
    """Return the newest of the backups, or None. A misdated backup is chosen only if there is no other."""
    return max(backups, key=lambda backup: (not is_misdated(backup.at, now), backup.at, backup.id), default=None)


def find_latest_valid_backup(view: StoreView, repository: str, now: Instant | None) -> Backup | None:
    """Return a repository's newest backup of the current data that is neither damaged nor misdated, or None."""
    backups = view.backups.list_backups(repository)
    return next((it for it in backups if not is_misdated(it.at, now) and is_current(view, it)), None)


def find_next_time(schedule: str, repository: str, after: Instant) -> Instant | None:
    """Return the first scheduled time later than `after` for the repository with this ID, or None if there is none."""
    return find_next_due(_build_cron_schedule(schedule), repository, after) if schedule else None


def find_group_due_time(
    view: StoreView, group: BackupGroup, after: Instant = NEVER, *, now: Instant | None = None
) -> Instant | None:
    """Return the first scheduled time later than both the group's newest backup and `after`, or None without a schedule.

    The time is in the past if a backup is due. If `now` is given, misdated times are ignored, so that a clock that was
    once wrong does not suspend the backups.
    """
    if find_abandoned_member(view, group.names):
        return None
    repository = group.repository_id
    after = max(after, _find_latest_time(view, repository, now))
    return find_earliest(
        find_next_time(it.schedule, repository, after if is_misdated(it.since, now) else max(after, it.since))
        for it in group.policies
    )


def find_cluster_due_time(view: StoreView, target: BackupTarget, *, now: Instant | None = None) -> Instant | None:
    """Return when the cluster's state is next due to be backed up to a target, or None if it has no schedule.

    The first backup is due as soon as the target has been added or the cluster recovered, which also shows a recovered
    cluster to an original that still runs. `now` is as for `find_group_due_time`.
    """
    if not target.cluster_schedule:
        return None
    repository = build_repository_id(target.name, CLUSTER_REPOSITORY)
    latest_at = _find_latest_time(view, repository, now)
    first_at = max(target.created_at, NEVER if target.is_read_only else list_writers(view)[0].since)
    if latest_at < first_at and not is_misdated(first_at, now):
        return first_at
    return find_next_time(target.cluster_schedule, repository, latest_at)


def find_group_overdue_time(view: StoreView, group: BackupGroup, *, now: Instant | None = None) -> Instant | None:
    """Return the time from which the group's backup is overdue unless one succeeds first.

    Return None if no backup is expected: there is no schedule, the volumes have no data yet, or the target is read-only.
    """
    target = view.backups.get_target(group.target)
    if (target is not None and target.is_read_only) or not all(has_data(volume) for volume in group.volumes):
        return None
    # A backup is due again if the data is replaced or the backup damaged, but the cluster has not missed it.
    backups = view.backups.list_backups(group.repository_id)
    made_at = next((it.at for it in backups if not it.is_foreign and not is_misdated(it.at, now)), NEVER)
    return _add_grace_period(view, group.repository_id, find_group_due_time(view, group, made_at, now=now))


def find_cluster_overdue_time(view: StoreView, target: BackupTarget, *, now: Instant | None = None) -> Instant | None:
    """Return the time from which the backup of the cluster's state is overdue, or None if none is expected."""
    due_at = None if target.is_read_only else find_cluster_due_time(view, target, now=now)
    return _add_grace_period(view, build_repository_id(target.name, CLUSTER_REPOSITORY), due_at)


def find_earliest(times: Iterable[Instant | None]) -> Instant | None:
    """Return the earliest of the times that are not None, or None if there is none."""
    return min([time for time in times if time is not None], default=None)


def _find_latest_time(view: StoreView, repository: str, now: Instant | None) -> Instant:
    """Return the time of the newest valid backup, or NEVER."""
    latest = find_latest_valid_backup(view, repository, now)
    return NEVER if latest is None else latest.at


def _add_grace_period(view: StoreView, repository_id: str, due_at: Instant | None) -> Instant | None:
    repository = view.backups.get_repository(repository_id)
    if due_at is None or repository is None:
        return None if due_at is None else Instant(due_at + OVERDUE_AFTER_S)
    is_uploading = repository.backup_failure is None and any(
        operation.phase is OperationPhase.RUNNING
        and operation.kind in (OperationKind.BACK_UP_VOLUMES, OperationKind.BACK_UP_CLUSTER)
        for operation in view.backups.list_operations(repository_id)
    )
    # A group gets a new repository when it first has data or gains a member. Scheduled times before that were not
    # missed.
    if view.backups.find_latest_backup(repository_id) is None:
        due_at = max(due_at, repository.created_at)
    return Instant(due_at + (UPLOAD_OVERDUE_AFTER_S if is_uploading else OVERDUE_AFTER_S))


def _build_cron_schedule(schedule: str) -> CronSchedule:
    zone, times = split_time_zone(schedule)
    return CronSchedule(times, zone) if zone else CronSchedule(times)
