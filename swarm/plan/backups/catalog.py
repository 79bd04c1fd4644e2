"""Applies the results of backups and syncs to the catalog. Pure.

A node's result is untrusted: it is accepted only for an operation that is running on that node, and its values are
checked before they are stored.
"""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Sequence

from attrs import evolve

from swarm.classes import frozen
from swarm.model.backups.operations import BackupOperation, OperationKind, OperationPhase
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.changes import Change, Create, Delete, Kind, Transaction, Update
from swarm.model.ids import Instant, NodeId
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.backups.operations import LEADER_KINDS, fail_operation, finish_operation
from swarm.plan.images.needs import extract_digest

SIZE_BYTES_MAX = 2**62
PAUSE_S_MAX = 24 * 3600.0
_SNAPSHOT_PATTERN = re.compile(r"[0-9a-f]{8}")


@frozen
class SyncResult:
    """The differences that a sync has found between a repository and the catalog."""

    added: Sequence[Backup] = ()
    """The complete snapshots that the catalog does not have."""
    missing: Collection[str] = ()
    """The IDs of the catalog's snapshots that no longer exist."""
    is_partial: bool = False
    """Whether there are more differences, so that another sync must follow."""


def find_node_operation(view: StoreView, operation_id: str, node_id: NodeId) -> BackupOperation | None:
    """Return the operation if it is running on this node, or None."""
    operation = view.backups.get_operation(operation_id)
    if operation is None or operation.phase is not OperationPhase.RUNNING or operation.kind in LEADER_KINDS:
        return None
    return operation if operation.node_id == node_id else None


def apply_job_success(
    view: StoreView,
    operation: BackupOperation,
    now: Instant,
    *,
    snapshot: str = "",
    age_s: float = 0.0,
    size_bytes: int = 0,
    added_bytes: int = 0,
    paused_s: float = 0.0,
) -> Transaction:
    """Return the changes that record the success of a node's job. The keyword arguments describe a new backup."""
    if operation.kind is OperationKind.RESTORE_VOLUMES:
        return (Update(evolve(operation, phase=OperationPhase.DOWNLOADED)),)
    if operation.kind is OperationKind.RESTORE_IMAGE:
        return finish_operation(view, operation, now)
    paused_s = _clamp(_find_replica_pause_s(view, operation) if operation.replica else paused_s, PAUSE_S_MAX)
    # `age_s` counts from the end of the pause, but the backup has only the writes from before its start. The time is
    # never earlier than the operation's creation: the data was captured after that, and an earlier time would leave the
    # backup due.
    at = Instant(max(now - _clamp(age_s, now) - paused_s, operation.created_at))
    images = (extract_digest(operation.image),) if operation.kind is OperationKind.BACK_UP_IMAGE else ()
    size_bytes, added_bytes = clamp_size(size_bytes), clamp_size(added_bytes)
    backup = Backup(operation.repository, snapshot, at, size_bytes, added_bytes, paused_s, images)
    if not _SNAPSHOT_PATTERN.fullmatch(snapshot) or view.backups.get(Kind.BACKUP, backup.id) is not None:
        error = f"node {format_node_name(view, operation.node_id)} did not report the ID of a new snapshot"
        return fail_operation(view, operation, error, now)
    return finish_operation(view, operation, now, backup)


def _find_replica_pause_s(view: StoreView, operation: BackupOperation) -> float:
    """Return the pause duration of the latest replication round to the operation's node. The node does not store it.

    That round made the uploaded replica, unless another one has finished during the upload.
    """
    repository = view.backups.get_repository(operation.repository)
    volume = None if repository is None else view.volumes.get_by_name(repository.volumes[0])
    replicas = () if volume is None else volume.copies.kept
    return next((replica.paused_s for replica in replicas if replica.node_id == operation.node_id), 0.0)


def apply_sync_result(view: StoreView, operation: BackupOperation, result: SyncResult, now: Instant) -> Transaction:
    """Return the changes that finish a sync and bring the catalog up to date."""
    added = {backup.id: backup for backup in result.added if view.backups.get(Kind.BACKUP, backup.id) is None}
    changes: list[Change] = [Delete(Kind.BACKUP, f"{operation.repository}@{it}") for it in sorted(result.missing)]
    changes += [Create(backup) for backup in added.values()]
    for change in finish_operation(view, operation, now):
        if result.is_partial and isinstance(change, Update) and isinstance(change.object, BackupRepository):
            changes.append(Update(evolve(change.object, needs_sync=True)))
        else:
            changes.append(change)
    return tuple(changes)


def clamp_size(size_bytes: int) -> int:
    """Return a reported size, limited to the range that can be stored."""
    return min(max(size_bytes, 0), SIZE_BYTES_MAX)


def _clamp(value: float, maximum: float) -> float:
    return 0.0 if math.isnan(value) else float(min(max(value, 0.0), maximum))
