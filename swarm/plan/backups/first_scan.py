"""Has a target scanned for the backups of a new volume, before that volume starts empty. Pure.

The catalog knows every backup that this cluster has made. Only a target that already had backups when it was added
needs a scan, so other volumes start without delay.
"""

from __future__ import annotations

from swarm.model.backups.operations import OperationKind
from swarm.model.backups.targets import (
    CLUSTER_REPOSITORY,
    BackupTarget,
    build_repository_id,
    build_volume_repository_path,
)
from swarm.model.changes import Transaction
from swarm.model.ids import NEVER, IdGenerator, Instant
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import find_local_volumes
from swarm.plan.backups.operations import queue_operation
from swarm.plan.volumes.colocation import find_colocated_names, find_consumer_services

SCAN_WAIT_MAX_S = 60.0
"""Seconds for which a new volume waits for a scan, so that an unreachable target does not block it for good."""


def await_backup_scan(view: StoreView, name: str, now: Instant, ids: IdGenerator) -> tuple[Transaction, str]:
    """Return the changes that queue a scan for the volume's group, and the reason to wait, or an empty string."""
    targets = [target for target in view.backups.list_targets() if _may_have_unknown_backups(view, target)]
    group = tuple(sorted(find_colocated_names(view, [name]))) if targets else ()
    used = {it.backup.target for it in map(view.volumes.get_by_name, group) if it is not None and it.backup is not None}
    for target in [target for target in targets if target.name in used]:
        reason = f"searching {target.name} for backups of volume {name}"
        for volumes in _list_possible_groups(view, name, group):
            path = build_volume_repository_path(volumes)
            repository = view.backups.get_repository(build_repository_id(target.name, path))
            if repository is None:
                return queue_operation(view, target.name, path, volumes, OperationKind.SYNC, ids.new(), now), reason
            if repository.needs_sync and 0 <= now - repository.created_at < SCAN_WAIT_MAX_S:
                return (), reason
    return (), ""


def _list_possible_groups(view: StoreView, name: str, group: tuple[str, ...]) -> list[tuple[str, ...]]:
    """Return the sets of volumes with which this one may have been backed up: a backup leaves out those that were unused."""
    services = find_consumer_services(view, name)
    mounted = [
        tuple([it for it in group if it == name or it in find_local_volumes(service.spec)]) for service in services
    ]
    return list(dict.fromkeys([group, *sorted(mounted)]))


def _may_have_unknown_backups(view: StoreView, target: BackupTarget) -> bool:
    id = build_repository_id(target.name, CLUSTER_REPOSITORY)
    repository = view.backups.get_repository(id)
    if target.is_read_only or target.taken_over_at != NEVER:
        return True
    if repository is not None and repository.needs_sync and repository.compared_at == NEVER:
        return True
    return any(backup.at < target.created_at for backup in view.backups.list_backups(id))
