"""Evaluates the alert conditions of backups, and finds the conditions that a change to the store affects. Pure.

The object ID of such an alert is `BackupHealth.name`. A volume's name has no slash, so it cannot be mistaken for
`TARGET/cluster` or `TARGET/images`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Final, NamedTuple

from swarm.model.alerts import AlertKind
from swarm.model.backups.operations import BackupOperation
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.targets import BackupTarget
from swarm.model.events import Event
from swarm.model.ids import Instant
from swarm.model.objects import Service, Volume
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import find_local_volumes
from swarm.plan.alerts.conditions import Evaluation, Healthy, Problem
from swarm.plan.backups.groups import find_backup_groups, list_backup_groups
from swarm.plan.backups.health import (
    TARGET_REPOSITORIES,
    BackupHealth,
    BackupProblemKind,
    assess_group,
    assess_target_repository,
    get_group_name,
)
from swarm.plan.backups.schedule import has_data

BACKUP_GRACE_S = 600.0
"""Seconds for which a backup problem must last before its alert fires. This leaves time for a retry, and for catching
up after an outage of the whole cluster.
"""
MAINTENANCE_GRACE_S = 3600.0
"""The grace period for failed checks and maintenance. The lock of a killed restic blocks them for half an hour."""
BACKUP_SCOPE: Final = "backup-scope"
"""The prefix of a planner key that stands for the conditions of one repository, or of all of them if no ID follows."""
ALL_BACKUPS_KEY: Final = f"{BACKUP_SCOPE}/"


class _Rule(NamedTuple):
    problem: BackupProblemKind
    grace_s: float
    resolution: str


_RULES: Final[Mapping[str, _Rule]] = {
    AlertKind.BACKUP_FAILED: _Rule(BackupProblemKind.FAILED, BACKUP_GRACE_S, "backups no longer fail"),
    AlertKind.BACKUP_OVERDUE: _Rule(BackupProblemKind.OVERDUE, BACKUP_GRACE_S, "no backup is overdue anymore"),
    AlertKind.BACKUP_CHECK_FAILED: _Rule(BackupProblemKind.CHECK_FAILED, MAINTENANCE_GRACE_S, "checks no longer fail"),
    AlertKind.BACKUP_MAINTENANCE_FAILED: _Rule(
        BackupProblemKind.MAINTENANCE_FAILED, MAINTENANCE_GRACE_S, "maintenance no longer fails"
    ),
}


def evaluate_backups(kind: str, view: StoreView, name: str, now: Instant) -> Evaluation:
    """Evaluate the alert condition `kind` for the backups with this `BackupHealth.name`. Return None if the alert must
    keep its current state.
    """
    health, rule = _assess_by_name(view, name, now), _RULES[kind]
    if health is None:
        return Healthy("its backups were turned off, or are reported under another volume")
    if problem := health.find_problem(rule.problem):
        return Problem(name, problem.text, rule.grace_s, since=problem.since)
    if rule.problem is not BackupProblemKind.OVERDUE:
        return Healthy(rule.resolution)
    # A running upload extends the deadline, but only a complete backup may resolve the alert.
    alert = view.alerts.get_firing(kind, name)
    if alert is not None and health.is_uploading and (health.latest is None or health.latest.at < alert.fired_at):
        return None
    return Healthy(rule.resolution, expires_at=health.overdue_at)


BACKUP_CONDITIONS: Final[Mapping[str, Callable[[StoreView, str, Instant], Evaluation]]] = {
    kind: partial(evaluate_backups, kind) for kind in _RULES
}


def _assess_by_name(view: StoreView, name: str, now: Instant) -> BackupHealth | None:
    target_name, _, path = name.partition("/")
    if path:
        target = view.backups.get_target(target_name)
        return None if target is None else assess_target_repository(view, target, path, now)
    volume = view.volumes.get_by_name(name)
    groups = () if volume is None or volume.is_unlisted else find_backup_groups(view, volume)
    return next((assess_group(view, group, now) for group in groups if get_group_name(group) == name), None)


def list_backup_scopes(event: Event) -> tuple[str, ...]:
    """Return the `BACKUP_SCOPE` keys of the backups whose health the event may change."""
    before, after = event.before, event.after
    match event.object:
        case BackupRepository(id=id) | Backup(repository=id) | BackupOperation(repository=id):
            return (f"{BACKUP_SCOPE}/{id}",)
        case BackupTarget():
            is_relevant = True
        case Volume():
            is_relevant = _summarize_volume(before) != _summarize_volume(after)
        case Service():
            # A service's mounts and slots decide which volumes form a group.
            specs = [it.spec if isinstance(it, Service) else None for it in (before, after)]
            is_relevant = any(find_local_volumes(spec) for spec in specs if spec) and specs[0] != specs[1]
        case _:
            is_relevant = False
    return (ALL_BACKUPS_KEY,) if is_relevant else ()


def _summarize_volume(volume: object) -> tuple[object, ...]:
    """Return the properties of a volume that affect the health of its group. Replication rounds change none of them."""
    return (volume.backup, volume.is_unlisted, has_data(volume)) if isinstance(volume, Volume) else ()


def expand_backup_scope(view: StoreView, repository_id: str) -> Iterator[str]:
    """Yield the keys of the conditions of one repository, or of all backups if `repository_id` is empty."""
    repository = view.backups.get_repository(repository_id)
    if repository is None:
        targets = view.backups.list_targets()
        names = [f"{target.name}/{path}" for target in targets for path in TARGET_REPOSITORIES]
        names += map(get_group_name, list_backup_groups(view) if targets else ())
        names += [alert.object_id for alert in view.alerts.list_firing() if alert.kind in _RULES]
    else:
        # Any of the volumes may be the one that names the group. The others have nothing to report.
        names = list(repository.volumes) or [repository.id]
    return (f"{kind}/{name}" for name in names for kind in _RULES)
