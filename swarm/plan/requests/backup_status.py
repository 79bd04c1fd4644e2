"""Adds the backup status to volume views. Pure."""

from __future__ import annotations

from attrs import evolve

from swarm.model.ids import Instant
from swarm.model.store.view import StoreView
from swarm.plan.backups.groups import BackupGroup, list_backup_groups
from swarm.plan.backups.health import assess_group
from swarm.plan.requests.views import BackupStatus, VolumeView


def add_backup_statuses(view: StoreView, volumes: tuple[VolumeView, ...], now: Instant) -> tuple[VolumeView, ...]:
    """Return the views with `backups` set. A volume without its own policy reports the backups of its group."""
    names = {entry.volume.name for entry in volumes if entry.made is None}
    statuses: dict[str, tuple[BackupStatus, ...]] = {}
    for group in list_backup_groups(view):
        if members := names.intersection(group.names):
            status = _build_status(view, group, now)
            statuses |= {name: (*statuses.get(name, ()), status) for name in members}
    return tuple([evolve(it, backups=statuses[it.volume.name]) if it.volume.name in statuses else it for it in volumes])


def _build_status(view: StoreView, group: BackupGroup, now: Instant) -> BackupStatus:
    health, target = assess_group(view, group, now), view.backups.get_target(group.target)
    return BackupStatus(
        group.target,
        group.names,
        tuple({(policy.schedule, policy.keep): policy for policy in group.policies}.values()),
        health.latest,
        health.checked_at,
        health.is_uploading,
        target is not None and target.is_read_only,
        tuple([problem.kind.value for problem in health.problems]),
        tuple(health.list_problem_texts()),
    )
