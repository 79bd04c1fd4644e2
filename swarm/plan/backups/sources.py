"""Decides where and when a queued operation can start, apart from the limits on parallel operations. Pure.

A backup of volumes is made in one of two ways:

- If the group has a usable replica on another node, the backup starts a replication round, and that node uploads the
  new replica. The round begins after the backup was queued, so the replica has every write acknowledged before then.
- Otherwise the primary node takes a local snapshot and uploads it.

A backup of a service's members is always a local snapshot, of one member that is ready when the backup starts.

A condition that ends by itself, such as a move, delays the operation. Anything that needs an operator fails it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeAlias

from attrs import evolve

from swarm.classes import frozen
from swarm.model.backups.operations import BackupOperation, OperationKind
from swarm.model.backups.repositories import BackupRepository
from swarm.model.changes import Kind, Transaction, Update
from swarm.model.features import Feature
from swarm.model.ids import NO_NODE, Instant, NodeId
from swarm.model.objects import Volume
from swarm.model.states import NodeState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.markers import PromotionSource
from swarm.model.volumes.replicas import ReplicationRound, VolumeReplica
from swarm.plan.backups.operations import LEADER_KINDS, RESTORE_KINDS
from swarm.plan.backups.recovery_state import is_volume_recovering
from swarm.plan.backups.series import find_abandoned_member
from swarm.plan.members.quorum import describe_unreliability, list_members
from swarm.plan.volumes.member_sets import FIRST_SLOT, MemberSet, find_member_set
from swarm.plan.volumes.readiness import find_volume_problem
from swarm.plan.volumes.replication import find_common_replicas, merge_replication_rules
from swarm.plan.volumes.uncovered import find_backup_obstacle
from swarm.plan.volumes.usage import find_used_group, has_data

WAIT_MAX_S = 6 * 3600.0
"""Seconds for which an operation waits for a move, a replication round or a node before it fails."""
ROUND_ERROR_GRACE_S = 120.0
"""Seconds for which the nodes may retry a backup's replication round, counted from its start. After that, an error in
the round fails the backup.
"""


@frozen
class Ready:
    """The operation can start on this node, or on the leader if `node_id` is empty."""

    node_id: NodeId = NO_NODE
    replica: str = ""
    member_volumes: tuple[str, ...] = ()


@frozen
class NeedsRound:
    """The backup needs a replication round that refreshes `replica`."""

    volumes: tuple[Volume, ...]
    replica: VolumeReplica


@frozen
class Waiting:
    """The operation must wait, and fails at `until` if it is still waiting then."""

    reason: str
    until: Instant


@frozen
class Blocked:
    """The operation cannot run."""

    error: str


Readiness: TypeAlias = Ready | NeedsRound | Waiting | Blocked


def check_readiness(view: StoreView, repository: BackupRepository, operation: BackupOperation) -> Readiness:
    """Return whether a queued operation can start, and on which node."""
    deadline = Instant(max(operation.created_at, operation.started_at) + WAIT_MAX_S)
    if operation.kind in LEADER_KINDS:
        return Ready()
    if operation.kind is OperationKind.BACK_UP_VOLUMES:
        if members := find_member_set(view, *repository.volumes):
            return _choose_member(view, members, repository, operation.created_at, deadline)
        return _check_volume_backup(view, repository, operation, deadline)
    if operation.kind in RESTORE_KINDS and not view.backups.get(Kind.BACKUP, f"{repository.id}@{operation.snapshot}"):
        return Blocked(f"backup {operation.snapshot} no longer exists in {repository.target}: choose another backup")
    return _check_node(view, operation.node_id, deadline)


def describe_unfit_member(view: StoreView, repository: BackupRepository, backup: BackupOperation) -> str:
    """Return why an unfinished backup must be canceled to keep a member's data out of the history, or an empty string."""
    # A restarted daemon runs the job again, on whatever the volume holds by then.
    for volume in filter(None, map(view.volumes.get_by_name, backup.member_volumes)):
        if any(it.promotion is not None and it.promotion.source is PromotionSource.EMPTY for it in volume.homes):
            return f"volume {volume.name} was emptied during the backup"
    if not backup.member_volumes and (name := find_abandoned_member(view, repository.volumes)):
        return (
            f"volume {name} was a member's and may be outdated, so it would displace better backups; deploy the service "
            "again, or use `swarm volume export`"
        )
    return ""


def find_node_problem(view: StoreView, node_id: NodeId) -> str:
    """Return why a node cannot run backup jobs, or an empty string. A node that is only disconnected has no problem yet."""
    node, name = view.node(node_id), format_node_name(view, node_id)
    if node is None:
        return f"node {name} has left the cluster"
    if node.status.state is NodeState.DOWN:
        return f"node {name} is down"
    if node.description.version < Feature.BACKUPS:
        return f"node {name} runs an earlier release that cannot make or restore backups: upgrade it"
    if "docker" not in node.description.executors:
        return f"node {name} has no Docker Engine"
    return ""


def find_uploading_replica(view: StoreView, volumes: Sequence[Volume]) -> VolumeReplica | None:
    """Return the replica whose node should upload these volumes, or None if the primary node must do so."""
    if not merge_replication_rules(volumes).count:
        return None
    failing = {round.target for volume in volumes if (round := volume.copies.round) is not None and round.error}
    usable = [
        replica
        for replica in find_common_replicas(volumes)
        if replica.node_id not in (*failing, *volumes[0].nodes) and _is_node_available(view, replica.node_id)
    ]
    # restic skips unchanged files by their inode numbers, so the choice must not change from one backup to the next.
    return min(usable, key=lambda replica: replica.node_id, default=None)


def start_backup_round(operation: BackupOperation, step: NeedsRound, transfer_token: str, now: Instant) -> Transaction:
    """Return the changes that make a backup wait for a new replica, and start a replication round unless one is running."""
    replica = step.replica
    round = _find_round(step.volumes)
    changes: list[Update] = []
    if round is None:
        round = ReplicationRound(step.volumes[0].homes[0].node_id, replica.node_id, transfer_token, replica.moment, now)
        changes = [Update(evolve(it, copies=evolve(it.copies, round=round, failure=None))) for it in step.volumes]
    waiting = evolve(operation, node_id=replica.node_id, outdated_replica=replica.moment, started_at=round.began_at)
    return (*changes, Update(waiting))


def _choose_member(
    view: StoreView, members: MemberSet, repository: BackupRepository, queued_at: Instant, deadline: Instant
) -> Readiness:
    """Prefer the member of the latest backup, whose node reads only what has changed. A failure passes the turn on."""
    service, ready = members.service.spec.name, [it for it in list_members(view, members.service) if it.is_ready]
    slots = [it.slot for it in [it for it in ready if not describe_unreliability(view, it, queued_at)] or ready]
    if not set(repository.volumes) <= set(members.list_names(FIRST_SLOT)):
        return Blocked(f"the members of service {service} are now backed up together: try again")
    latest, failure = view.backups.find_latest_backup(repository.id), repository.backup_failure
    options = [tuple([members.translate(name, slot) for name in repository.volumes]) for slot in slots]
    options.sort(key=lambda names: latest is None or names != latest.member_volumes)
    turn = failure.count % len(options) if failure is not None and options else 0
    obstacles: list[Readiness] = []
    for names in options[turn:] + options[:turn]:
        volumes = _check_volumes(view, names, deadline)
        result = _check_node(view, volumes[0].nodes[0], deadline) if isinstance(volumes, list) else volumes
        if isinstance(result, Ready):
            return evolve(result, member_volumes=names)
        obstacles.append(result)
    return next(iter(obstacles), Blocked(f"no member of service {service} is ready; see `swarm svc why {service}`"))


def _check_volumes(view: StoreView, names: Sequence[str], deadline: Instant) -> list[Volume] | Waiting | Blocked:
    """Return the named volumes, or the reason why they cannot be read as one snapshot."""
    volumes: list[Volume] = []
    for name in names:
        volume = view.volumes.get_by_name(name)
        if volume is None or volume.is_unlisted:
            return Blocked(f"volume {name} was removed")
        if obstacle := _check_volume(view, volume, deadline):
            return obstacle
        volumes.append(volume)
    if len({volume.homes[0].node_id for volume in volumes}) > 1:
        where = ", ".join(f"{volume.name} on {volume.homes[0].hostname}" for volume in volumes)
        return Blocked(f"volumes that are used together are on different nodes ({where}): use `swarm volume move`")
    if uncovered := find_backup_obstacle(view, volumes):
        return Blocked(uncovered)
    return volumes


def _check_volume_backup(
    view: StoreView, repository: BackupRepository, operation: BackupOperation, deadline: Instant
) -> Readiness:
    volumes = _check_volumes(view, repository.volumes, deadline)
    if not isinstance(volumes, list):
        return volumes
    # The new replica has arrived, so the primary node is no longer needed.
    for replica in find_common_replicas(volumes) if operation.outdated_replica else ():
        is_new = replica.node_id == operation.node_id and replica.moment != operation.outdated_replica
        if is_new and _is_node_available(view, replica.node_id):
            return Ready(replica.node_id, replica.moment)
    return _choose_source(view, operation, tuple(volumes), deadline)


def _check_volume(view: StoreView, volume: Volume, deadline: Instant) -> Waiting | Blocked | None:
    name = volume.name
    if is_volume_recovering(volume):
        return Blocked(f"volume {name} has not been recovered yet")
    if not has_data(volume):
        return Blocked(f"volume {name} has no data yet: no task has used it")
    if len(volume.homes) > 1:
        return Blocked(
            f"volume {name} has separate data on {len(volume.homes)} nodes, and a backup can hold only one: give each "
            "task its own volume, as in NAME-{{.Task.Slot}}"
        )
    if volume.move is not None or volume.copies.recovery is not None:
        return Waiting(f"volume {name} is moving", deadline)
    if problem := find_volume_problem(view, volume):
        return Blocked(f"{problem.text}; {problem.remedy}") if problem.remedy else Waiting(problem.text, deadline)
    primary = volume.homes[0]
    if primary.promotion is not None:
        if error := find_node_problem(view, primary.node_id):
            return Blocked(error)
        return Waiting(f"node {primary.hostname} is preparing volume {name}", deadline)
    return None


def _choose_source(
    view: StoreView, operation: BackupOperation, volumes: tuple[Volume, ...], deadline: Instant
) -> Readiness:
    primary, round = volumes[0].homes[0].node_id, _find_round(volumes)
    on_primary = _check_node(view, primary, deadline)
    if not isinstance(on_primary, Ready):
        return on_primary
    if operation.outdated_replica:
        holder = format_node_name(view, operation.node_id)
        # The backup's own round is still in progress.
        if round is not None and round.target == operation.node_id and _is_node_available(view, round.target):
            if not round.error:
                return Waiting(f"the latest changes are being copied to {holder}", deadline)
            until = Instant(operation.started_at + ROUND_ERROR_GRACE_S)
            return Waiting(f"the latest changes cannot be copied to {holder}: {round.error}", until)
        # The round was abandoned. Another attempt would only pause the service again.
        for volume in volumes:
            if (failure := volume.copies.failure) is not None and failure.at >= operation.started_at:
                return Blocked(failure.error)
        # Otherwise the round was canceled, as by a move or the loss of its target, and the source is chosen again.
    replica = find_uploading_replica(view, volumes)
    # A round always covers the current group, which may have changed since the backup was queued.
    if replica is None or find_used_group(view, volumes[0]) != volumes:
        return on_primary
    if round is None:
        return NeedsRound(volumes, replica)
    # The backup can use any round that began after it was queued. Rounds may run back to back, so it might never get to
    # start its own.
    if round.began_at > operation.created_at and _is_node_available(view, round.target):
        for other in find_common_replicas(volumes):
            if other.node_id == round.target and not round.error:
                return NeedsRound(volumes, other)
    if round.error or round.target not in [other.node_id for other in find_common_replicas(volumes)]:
        return on_primary  # a failing round or a full copy to a new node may take hours
    return Waiting(f"an earlier copy to {format_node_name(view, round.target)} is in progress", deadline)


def _check_node(view: StoreView, node_id: NodeId, deadline: Instant) -> Readiness:
    if problem := find_node_problem(view, node_id):
        return Blocked(problem)
    if not _is_node_available(view, node_id):
        return Waiting(f"node {format_node_name(view, node_id)} is not connected", deadline)
    return Ready(node_id)


def _is_node_available(view: StoreView, node_id: NodeId) -> bool:
    node = view.node(node_id)
    return node is not None and node.status.state is NodeState.READY and not find_node_problem(view, node_id)


def _find_round(volumes: Sequence[Volume]) -> ReplicationRound | None:
    return next((volume.copies.round for volume in volumes if volume.copies.round is not None), None)
