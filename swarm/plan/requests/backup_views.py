"""Builds the replies that describe backup targets and backups. Pure. No reply contains a password or a credential."""

from __future__ import annotations

from swarm.model.backups.repositories import BackupRepository
from swarm.model.backups.targets import BackupTarget
from swarm.model.ids import Instant
from swarm.model.reports.backups import BackupTargetView, RepositoryView, VolumeBackupView
from swarm.model.store.view import StoreView
from swarm.model.users import User, UserRole, owns_name
from swarm.plan.backups.passwords import may_have_former_key
from swarm.plan.backups.schedule import find_latest_valid_backup, find_newest_backup
from swarm.plan.backups.series import describe_backup, is_other_data
from swarm.plan.backups.storage_problems import describe_other_writer
from swarm.plan.volumes.member_sets import list_counterparts


def build_target_view(view: StoreView, target: BackupTarget, now: Instant | None = None) -> BackupTargetView:
    """Describe a target and its repositories. If `now` is given, a misdated backup does not hide the latest one."""
    outdated = [it.path for it in list_target_repositories(view, target.name) if may_have_former_key(target, it)]
    return BackupTargetView(
        target.name,
        target.is_read_only,
        target.connection.url,
        tuple(sorted(target.connection.environment)),
        target.cluster_schedule,
        target.cluster_keep,
        target.check_schedule,
        tuple(list_target_volumes(view, target.name)),
        tuple([_build_repository_view(view, it, now) for it in list_target_repositories(view, target.name)]),
        target.created_at,
        describe_other_writer(target),
        target.may_have_other_writer,
        old_password_paths=() if target.is_read_only else tuple(outdated),
    )


def _build_repository_view(view: StoreView, repository: BackupRepository, now: Instant | None) -> RepositoryView:
    backups = view.backups.list_backups(repository.id)
    return RepositoryView(
        repository,
        len(backups),
        find_latest_valid_backup(view, repository.id, now) or find_newest_backup(backups, now),
        sum(backup.is_damaged for backup in backups),
        sum(is_other_data(view, repository, backup) for backup in backups),
    )


def list_target_repositories(view: StoreView, name: str) -> list[BackupRepository]:
    """Return a target's repositories, sorted by path."""
    return sorted([it for it in view.backups.list_repositories() if it.target == name], key=lambda it: it.path)


def list_target_volumes(view: StoreView, name: str) -> list[str]:
    """Return the sorted names of the volumes whose policies name a target."""
    return sorted([it.name for it in view.volumes.all() if it.backup is not None and it.backup.target == name])


def list_volume_backups(view: StoreView, name: str, user: User | None) -> tuple[VolumeBackupView, ...]:
    """Return the backups that hold a volume, newest first, including those of earlier groups and targets. A
    member's volume has those of all members.

    `user` is None for an operator on a node. A deployer sees only backups in which every volume is their own.
    """
    stored = {it.id: it for own in list_counterparts(view, name) for it in view.backups.list_volume_repositories(own)}
    backups = [
        VolumeBackupView(backup, repository.target, repository.volumes, describe_backup(view, repository, backup))
        for repository in stored.values()
        if user is None or user.access is UserRole.ADMIN or all(owns_name(user, it) for it in repository.volumes)
        for backup in view.backups.list_backups(repository.id)
    ]
    return tuple(sorted(backups, key=lambda it: (it.backup.at, it.backup.id), reverse=True))
