"""Decides what can replace the data of a node that is lost, or might be. Pure.

`swarm node fence`, `node rm`, `what-if` and all advice texts use this module. It chooses the first source that applies:

1. A majority of members, which loses nothing.
2. A copy of all volumes that are used together, on a node that is not down. A fence fails over to it.
3. Data that is in use on other nodes, such as that of a surviving member. It is never restored over.
4. The newest undamaged backup of the volume's current data.

A backup is restored automatically only if the cluster knows of no newer data. Otherwise, `RecoverySource.obstacle`
gives the reason.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from swarm.model.backups.repositories import Backup, is_misdated
from swarm.model.ids import NEVER, Instant, NodeId
from swarm.model.objects import Node, Volume
from swarm.model.reports.recovery_sources import RecoveryKind as RecoveryKind
from swarm.model.reports.recovery_sources import RecoverySource as RecoverySource
from swarm.model.reports.recovery_sources import describe_recovery_source as describe_recovery_source
from swarm.model.states import NodeState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.replicas import VolumeReplica
from swarm.plan.formatting import format_list
from swarm.plan.nodes.fencing import is_fenced
from swarm.plan.volumes.directories import find_data_node, find_snapshot, format_directory_id
from swarm.plan.volumes.failover import find_failover_replica
from swarm.plan.volumes.lineage import has_other_lineage
from swarm.plan.volumes.member_sets import list_other_members, translate_to_first_slot
from swarm.plan.volumes.members import describe_other_copies
from swarm.plan.volumes.readiness import find_volume_problem
from swarm.plan.volumes.replication import find_common_replicas
from swarm.plan.volumes.uncovered import find_relocation_obstacle
from swarm.plan.volumes.usage import find_used_group, has_data

SAME_TIME_S = 1.0
"""The largest difference in seconds at which a copy and a backup count as the same snapshot, as when the backup was
made from the copy.
"""


def list_recovery_sources(view: StoreView, node_id: NodeId, now: Instant) -> tuple[RecoverySource, ...]:
    """Return the source for each volume that has data on a node, sorted by name. The node may be up, down or removed."""
    volumes = [it for it in view.volumes.all() if node_id in it.nodes and has_data(it) and not it.is_unlisted]
    return tuple([find_recovery_source(view, it, node_id, now) for it in sorted(volumes, key=lambda it: it.name)])


def find_recovery_source(view: StoreView, volume: Volume, node_id: NodeId, now: Instant | None) -> RecoverySource:
    """Return what can replace the data that a volume has on this node."""
    group = find_used_group(view, volume)
    peers = [it for it in map(view.volumes.get_by_name, list_other_members(view, [volume.name])) if it is not None]
    holders = _list_other_holders(view, [volume, *peers], node_id)
    survivors = _format_nodes(view, [it for it in holders if it.status.state is not NodeState.DOWN])
    if survivors and describe_other_copies(view, volume):
        return RecoverySource(volume.name, RecoveryKind.MEMBERS, location=survivors)
    problem = next(filter(None, (find_volume_problem(view, it) for it in group)), None)
    obstacle = "; ".join(filter(None, (problem.text, problem.remedy))) if problem else ""
    obstacle = obstacle or find_relocation_obstacle(view, group)
    backup = _find_backup(view, volume.name, now)
    if copy := _find_copy(view, group, node_id):
        location = format_node_name(view, copy.node_id)
        newer_at = backup.at if backup is not None and backup.at > copy.at + SAME_TIME_S else NEVER
        return RecoverySource(
            volume.name, RecoveryKind.COPY, copy.at, location, obstacle=obstacle, newer_backup_at=newer_at
        )
    if survivors:
        return RecoverySource(volume.name, RecoveryKind.OTHER_DATA, location=survivors)
    if backup is None:
        # No failover uses the remaining copies, but they are all that is left.
        if copy := max(_list_kept_copies(view, [volume]), key=lambda it: it.at, default=None):
            obstacle = obstacle or _describe_unused_copy(view, volume, copy)
            location = format_node_name(view, copy.node_id)
            return RecoverySource(volume.name, RecoveryKind.COPY, copy.at, location, obstacle=obstacle)
        return RecoverySource(volume.name, RecoveryKind.NONE)
    if not obstacle and (newer := next(_describe_newer_data(view, group, holders, backup, node_id), "")):
        obstacle = f"{newer}; to return to the backup anyway, run `swarm volume restore {volume.name}`"
    target = backup.repository.partition("/")[0]
    return RecoverySource(volume.name, RecoveryKind.BACKUP, backup.at, target, backup.id, obstacle)


def _list_other_holders(view: StoreView, volumes: Iterable[Volume], node_id: NodeId) -> list[Node]:
    """Return the other nodes that have a primary of these volumes, unless an operator has given up on them."""
    nodes = (find_data_node(view, primary) for volume in volumes if has_data(volume) for primary in volume.homes)
    return [node for node in nodes if node is not None and node.id != node_id and not is_fenced(node)]


def _format_nodes(view: StoreView, nodes: Iterable[Node]) -> str:
    names = sorted({format_node_name(view, node.id) for node in nodes})
    return format_list(names) if names else ""


def _find_copy(view: StoreView, group: Sequence[Volume], node_id: NodeId) -> VolumeReplica | None:
    """Return the copy to which the group fails over, or None. A copy counts even if its node is still reconnecting to a
    new leader.
    """
    if any(volume.nodes != [node_id] for volume in group):
        return None
    nodes = ((copy, view.node(copy.node_id)) for copy in find_common_replicas(group))
    expected = [copy for copy, node in nodes if node is not None and node.status.state is not NodeState.DOWN]
    return find_failover_replica(view, group) or max(expected, key=lambda it: it.at, default=None)


def _list_kept_copies(view: StoreView, volumes: Iterable[Volume]) -> list[VolumeReplica]:
    """Return the volumes' copies on the nodes that are neither fenced nor removed."""
    nodes = ((copy, view.node(copy.node_id)) for volume in volumes for copy in volume.copies.kept)
    return [copy for copy, node in nodes if node is not None and not is_fenced(node)]


def _find_backup(view: StoreView, name: str, now: Instant | None) -> Backup | None:
    name = translate_to_first_slot(view, name)
    backups = [
        backup
        for repository in view.backups.list_volume_repositories(name)
        for backup in view.backups.list_backups(repository.id)
        if not (backup.is_damaged or backup.is_foreign or has_other_lineage(view, backup, name))
    ]
    return max(backups, key=lambda it: (not is_misdated(it.at, now), it.at, it.id), default=None)


def _describe_newer_data(
    view: StoreView, group: Sequence[Volume], holders: Sequence[Node], backup: Backup, node_id: NodeId
) -> Iterator[str]:
    """Yield a description of each piece of data that is newer than the backup, and that a restore would ignore or
    conflict with.
    """
    for node in holders:
        name = format_node_name(view, node.id)
        yield f"{name}, which is down, has newer data; bring it back, or fence it too"
    repository = view.backups.get_repository(backup.repository)
    for volume in group:
        others = _list_other_holders(view, [volume], node_id)
        if others and repository is not None and volume.name in repository.volumes:
            yield f"the backup also holds volume {volume.name}, which has newer data on {_format_nodes(view, others)}"
        for copy in _list_kept_copies(view, [volume]):
            if copy.at > backup.at + SAME_TIME_S and not others:
                yield _describe_unused_copy(view, volume, copy)


def _describe_unused_copy(view: StoreView, volume: Volume, copy: VolumeReplica) -> str:
    """Return why no failover uses a copy, and how the operator can use it."""
    node, name = view.node(copy.node_id), format_node_name(view, copy.node_id)
    if node is None or node.status.state is NodeState.DOWN:
        return f"the newest copy of {volume.name} is on {name}, which is down; bring it back, or fence it too"
    directory = find_snapshot(volume, copy.node_id, copy.moment)
    command = f"swarm volume move {volume.name} {name}"
    if directory is not None:
        command = f"swarm volume promote {volume.name} {format_directory_id(view, directory)}"
    return (
        f"the copy of {volume.name} on {name} lacks the volumes that are used together with it; to use it alone, "
        f"run `{command}`"
    )
