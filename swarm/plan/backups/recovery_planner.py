"""The `recovery` planner: restores the volumes that `swarm recover` has marked as lost. Pure.

A volume's `VolumeRecovery` holds all progress, so a new leader or a restarted daemon continues. The planner does not keep
tasks from starting; the volume's primary without a node does that. For each group of colocated volumes:

1. It waits until the repositories are synchronized, because the restored catalog lacks the newest backups.
2. It queues one restore at a time, so that the group's later restores choose the same node as the first.
3. It retries a failed restore with backoff. It falls back to an older backup only if the newer one is damaged.
4. It cancels the restore if a volume gets data in any other way.

Of a service's members, only slot 1 is restored. That restore starts the others empty.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from attrs import evolve

from swarm.backoff import compute_backoff_delay_s
from swarm.classes import frozen
from swarm.model.backups.operations import BackupOperation, OperationPhase
from swarm.model.backups.recovery import RecoveryState, VolumeRecovery, is_within_time_limit
from swarm.model.backups.repositories import Backup, BackupRepository, OperationFailure
from swarm.model.changes import Change, Kind, Transaction, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.events import Event
from swarm.model.ids import NEVER, IdGenerator, Instant
from swarm.model.objects import Volume
from swarm.model.store.view import StoreView
from swarm.plan.backups.choice import choose_volume_backup
from swarm.plan.backups.recovery_state import is_volume_recovering
from swarm.plan.backups.restores import cancel_restore, choose_restore_node, list_unfinished_restores, queue_restore
from swarm.plan.backups.schedule import is_misdated
from swarm.plan.base import Plan
from swarm.plan.quarantine import working_on
from swarm.plan.volumes.colocation import find_volume_group
from swarm.plan.volumes.member_sets import list_other_members, translate_to_first_slot
from swarm.plan.volumes.readiness import check_restore_verification

RETRY_DELAY_S = 5.0
RETRY_DELAY_MAX_S = 300.0
CAPACITY_CHECK_INTERVAL_S = 30.0
"""Seconds between searches for a node. The planner does not watch tasks, which free capacity when they end."""
ALL_VOLUMES_KEY = "*"
_WATCHED_KINDS = frozenset(
    [Kind.NODE, Kind.SERVICE, Kind.BACKUP_TARGET, Kind.BACKUP_REPOSITORY, Kind.BACKUP, Kind.BACKUP_OPERATION]
)


@frozen
class RecoveryMemory:
    """The state of the `recovery` planner."""

    quarantined: frozenset[str] = frozenset()
    is_active: bool = False
    """Whether any volume may be pending. If not, the planner ignores all events but those of volumes."""


@frozen
class _GroupPlan:
    """The next state of a group's pending volumes."""

    recoveries: dict[str, VolumeRecovery]
    changes: Transaction = ()
    wake_at: Instant | None = None


class RecoveryPlanner:
    """The `recovery` planner. Each of its keys is a volume name, or `ALL_VOLUMES_KEY`."""

    name = "recovery"
    slice_keys = 1
    """One key at a time, because the choice of a node must see the restores that were queued before."""

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[RecoveryMemory, Iterable[str]]:
        pending = _list_pending_names(view)
        return RecoveryMemory(frozenset(quarantined_ids), bool(pending)), pending

    def dirty(self, event: Event, memory: RecoveryMemory) -> Iterable[str]:
        if isinstance(event.after, Volume):
            return (event.after.name,) if is_volume_recovering(event.after) else ()
        return (ALL_VOLUMES_KEY,) if memory.is_active and event.kind in _WATCHED_KINDS else ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: RecoveryMemory, now: Instant, ids: IdGenerator
    ) -> Plan[RecoveryMemory]:
        """Plan the group of the first pending volume among the keys, and leave the others for the next calls."""
        is_all = ALL_VOLUMES_KEY in keys
        volumes = view.volumes.all() if is_all else filter(None, map(view.volumes.get_by_name, keys))
        pending = [
            volume for volume in volumes if is_volume_recovering(volume) and volume.name not in memory.quarantined
        ]
        memory = evolve(memory, is_active=bool(pending) or (memory.is_active and not is_all))
        if not pending:
            return Plan(memory)
        with working_on(pending[0].name):
            group = [member for member in find_volume_group(view, pending[0]) if is_volume_recovering(member)]
            result = _plan_group(view, group, now, ids)
        updates = [
            Update(_apply_recovery(volume, result.recoveries[volume.name]))
            for volume in group
            if volume.recovery != result.recoveries[volume.name]
        ]
        transaction = (*result.changes, *updates)
        wake = {} if result.wake_at is None else {pending[0].name: result.wake_at}
        again = tuple([volume.name for volume in pending[1:]])
        return Plan(memory, (transaction,) if transaction else (), wake, again)


def _apply_recovery(volume: Volume, recovery: VolumeRecovery) -> Volume:
    """Return the volume with its new record. An unused volume is released once it is known to have no backup."""
    if recovery.was_unused and recovery.state is RecoveryState.NO_BACKUP:
        return evolve(volume, homes=(), recovery=None)
    return evolve(volume, recovery=recovery)


def _list_pending_names(view: StoreView) -> list[str]:
    return [volume.name for volume in view.volumes.all() if is_volume_recovering(volume)]


def _plan_group(view: StoreView, group: Sequence[Volume], now: Instant, ids: IdGenerator) -> _GroupPlan:
    recoveries = {volume.name: volume.recovery for volume in group if volume.recovery is not None}
    operations = {name: view.backups.get_operation(recovery.operation) for name, recovery in recoveries.items()}
    running = next((operation for operation in operations.values() if operation and not operation.is_finished), None)
    if running is not None:
        changes: Iterable[Change] = ()
        if any(_has_node(view, volume) for volume in group if volume.name in running.destinations):
            changes = cancel_restore(view, running, "the volume got its data in another way", now)
        return _GroupPlan(recoveries, tuple(changes))
    for volume in group:
        recoveries[volume.name] = _record_outcome(view, volume, recoveries[volume.name], operations[volume.name])
    missing = [volume.name for volume in group if recoveries[volume.name].is_pending and not _has_node(view, volume)]
    firsts = {name: translate_to_first_slot(view, name) for name in missing}
    result = _plan_next_restore(view, {name: recoveries[name] for name in missing if firsts[name] == name}, now, ids)
    for name in [name for name in missing if firsts[name] != name]:
        first = view.volumes.get_by_name(firsts[name])
        shown = first.recovery if first is not None and is_volume_recovering(first) else None
        state, reason = (RecoveryState.NO_BACKUP, "") if shown is None else (shown.state, shown.reason)
        recoveries[name] = evolve(recoveries[name], state=state, reason=reason)
        if state is not RecoveryState.NO_BACKUP and result.wake_at is None:
            result = evolve(result, wake_at=Instant(now + RETRY_DELAY_S))  # slot 1's volume has another key
    return evolve(result, recoveries=recoveries | result.recoveries)


def _has_node(view: StoreView, volume: Volume) -> bool:
    """Return whether a node of the cluster has the volume's data, or is about to make its directory the primary."""
    return any(view.node(node_id) is not None for node_id in volume.nodes)


def _record_outcome(
    view: StoreView, volume: Volume, recovery: VolumeRecovery, operation: BackupOperation | None
) -> VolumeRecovery:
    """Return `recovery` updated with the outcome of `operation`, which is the volume's finished restore or None."""
    if operation is not None and operation.phase is OperationPhase.DONE:
        return VolumeRecovery(recovery.target, state=RecoveryState.RESTORED, backup_at=recovery.backup_at)
    if _has_node(view, volume) and not any(primary.promotion for primary in volume.homes):
        return VolumeRecovery(recovery.target, state=RecoveryState.REPLACED)
    if operation is None:
        return evolve(recovery, operation="")
    count = 1 if recovery.failure is None else recovery.failure.count + 1
    failure = OperationFailure(operation.error, operation.finished_at, count)
    return evolve(recovery, operation="", failure=failure, reason=f"the last attempt failed: {operation.error}")


def _plan_next_restore(
    view: StoreView, missing: dict[str, VolumeRecovery], now: Instant, ids: IdGenerator
) -> _GroupPlan:
    """Return the next state of a group's missing volumes, and queue a restore of their newest backup if one can start."""
    if any(name in missing for operation in list_unfinished_restores(view) for name in operation.destinations):
        return _GroupPlan(_set_state(missing, RecoveryState.RESTORING, "an operator's restore is in progress"))
    # If the cluster was restored from a backup taken during a recovery, a worker may have received the data since. Wait
    # for the nodes' reports.
    for volume in filter(None, map(view.volumes.get_by_name, missing)):
        if problem := check_restore_verification(view, volume):
            return _GroupPlan(_set_state(missing, RecoveryState.SEARCHING, problem.text))
    unsynced = [repository for name in missing for repository in _find_unsynced(view, name, missing[name], now)]
    if unsynced:
        errors = (_describe_sync_failure(repository) for repository in unsynced)
        return _GroupPlan(_set_state(missing, RecoveryState.SEARCHING, next(filter(None, errors), "")))
    backups = {name: backup for name in missing if (backup := _find_backup(view, name, missing[name], now))}
    recoveries = _set_state({name: missing[name] for name in missing if name not in backups}, RecoveryState.NO_BACKUP)
    if not backups:
        return _GroupPlan(recoveries)
    found = {name: evolve(missing[name], backup_at=backup.at) for name, backup in backups.items()}
    retry_at = max(_compute_retry_time(recovery, now) for recovery in found.values())
    if now < retry_at:
        return _GroupPlan(recoveries | found, wake_at=retry_at)

    backup = max(backups.values(), key=lambda backup: (backup.at, backup.id))
    repository = view.backups.get_repository(backup.repository)
    assert repository is not None, "a backup is found through its repository"
    destinations = [name if backups.get(name) == backup else "" for name in repository.volumes]
    try:
        _require_lost_members(view, destinations)
        node, operation_id = choose_restore_node(view, destinations), ids.new()
        changes = queue_restore(view, backup, destinations, node.id, operation_id, now, is_confirmed=True)
    except SwarmError as error:
        recoveries |= _set_state(found, RecoveryState.WAITING_FOR_NODE, error.text)
        return _GroupPlan(recoveries, wake_at=Instant(now + CAPACITY_CHECK_INTERVAL_S))
    for name, recovery in _set_state(found, RecoveryState.RESTORING).items():
        recoveries[name] = evolve(recovery, operation=operation_id if name in destinations else "")
    return _GroupPlan(recoveries, changes)


def _require_lost_members(view: StoreView, names: Sequence[str]) -> None:
    """Raise PRECONDITION if another member has its data again. That is newer than the backup, so an operator must choose."""
    for volume in filter(None, map(view.volumes.get_by_name, list_other_members(view, filter(None, names)))):
        if _has_node(view, volume):
            text = (
                f"the member with volume {volume.name} has its data again; join the machines with the other members' "
                f"disks, or run `swarm volume restore {volume.name}` to return all members to the backup"
            )
            raise SwarmError(ErrorCode.PRECONDITION, text)


def _set_state(
    recoveries: dict[str, VolumeRecovery], state: RecoveryState, reason: str = ""
) -> dict[str, VolumeRecovery]:
    return {name: evolve(recovery, state=state, reason=reason) for name, recovery in recoveries.items()}


def _compute_retry_time(recovery: VolumeRecovery, now: Instant) -> Instant:
    failure = recovery.failure
    if failure is None or is_misdated(failure.at, now):
        return NEVER
    return Instant(failure.at + compute_backoff_delay_s(RETRY_DELAY_S, RETRY_DELAY_MAX_S, failure.count))


def _find_unsynced(view: StoreView, name: str, recovery: VolumeRecovery, now: Instant) -> list[BackupRepository]:
    """Return the repositories that may have a newer backup of the volume than the catalog lists.

    A target other than the recovery's own may have been lost with the machines. Once its sync has failed, it is
    included only if the volume has no backup elsewhere.
    """
    unsynced = [repository for repository in _list_own_repositories(view, name, recovery) if repository.needs_sync]
    if _find_backup(view, name, recovery, now) is None:
        return unsynced
    return [
        repository
        for repository in unsynced
        if repository.target == recovery.target or repository.maintenance_failure is None
    ]


def _describe_sync_failure(repository: BackupRepository) -> str:
    return "" if repository.maintenance_failure is None else repository.maintenance_failure.error


def _list_own_repositories(view: StoreView, name: str, recovery: VolumeRecovery) -> list[BackupRepository]:
    """Return the repositories to which this cluster may have backed up the volume.

    A read-only target may belong to another cluster, whose volume of the same name has other data. It is used only if the
    cluster was recovered from it, or if a backup policy names it.
    """
    own = {recovery.target, *(target.name for target in view.backups.list_targets() if not target.is_read_only)}
    repositories = view.backups.list_volume_repositories(name)
    if any(repository.target not in own for repository in repositories):
        own.update(volume.backup.target for volume in view.volumes.all() if volume.backup is not None)
    return [repository for repository in repositories if repository.target in own]


def _find_backup(view: StoreView, name: str, recovery: VolumeRecovery, now: Instant) -> Backup | None:
    """Return the volume's newest backup in a synchronized repository within the recovery's time limit, or None."""
    backups = [
        backup
        for repository in _list_own_repositories(view, name, recovery)
        if not repository.needs_sync
        for backup in view.backups.list_backups(repository.id)
        if is_within_time_limit(backup.at, recovery.until)
    ]
    # Without a time limit, `swarm recover` has checked that the clock is not behind the backup of the cluster's state.
    return choose_volume_backup(view, name, backups, now if recovery.until == NEVER else None)
