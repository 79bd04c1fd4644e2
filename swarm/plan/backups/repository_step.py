"""Decides the next change to one repository and its operations. Pure.

Each step applies the first of these rules that matches. Committing the step triggers the next one:

1. End an operation that can no longer succeed.
2. Start a queued operation, unless one is running. Restores and requested operations go first, but a prune waits for
   the removal of expired backups.
3. Queue the maintenance or the backup that is due.
4. Delete the records that are no longer needed.

This is the only place where an operation becomes RUNNING. The same transaction updates the repository object, so the
store refuses the second of two starts that were planned from the same state.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from attrs import evolve

from swarm.model.backups.operations import BackupOperation, OperationKind, OperationPhase
from swarm.model.backups.repositories import BackupRepository
from swarm.model.backups.targets import CLUSTER_REPOSITORY, BackupTarget
from swarm.model.changes import Change, Delete, Kind, Transaction, Update
from swarm.model.ids import NO_NODE, IdGenerator, Instant, NodeId
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import format_span
from swarm.plan.backups import due
from swarm.plan.backups.groups import BackupGroup
from swarm.plan.backups.operations import (
    BACKUP_KINDS,
    LEADER_KINDS,
    MAINTENANCE_KINDS,
    RESTORE_KINDS,
    cancel_operation,
    fail_operation,
    list_unfinished_operations,
    queue_operation,
    record_start,
)
from swarm.plan.backups.recovery_state import is_repository_recovering
from swarm.plan.backups.series import list_lineages
from swarm.plan.backups.sources import (
    Blocked,
    NeedsRound,
    Ready,
    Waiting,
    check_readiness,
    describe_unfit_member,
    find_node_problem,
    start_backup_round,
)
from swarm.plan.backups.writers import records_origins

FINISHED_OPERATION_KEEP_S = 3600.0
"""Seconds for which a finished operation is kept, so that a command can read its result."""
BACKGROUND_JOBS_MAX = 2
"""The limit for background operations: none starts on a node, or on the leader, that is already running this many
operations. Each restic process uses all cores and about 100 MB of memory.
"""
JOBS_MAX = 4
"""The corresponding limit for restores, requested operations and backups of the cluster's state."""
DELETIONS_MAX = 500
"""The maximum number of catalog entries that one transaction deletes after their target was removed."""


def count_jobs_by_node(view: StoreView) -> Counter[NodeId]:
    """Return the number of operations that occupy each node. Those of the leader are counted under `NO_NODE`."""
    return Counter(operation.node_id for operation in view.backups.list_operations() if is_occupying_node(operation))


def is_occupying_node(operation: BackupOperation) -> bool:
    """Return whether the operation is running, or its node is receiving a replica for it."""
    is_replicating = operation.phase is OperationPhase.QUEUED and bool(operation.outdated_replica)
    return operation.phase is OperationPhase.RUNNING or is_replicating


def is_urgent(operation: BackupOperation) -> bool:
    """Return whether the operation was requested by a user or is a restore, and so has priority."""
    return bool(operation.requested_by) or operation.kind in RESTORE_KINDS


class RepositoryStep:
    """One planning step for the repository with the ID `id`, whose object need not exist yet.

    `group` is the group of volumes that is currently backed up to it, if any. `jobs` is the result of
    `count_jobs_by_node`, to which the step adds the operation that it starts.
    """

    def __init__(
        self,
        view: StoreView,
        id: str,
        group: BackupGroup | None,
        jobs: Counter[NodeId],
        now: Instant,
        ids: IdGenerator,
    ) -> None:
        self._view, self._id, self._group, self._jobs, self._now, self._ids = view, id, group, jobs, now, ids
        self._target_name, _, self._path = id.partition("/")
        self._repository = view.backups.get_repository(id)
        self._unfinished = list_unfinished_operations(view, id)
        self._running = [it for it in self._unfinished if it.phase is OperationPhase.RUNNING]
        self._queued = [it for it in self._unfinished if it.phase is OperationPhase.QUEUED]
        self.wake_at: Instant | None = None
        """The time at which to plan again if nothing changes. Valid after `plan`."""
        self.awaited_nodes: set[NodeId] = set()
        """The nodes on which an operation could start if they had fewer jobs. Valid after `plan`."""

    def plan(self) -> Transaction:
        """Return the next transaction, which is empty if there is nothing to do now."""
        target, repository = self._view.backups.get_target(self._target_name), self._repository
        if target is None:
            return self._clean_up_removed_target() or self._delete_finished_operations()
        if repository is None:
            orphans = self._cancel_first(f"its repository in {target.name} was removed from the catalog: try again")
            return orphans or self._queue_backup(target) or self._delete_finished_operations()
        return (
            self._end_impossible_operation(target, repository)
            or self._advance_queue(target, repository)
            or self._queue_maintenance(target, repository)
            or self._queue_backup(target)
            or self._delete_finished_operations()
            or self._delete_empty_repository(repository)
        )

    def _is_due(self, time: Instant | None) -> bool:
        """Return whether `time` has come. If it is in the future, request a wakeup."""
        if time is not None and time > self._now:
            self.wake_at = time if self.wake_at is None else min(self.wake_at, time)
        return time is not None and time <= self._now

    # --- ending ---
    def _end_impossible_operation(self, target: BackupTarget, repository: BackupRepository) -> Transaction:
        for operation in (*self._running, *self._queued):
            is_running = operation.phase is OperationPhase.RUNNING
            if reason := self._find_prohibition(target, repository, operation):
                resync = (Update(evolve(repository, needs_sync=True)),) if is_running else ()
                return (*cancel_operation(operation, reason, self._now), *resync)
            is_on_node = is_running and operation.kind not in LEADER_KINDS
            if is_on_node and (problem := find_node_problem(self._view, operation.node_id)):
                return fail_operation(self._view, operation, problem, self._now, is_interrupted=True)
        return ()

    def _find_prohibition(self, target: BackupTarget, repository: BackupRepository, operation: BackupOperation) -> str:
        if target.is_read_only and operation.kind not in (*RESTORE_KINDS, OperationKind.SYNC):
            return f"backup target {target.name} is read-only"
        is_named = operation.kind is OperationKind.FORGET and operation.requested_by  # no rule keeps what a user names
        if operation.kind in (OperationKind.FORGET, OperationKind.PRUNE) and not is_named:
            return due.find_prune_obstacle(self._view, target, repository, self._group)
        if operation.kind is OperationKind.BACK_UP_VOLUMES:
            return describe_unfit_member(self._view, repository, operation)
        return ""

    def _cancel_first(self, reason: str) -> Transaction:
        active = (*self._running, *self._queued)
        return cancel_operation(active[0], reason, self._now) if active else ()

    # --- starting ---
    def _advance_queue(self, target: BackupTarget, repository: BackupRepository) -> Transaction:
        is_backup_pending = False
        for operation in sorted(self._queued, key=lambda it: not is_urgent(it)):
            readiness = check_readiness(self._view, repository, operation)
            if isinstance(readiness, Blocked):
                return fail_operation(self._view, operation, readiness.error, self._now)
            if isinstance(readiness, Waiting):
                if self._is_due(readiness.until):
                    waited = format_span(self._now - operation.created_at)
                    error = f"timed out after {waited}: {readiness.reason}"
                    return fail_operation(self._view, operation, error, self._now)
                is_backup_pending |= bool(operation.outdated_replica)
                continue
            # A prune or a check could keep a backup waiting long after its replica has arrived. A sync is short.
            is_deferred = is_backup_pending and operation.kind in MAINTENANCE_KINDS - {OperationKind.SYNC}
            if self._running or is_deferred:
                continue
            if operation.kind is OperationKind.PRUNE and (kind := self._find_prune_prerequisite(target, repository)):
                if not self._has_unfinished(frozenset([kind])):
                    return self._queue(kind, repository.volumes)
                continue
            node_id = readiness.node_id if isinstance(readiness, Ready) else readiness.replica.node_id
            if not self._claim_job(operation, node_id):
                continue
            if isinstance(readiness, NeedsRound):
                return start_backup_round(operation, readiness, self._ids.new(), self._now)
            return self._start(target, repository, operation, readiness)
        return ()

    def _find_prune_prerequisite(self, target: BackupTarget, repository: BackupRepository) -> OperationKind | None:
        """Return SYNC or FORGET if that operation is due and must run before a prune. Otherwise return None.

        `restic prune` frees only the data of snapshots that `restic forget` has removed. FORGET, in turn, needs the
        current list of snapshots, which SYNC reads. A failed operation that awaits its retry does not delay the prune.
        """
        times = due.find_maintenance_times(self._view, target, repository, self._group, self._now)
        return next(
            (kind for kind in (OperationKind.SYNC, OperationKind.FORGET) if self._is_due(times.get(kind))), None
        )

    def _claim_job(self, operation: BackupOperation, node_id: NodeId) -> bool:
        """Count the operation among the node's jobs and return True, or return False if the node is at its limit."""
        if is_occupying_node(operation) and operation.node_id == node_id:
            return True
        # A backup of the cluster's state is short, and must not wait for hours behind prunes and checks.
        may_use_reserve = is_urgent(operation) or operation.kind is OperationKind.BACK_UP_CLUSTER
        if self._jobs[node_id] >= (JOBS_MAX if may_use_reserve else BACKGROUND_JOBS_MAX):
            self.awaited_nodes.add(node_id)
            return False
        self._jobs[node_id] += 1
        return True

    def _start(
        self, target: BackupTarget, repository: BackupRepository, operation: BackupOperation, source: Ready
    ) -> Transaction:
        started = evolve(
            operation,
            phase=OperationPhase.RUNNING,
            node_id=source.node_id,
            replica=source.replica,
            member_volumes=source.member_volumes or operation.member_volumes,
            outdated_replica="",
            started_at=self._now,
        )
        if operation.kind is OperationKind.BACK_UP_VOLUMES and records_origins(self._view):
            started = evolve(started, lineages=list_lineages(self._view, repository.volumes))
        if operation.kind is OperationKind.FORGET and not operation.requested_by:
            expired = due.select_snapshots_to_forget(self._view, target, repository, self._group, self._now)
            if not expired:
                self._jobs[NO_NODE] -= 1
                return (Delete(Kind.BACKUP_OPERATION, operation.id, operation.version),)
            started = evolve(started, expired_snapshots=expired)
        return Update(started), Update(record_start(self._view, repository, started))

    # --- queueing ---
    def _queue_maintenance(self, target: BackupTarget, repository: BackupRepository) -> Transaction:
        # Maintenance is queued before the next backup, so that back-to-back backups cannot starve it.
        if self._running or self._has_unfinished(MAINTENANCE_KINDS):
            return ()
        times = due.find_maintenance_times(self._view, target, repository, self._group, self._now)
        for kind, time in times.items():
            if self._is_due(time):
                return self._queue(kind, repository.volumes)
        return _drop_obsolete_failures(repository, times)

    def _queue_backup(self, target: BackupTarget) -> Transaction:
        if self._has_unfinished(BACKUP_KINDS):
            return ()
        if self._group is not None and self._is_due(
            due.find_volume_backup_time(self._view, target, self._group, self._now)
        ):
            return self._queue(OperationKind.BACK_UP_VOLUMES, self._group.names)
        if self._path == CLUSTER_REPOSITORY and self._is_due(
            due.find_cluster_backup_time(self._view, target, self._now)
        ):
            changed = due.list_changed_repositories(self._view, target)
            cleared = [Update(evolve(repository, needs_cluster_backup=False)) for repository in changed]
            return (*cleared, *self._queue(OperationKind.BACK_UP_CLUSTER, ()))
        return ()

    def _has_unfinished(self, kinds: frozenset[OperationKind]) -> bool:
        return any(operation.kind in kinds for operation in self._unfinished)

    def _queue(self, kind: OperationKind, volumes: tuple[str, ...]) -> Transaction:
        return queue_operation(self._view, self._target_name, self._path, volumes, kind, self._ids.new(), self._now)

    # --- deleting ---
    def _delete_finished_operations(self) -> Transaction:
        return tuple(
            [
                Delete(Kind.BACKUP_OPERATION, operation.id)
                for operation in self._view.backups.list_operations(self._id)
                if operation.is_finished and self._is_due(Instant(operation.finished_at + FINISHED_OPERATION_KEEP_S))
            ]
        )

    def _delete_empty_repository(self, repository: BackupRepository) -> Transaction:
        """Delete the object of a repository of volumes that has neither a policy nor a backup."""
        backups = self._view.backups
        is_unused = bool(repository.volumes) and self._group is None and not backups.list_operations(self._id)
        is_empty = not repository.needs_sync and backups.find_latest_backup(self._id) is None
        if is_unused and is_empty and not is_repository_recovering(self._view, repository):
            return (Delete(Kind.BACKUP_REPOSITORY, self._id, repository.version),)
        return ()

    def _clean_up_removed_target(self) -> Transaction:
        """Cancel the operations on a removed target, then delete its catalog. The data in the target stays."""
        # A restore that has been downloaded no longer needs the target, but still reads its repository object.
        if self._unfinished or self._repository is None:
            return self._cancel_first(f"backup target {self._target_name} was removed")
        backups = self._view.backups.list_backups(self._id)
        changes: list[Change] = [Delete(Kind.BACKUP, backup.id) for backup in backups[:DELETIONS_MAX]]
        if len(backups) <= DELETIONS_MAX:
            changes.append(Delete(Kind.BACKUP_REPOSITORY, self._id, self._repository.version))
        return tuple(changes)


def _drop_obsolete_failures(repository: BackupRepository, needed: Iterable[OperationKind]) -> Transaction:
    """Return the change that clears the failures of operations that will not be retried, as after `--keep all`."""
    needed, changed = set(needed), repository
    if OperationKind.SYNC in needed:
        return ()  # which other operations are needed is unknown until the sync has run
    if repository.maintenance_failure is not None and repository.maintenance_failure.kind not in needed:
        changed = evolve(changed, maintenance_failure=None)
    if OperationKind.CHECK not in needed:
        changed = evolve(changed, check_failure=None)
    return () if changed == repository else (Update(changed),)
