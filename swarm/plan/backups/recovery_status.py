"""Reports which images and volumes are back after `swarm recover`, and what the others are waiting for. Pure."""

from __future__ import annotations

from attrs import evolve

from swarm.model.backups.operations import OperationPhase
from swarm.model.backups.recovery import RecoveryItem, RecoveryState, RecoveryStatus
from swarm.model.backups.targets import IMAGES_REPOSITORY
from swarm.model.ids import NEVER, Instant
from swarm.model.image import format_image_name
from swarm.model.objects import Volume
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.backups.choice import describe_passed_over_backups
from swarm.plan.backups.image_planner import has_live_holder, list_image_restore_nodes
from swarm.plan.backups.images import find_image_backups, find_image_restore_error, find_needed_images
from swarm.plan.backups.operations import RESTORE_KINDS, list_unfinished_operations
from swarm.plan.backups.recovery_state import is_volume_recovering
from swarm.plan.images.needs import find_image_replicas
from swarm.plan.volumes.colocation import find_volume_group


def build_recovery_status(view: StoreView) -> RecoveryStatus:
    """Return the state of the images that services need, and of the volumes that were lost with the former cluster."""
    status = RecoveryStatus((*_list_image_items(view), *_list_volume_items(view)))
    for operation in list_unfinished_operations(view):
        if operation.kind in RESTORE_KINDS and operation.phase is OperationPhase.RUNNING:
            volumes = ", ".join(filter(None, operation.destinations))
            subject = f"image {format_image_name(operation.image)}" if operation.image else f"volume {volumes}"
            return evolve(status, operation_id=operation.id, operation_subject=subject)
    return status


def _list_volume_items(view: StoreView) -> list[RecoveryItem]:
    items = []
    for volume in sorted(view.volumes.all(), key=lambda volume: volume.name):
        if (recovery := volume.recovery) is not None:
            node = next((primary.hostname for primary in volume.homes), "")
            reason = _find_obstacle(view, volume)
            # A group has one restore at a time, so a volume without a restore is held up by the obstacle of another.
            if not reason and recovery.state is RecoveryState.RESTORING and not recovery.operation:
                reason = _describe_group_obstacle(view, volume)
            warnings = _build_consistency_warning(view, volume.name), _build_choice_warning(view, volume.name)
            warning = "; ".join(filter(None, warnings))
            items.append(RecoveryItem("volume", volume.name, recovery.state, recovery.backup_at, node, reason, warning))
    return items


def _build_consistency_warning(view: StoreView, name: str) -> str:
    """Return a warning if the volume was restored to an earlier time than a volume that it was backed up with.

    Suppose that `data` and `wal` were backed up together, and later `data` alone. Recovery restores the newest backup
    of each, so the two may be inconsistent. The operator must choose between consistency and the later writes.
    """
    restored_at = _find_restored_time(view, name)
    if restored_at == NEVER:
        return ""
    for repository in view.backups.list_volume_repositories(name):
        newer = [other for other in repository.volumes if _find_restored_time(view, other) > restored_at]
        for backup in view.backups.list_backups(repository.id) if newer else ():
            if backup.at == restored_at:
                return (
                    f"volume {name} was restored from an older backup than {', '.join(newer)}; if they must be "
                    f"consistent, run `swarm volume restore {name} --backup {backup.snapshot}` before you use them"
                )
    return ""


def _build_choice_warning(view: StoreView, name: str) -> str:
    """Return a warning if the recovery has passed over a damaged backup, or one of other data."""
    repositories, restored_at = view.backups.list_volume_repositories(name), _find_restored_time(view, name)
    backups = [backup for repository in repositories for backup in view.backups.list_backups(repository.id)]
    chosen = next((backup for backup in backups if backup.at == restored_at), None)
    return "" if chosen is None else describe_passed_over_backups(view, name, chosen, backups)


def _find_restored_time(view: StoreView, name: str) -> Instant:
    """Return the time of the backup from which the recovery has restored the volume, or NEVER."""
    volume = view.volumes.get_by_name(name)
    recovery = None if volume is None else volume.recovery
    return recovery.backup_at if recovery is not None and recovery.state is RecoveryState.RESTORED else NEVER


def _find_obstacle(view: StoreView, volume: Volume) -> str:
    """Return why the volume's own recovery makes no progress, or an empty string."""
    assert volume.recovery is not None, "only volumes that were lost are reported"
    operation = view.backups.get_operation(volume.recovery.operation)
    return volume.recovery.reason if operation is None else operation.error


def _describe_group_obstacle(view: StoreView, volume: Volume) -> str:
    for member in filter(is_volume_recovering, find_volume_group(view, volume)):
        if reason := _find_obstacle(view, member):
            return f"waiting for volume {member.name}: {reason}"
    return ""


def _list_image_items(view: StoreView) -> list[RecoveryItem]:
    holders, backups, items = find_image_replicas(view), find_image_backups(view), list[RecoveryItem]()
    repositories = [
        repository for repository in view.backups.list_repositories() if repository.path == IMAGES_REPOSITORY
    ]
    unsynced = [repository for repository in repositories if repository.needs_sync]
    for digest, image in find_needed_images(view).items():
        backup_at = max((backup.at for backup in backups.get(digest, ())), default=NEVER)
        item = RecoveryItem("image", f"{format_image_name(image)}@{digest[:19]}", RecoveryState.NO_BACKUP, backup_at)
        if has_live_holder(holders.get(digest, ())):
            state = RecoveryState.RESTORED if digest in backups else RecoveryState.REPLACED
            item = evolve(item, state=state, node=format_node_name(view, holders[digest][0].id))
        elif digest in backups and not list_image_restore_nodes(view):
            item = evolve(item, state=RecoveryState.WAITING_FOR_NODE, reason="no ready node has a Docker Engine")
        elif digest in backups:
            error = find_image_restore_error(view, digest)
            item = evolve(item, state=RecoveryState.RESTORING, reason=error and f"the last attempt failed: {error}")
        elif unsynced:
            errors = [repository.maintenance_failure.error for repository in unsynced if repository.maintenance_failure]
            item = evolve(item, state=RecoveryState.SEARCHING, reason=next(iter(errors), ""))
        items.append(item)
    return items
