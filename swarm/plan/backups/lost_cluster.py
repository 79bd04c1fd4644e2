"""Adapts the backup objects and volumes in a restored backup of the cluster. Pure.

Every restore marks the catalog as outdated, because backups may have been made and removed since it was saved. A
recovery also assumes that all disks are lost: each volume keeps only a primary without a node, on which no task starts
and which is never backed up. `recovery_planner.py` then restores the data.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import evolve, field

from swarm.classes import frozen
from swarm.model.backups.recovery import VolumeRecovery
from swarm.model.backups.repositories import BackupRepository
from swarm.model.backups.targets import (
    CLUSTER_REPOSITORY,
    IMAGES_REPOSITORY,
    BackupTarget,
    TargetConnection,
    build_volume_repository_path,
)
from swarm.model.changes import Change, Create, Delete, Kind, Transaction, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import NEVER, NO_NODE, Instant, Slot
from swarm.model.objects import Volume, VolumePrimary
from swarm.model.specs import Replicated
from swarm.model.store.view import StoreView
from swarm.model.volumes.replicas import ReplicationState
from swarm.plan.backups.groups import list_backup_groups
from swarm.plan.backups.operations import mark_interrupted
from swarm.plan.backups.passwords import set_password
from swarm.plan.backups.retention import protect_volume_backups
from swarm.plan.volumes.colocation import find_consumer_services
from swarm.plan.volumes.directories import is_unmanaged_volume
from swarm.plan.volumes.placement import list_slot_volumes
from swarm.plan.volumes.slot_backups import inherit_backup_policy
from swarm.plan.volumes.usage import has_data


@frozen
class RecoveryOptions:
    """The options of `swarm recover`."""

    target: str
    """The name that the target has in the backup."""
    connection: TargetConnection
    """The address and credentials with which the backup was read. They replace those in the backup."""
    until: Instant = NEVER
    is_read_only: bool = False
    keeps_workers: bool = False
    """Whether only the managers were lost, so that the workers return with their volumes."""
    is_rehearsal: bool = False
    """Whether the recovered cluster must have no effect outside its machine. This implies `is_read_only`."""
    password: str = field(default="", repr=False)
    """The password with which the backup was read. The backup has an older one if it was changed since."""


def reconnect_targets(view: StoreView, options: RecoveryOptions) -> Transaction:
    """Return the changes that apply the recovery's connection, password and `--read-only` to the targets. Raises
    INVALID if the backup does not contain the target that it was read from.
    """
    if view.backups.get_target(options.target) is None:
        raise SwarmError(ErrorCode.INVALID, f"the backup has no target named {options.target!r}")

    def update(target: BackupTarget) -> Update:
        connection = options.connection if target.name == options.target else target.connection
        if target.name == options.target and options.password:
            target = set_password(target, options.password)
        if options.is_read_only:
            target = evolve(target, is_read_only=True, may_have_other_writer=True)
        return Update(evolve(target, connection=connection))

    return tuple(map(update, view.backups.list_targets()))


def distrust_catalog(view: StoreView, now: Instant) -> Transaction:
    """Return the changes that drop all operations, and request a sync of every repository.

    The former cluster may have created repositories after the backup, so the repositories that its targets and policies
    call for are added.
    """
    paths = (CLUSTER_REPOSITORY, IMAGES_REPOSITORY)
    expected = [BackupRepository(target.name, path) for target in view.backups.list_targets() for path in paths]
    expected += [
        BackupRepository(group.target, build_volume_repository_path(names), names)
        for group in list_backup_groups(view)
        if view.backups.get_target(group.target) is not None
        for names in dict.fromkeys([group.names, group.covered_names])
    ]
    changes: list[Change] = [
        Delete(Kind.BACKUP_OPERATION, operation.id) for operation in view.backups.list_operations()
    ]
    # Any repository may have the lock of a restic that ran when the machines were lost.
    for repository in view.backups.list_repositories():
        changes.append(Update(mark_interrupted(evolve(repository, maintenance_failure=None, compared_at=NEVER), now)))
    for repository in expected:
        if view.backups.get_repository(repository.id) is None:
            changes.append(Create(mark_interrupted(evolve(repository, created_at=now), now)))
    # The other writer that the backed-up cluster had found may be the one that is replaced now. If not, it is found again.
    changes += [Update(evolve(it, other_writer=None)) for it in view.backups.list_targets() if it.other_writer]
    return tuple(changes)


def protect_existing_backups(view: StoreView, options: RecoveryOptions | None, now: Instant) -> Transaction:
    """Return the changes that exempt the existing backups from retention rules that may be outdated. `options` is None
    for a restore from a file.
    """
    changes: list[Change] = []
    for target in view.backups.list_targets():
        if options is None or not _has_current_retention_rules(target, options):
            changes.append(Update(evolve(target, keeps_before=max(now, target.keeps_before))))
            changes += protect_volume_backups(view, target.name, now)
    return tuple(changes)


def _has_current_retention_rules(target: BackupTarget, options: RecoveryOptions) -> bool:
    """Return whether the recovered state is known to have the rules under which a target's backups were made.

    Only the newest state in that same target has them, and only if the state was saved there regularly: the cluster may
    have stopped writing to one target long before it stopped writing to another. A read-only recovery may be a
    rehearsal, so the original cluster may still change the rules.
    """
    is_newest_state = target.name == options.target and options.until == NEVER
    return is_newest_state and not options.is_read_only and bool(target.cluster_schedule)


def mark_volumes_lost(view: StoreView, options: RecoveryOptions, now: Instant) -> Transaction:
    """Return the changes that make every volume wait for its data.

    This includes the volumes that had not been used at the time of the backup, because tasks may have written to them later.
    """
    mounted, recovery = set(_iter_owned_volume_names(view)), VolumeRecovery(options.target, options.until)
    changes: list[Change] = []
    for volume in view.volumes.all():
        # The data of an unmanaged external volume, such as a network share, was not on the lost disks.
        if volume.name not in mounted and (volume.is_unlisted or is_unmanaged_volume(volume)):
            changes.append(Delete(Kind.VOLUME, volume.id))
        else:
            is_mounted = volume.name in mounted or bool(find_consumer_services(view, volume.name))
            was_unused = not (is_mounted or has_data(volume) or volume.directories)
            changes.append(Update(_mark_lost(view, volume, evolve(recovery, was_unused=was_unused), now)))
    for name in sorted(mounted):
        if view.volumes.get_by_name(name) is None:
            changes.append(Create(_mark_lost(view, Volume(name, created_at=now), recovery, now)))
    return tuple(changes)


def _iter_owned_volume_names(view: StoreView) -> Iterator[str]:
    for service in view.services():
        mode = service.spec.mode
        count = max(1, mode.replicas) if isinstance(mode, Replicated) else 1
        for slot in {*map(Slot, range(1, count + 1)), *view.slots_of_service(service.id)}:
            volumes = list_slot_volumes(service.spec, service.id, slot)
            yield from (volume.name for volume in volumes if not volume.is_external)


def _mark_lost(view: StoreView, volume: Volume, recovery: VolumeRecovery, now: Instant) -> Volume:
    # The generation is kept in order to recognize the data on a former disk that rejoins. That data becomes the primary
    # again if the volume is still waiting, and is set aside if the volume has been restored.
    original = min(volume.homes, key=lambda primary: primary.is_extra, default=None)
    primary = VolumePrimary(NO_NODE, is_given_up=True, generation=None if original is None else original.generation)
    lost = Volume(
        volume.name,
        (primary,),
        volume.created_at,
        volume.version,
        copies=ReplicationState(rule=volume.copies.rule),
        changed_at=volume.changed_at,
        backup=volume.backup,
        recovery=recovery,
        lineage=volume.lineage,
        project_path=volume.project_path,
        imported_mounts=volume.imported_mounts,
    )
    # The volume of a slot that had not started yet is first listed here, so this is its only chance to inherit a policy.
    return inherit_backup_policy(view, lost, now)
