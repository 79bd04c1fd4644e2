"""Builds each node's list of backup jobs, and the operation status that a waiting command shows. Pure."""

from __future__ import annotations

from collections import defaultdict

from swarm.model.backups.operations import BackupOperation, OperationKind, OperationPhase
from swarm.model.backups.repositories import BackupRepository
from swarm.model.backups.targets import BackupTarget
from swarm.model.ids import NodeId
from swarm.model.objects import Volume
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.markers import Generation
from swarm.plan.backups.groups import list_backup_groups
from swarm.plan.backups.operations import BACKUP_KINDS, LEADER_KINDS, list_unfinished_operations
from swarm.plan.backups.restores import map_retained_stagings
from swarm.plan.backups.sources import Waiting, check_readiness, find_uploading_replica
from swarm.plan.backups.writers import build_origin_tags
from swarm.plan.images.access import list_shared_names
from swarm.plan.images.needs import extract_digest
from swarm.wire.messages.backup_jobs import BackupJob, BackupJobs, JobProgress, OperationStatus

_LEADER_STEPS = {
    OperationKind.BACK_UP_CLUSTER: "uploading",
    OperationKind.SYNC: "listing the snapshots",
    OperationKind.FORGET: "removing expired backups",
    OperationKind.PRUNE: "deleting unused data",
    OperationKind.CHANGE_PASSWORD: "replacing the key",
    OperationKind.CHECK: "reading data back",
}


def build_jobs_by_node(view: StoreView) -> dict[NodeId, BackupJobs]:
    """Return the work list of each node that has any work. A job has only the password of its own repository."""
    jobs: defaultdict[NodeId, list[BackupJob]] = defaultdict(list)
    snapshots = _map_snapshot_volumes(view)
    for operation in list_unfinished_operations(view):
        repository = view.backups.get_repository(operation.repository)
        target = None if repository is None else view.backups.get_target(repository.target)
        if repository is None or target is None:
            continue  # the planner is about to cancel it
        if operation.phase is OperationPhase.RUNNING and operation.kind not in LEADER_KINDS:
            jobs[operation.node_id].append(_build_job(view, target, repository, operation))
    downloads = map_retained_stagings(view)
    return {
        node: BackupJobs(tuple(jobs[node]), downloads.get(node, ()), tuple(sorted(snapshots[node])))
        for node in {*jobs, *downloads, *snapshots}
    }


def build_operation_status(view: StoreView, operation: BackupOperation, progress: JobProgress) -> OperationStatus:
    """Return an operation's status. `progress` is its node's latest report, which applies only while it is running."""
    if operation.phase is OperationPhase.QUEUED:
        progress = JobProgress(_describe_wait(view, operation))
    elif operation.phase is not OperationPhase.RUNNING:
        progress = JobProgress()
    elif operation.kind in LEADER_KINDS:
        progress = JobProgress(_LEADER_STEPS[operation.kind])
    return OperationStatus(operation, format_node_name(view, operation.node_id) if operation.node_id else "", progress)


def _describe_wait(view: StoreView, operation: BackupOperation) -> str:
    repository = view.backups.get_repository(operation.repository)
    if repository is not None and isinstance(readiness := check_readiness(view, repository, operation), Waiting):
        return readiness.reason
    for other in view.backups.list_operations(operation.repository):
        if other.phase is OperationPhase.RUNNING:
            return f"another operation ({other.kind.value}) is using the repository"
    return ""


def _build_job(
    view: StoreView, target: BackupTarget, repository: BackupRepository, operation: BackupOperation
) -> BackupJob:
    directories = operation.member_volumes or repository.volumes
    volumes = directories if operation.kind is OperationKind.BACK_UP_VOLUMES else ()
    is_image_backup = operation.kind is OperationKind.BACK_UP_IMAGE
    return BackupJob(
        operation.id,
        operation.kind,
        target.grant_access(repository.path),
        volumes=directories,
        generations=tuple([_get_generation(view.volumes.get_by_name(name)) for name in volumes]),
        replica=operation.replica,
        snapshot=operation.snapshot,
        destinations=operation.destinations,
        image=operation.image,
        image_names=tuple(list_shared_names(view, extract_digest(operation.image))) if is_image_backup else (),
        target=target.name,
        size_bytes=operation.size_bytes,
        tags=build_origin_tags(view, operation) if operation.kind in BACKUP_KINDS else {},
        needs_repair=repository.needs_repair and operation.kind in BACKUP_KINDS,
        needs_reread=repository.needs_reread and operation.kind in BACKUP_KINDS,
        is_verification=operation.verification is not None,
    )


def _get_generation(volume: Volume | None) -> Generation | None:
    return volume.homes[0].generation if volume is not None and volume.homes else None


def _map_snapshot_volumes(view: StoreView) -> defaultdict[NodeId, set[str]]:
    """Return, for each primary node, the volumes whose next backup will use its local snapshot."""
    names: defaultdict[NodeId, set[str]] = defaultdict(set)
    for group in list_backup_groups(view) if view.backups.list_targets() else ():
        target, nodes = view.backups.get_target(group.target), group.volumes[0].nodes
        is_writable = target is not None and not target.is_read_only
        is_local = bool(group.first_slot_names) or find_uploading_replica(view, group.volumes) is None
        if is_writable and len(nodes) == 1 and is_local:
            names[nodes[0]].update(volume.name for volume in group.volumes)
    return names
