"""Adds the backup status to volume views. Pure."""

from __future__ import annotations

from attrs import evolve

from swarm.model.backups.policy import BackupPolicy
from swarm.model.backups.targets import CLUSTER_REPOSITORY, BackupTarget
from swarm.model.backups.verification import VerificationHistory
from swarm.model.ids import NEVER, Instant
from swarm.model.reports.views import BackupStatus, VolumeView
from swarm.model.store.view import StoreView
from swarm.plan.backups.groups import BackupGroup, find_backup_groups, list_backup_groups
from swarm.plan.backups.health import BackupHealth, assess_group, assess_target_repository


def add_backup_statuses(view: StoreView, volumes: tuple[VolumeView, ...], now: Instant) -> tuple[VolumeView, ...]:
    """Return the views with `backups` set. A volume without its own policy reports the backups of its group."""
    names = {entry.volume.name for entry in volumes if entry.made is None}
    statuses: dict[str, tuple[BackupStatus, ...]] = {}
    for group in list_backup_groups(view):
        if members := names.intersection(group.covered_names):
            status = _build_status(view, group, now)
            statuses |= {
                name: (*statuses.get(name, ()), _adapt_to_member(group, status, name)) for name in sorted(members)
            }
    return tuple([evolve(it, backups=statuses[it.volume.name]) if it.volume.name in statuses else it for it in volumes])


def add_volume_backup_statuses(view: StoreView, entry: VolumeView, now: Instant) -> VolumeView:
    """Return one local volume's view, including its backup status. Only the volumes used together with it are read."""
    name, groups = entry.volume.name, find_backup_groups(view, entry.volume)
    return evolve(entry, backups=tuple([_adapt_to_member(it, _build_status(view, it, now), name) for it in groups]))


def _adapt_to_member(group: BackupGroup, status: BackupStatus, name: str) -> BackupStatus:
    """Return a group's status as it applies to one member. An unused member has the policies, but is in no backup."""
    if name in status.volumes or group.first_slot_names:
        return status
    return evolve(status, latest=None, checked_at=NEVER, verifications=VerificationHistory())


def build_repository_status(view: StoreView, target: BackupTarget, path: str, now: Instant) -> BackupStatus:
    """Return the status of a target's backups of the cluster state or of images."""
    policy = BackupPolicy(target.name, target.cluster_schedule, target.cluster_keep)
    policies = (policy,) if path == CLUSTER_REPOSITORY else ()
    return _convert_health(view, assess_target_repository(view, target, path, now), policies)


def _build_status(view: StoreView, group: BackupGroup, now: Instant) -> BackupStatus:
    policies = {(policy.schedule, policy.keep, policy.verify): policy for policy in group.policies}
    return _convert_health(view, assess_group(view, group, now), tuple(policies.values()))


def _convert_health(view: StoreView, health: BackupHealth, policies: tuple[BackupPolicy, ...]) -> BackupStatus:
    target = view.backups.get_target(health.target)
    return BackupStatus(
        health.target,
        health.volumes,
        policies,
        health.latest,
        health.checked_at,
        health.is_uploading,
        target is not None and target.is_read_only,
        tuple([problem.kind.value for problem in health.problems]),
        tuple(health.list_problem_texts()),
        verifications=health.verifications,
    )
