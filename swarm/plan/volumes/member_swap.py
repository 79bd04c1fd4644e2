"""Replaces the data of all members of a service in one transaction, as a restore and its undo do. Pure.

A member that kept its old data would hand it to the others again. So every volume of the set that gets no data starts
empty, in one of two ways:

- A volume that has a node gets a new generation there. No task starts on that node, now or when it returns, before the
  node has set the old data aside.
- A volume whose node is gone, or is needed for a member with data, loses its primary. The scheduler then chooses a node.

Each volume records the tasks that were stopped, and no new task starts while one of them may still run.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from attrs import evolve

from swarm.model.backups.recovery import RecoveryState, VolumeRecovery
from swarm.model.changes import Advance, Change, Transaction
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.ids import IdGenerator, Instant, NodeId, TaskId
from swarm.model.objects import Volume
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.states import NodeState, TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.local import EMPTIED_VOLUME_ID, DataReplacement
from swarm.model.volumes.markers import DirectoryRole, PromotionSource, VolumeDirectory, VolumePromotion
from swarm.model.volumes.replicas import ReplicationState
from swarm.plan.nodes.fencing import is_fenced
from swarm.plan.volumes.colocation import find_consumer_services
from swarm.plan.volumes.consumers import find_unfinished_consumers
from swarm.plan.volumes.directories import build_volume_transaction
from swarm.plan.volumes.lineage import record_lineage
from swarm.plan.volumes.member_sets import FIRST_SLOT, MemberSet, find_member_set
from swarm.plan.volumes.promotion import promote_new_data
from swarm.plan.volumes.replacements import find_replaced_directory, record_replacement
from swarm.plan.volumes.slot_backups import inherit_backup_policy


def find_member_obstacle(view: StoreView, members: MemberSet) -> str:
    """Return why a swap of all members could leave one with its old data, or an empty string."""
    name, slots = members.service.spec.name, members.list_slots(view)
    if slots and FIRST_SLOT not in slots:
        return f"service {name} has no slot 1, which receives the data; add a replica first"
    for task in view.tasks_of_service(members.service.id):
        node = view.node(task.node_id) if task.is_on_node else None
        if node is not None and node.status.state is NodeState.DOWN and not is_fenced(node):
            host = format_node_name(view, node.id)
            return (
                f"node {host} is down, but its member of service {name} may still run, and would pass on its old data; "
                f"start the node, or switch it off and run `swarm node fence {host}`"
            )
    for volume in members.list_volumes(view):
        if volume.move is not None:
            return f"volume {volume.name} is moving; try again when the move has finished"
        for directory in volume.directories:
            node = view.node(directory.node_id)
            is_old = node is not None and node.id in volume.nodes and node.description.version < Feature.BACKUPS
            if is_old or directory.marker.role is DirectoryRole.OPAQUE:
                return (
                    f"node {format_node_name(view, directory.node_id)} cannot set volume {volume.name} aside: it must run "
                    "this version of swarm as root, and the volume must have no driver or options"
                )
    return ""


def list_member_tasks(view: StoreView, names: Collection[str]) -> tuple[TaskId, ...]:
    """Return the sorted IDs of the tasks that may still use the old data of these volumes, which form a member set."""
    members = find_member_set(view, *names)
    tasks = [task for name in names for task in find_unfinished_consumers(view, name)]
    tasks += (
        [] if members is None else view.tasks_of_service(members.service.id)
    )  # an older spec may name other volumes
    return tuple(sorted({task.id for task in tasks if task.is_on_node}))


def empty_members(
    view: StoreView,
    names: Sequence[str],
    filled: Sequence[Volume],
    replacement: DataReplacement,
    now: Instant,
    ids: IdGenerator,
) -> Transaction:
    """Return the changes that start the named volumes empty, and stop `replacement.stopped_tasks`.

    `filled` has the new records of the set's other volumes, which the same transaction must store.
    """
    members = find_member_set(view, *(it.name for it in filled))
    assert members is not None, "the volumes must belong to members"
    nodes = {members.find_slot(it.name): it.homes[0].node_id for it in filled}
    # Members that share a node stay together. Only a member that arrives may leave no room for another.
    arrivals = {it.homes[0].node_id for it in filled if it.homes[0].node_id not in _get_nodes(view, it.name)}
    changes: list[Change] = []
    for name in names:
        stored = view.volumes.get_by_name(name)
        volume = stored or Volume(name, created_at=now)
        staying = [id for id in volume.nodes if view.node(id) is not None and id not in arrivals]
        after = _empty_volume(view, volume, nodes.get(members.find_slot(name)) or next(iter(staying), None), ids)
        after = record_replacement(view, volume, inherit_backup_policy(view, after, now), replacement)
        changes += build_volume_transaction(stored, after)
    reason = TaskReason(ReasonCode.CONSTRAINT, "the data of all members was replaced")
    tasks = filter(None, map(view.task, replacement.stopped_tasks))
    stops = [Advance(task.id, TaskState.SHUTDOWN, reason=reason) for task in tasks if task.is_live]
    return (*changes, *stops)


def _get_nodes(view: StoreView, name: str) -> list[NodeId]:
    volume = view.volumes.get_by_name(name)
    return [] if volume is None else volume.nodes


def _empty_volume(view: StoreView, volume: Volume, node_id: NodeId | None, ids: IdGenerator) -> Volume:
    if (recovery := volume.recovery) is not None and recovery.is_pending:
        volume = evolve(volume, recovery=VolumeRecovery(recovery.target, state=RecoveryState.REPLACED))
    if node_id is not None:
        after = promote_new_data(view, volume, node_id, VolumePromotion(PromotionSource.EMPTY), ids)
        generation = after.homes[0].generation
        assert generation is not None, "a promotion starts a generation"
        return record_lineage(view, volume, after, generation.token)
    return evolve(
        volume,
        homes=(),
        move_failure=None,
        copies=ReplicationState(rule=volume.copies.rule),
        verification=None,
        deletions=(),
        is_unlisted=False,
        removed_id=EMPTIED_VOLUME_ID,
    )


def choose_member_directories(
    view: StoreView, volume: Volume, chosen: VolumeDirectory | None
) -> list[tuple[Volume, VolumeDirectory]]:
    """Return the members' volumes with the directories that were replaced together with `chosen`, or an empty list if
    that was not a replacement of all members. Raises PRECONDITION if they cannot all return to that moment.
    """
    members = find_member_set(view, volume.name)
    if chosen is None or chosen.marker.snapshot:
        return []
    own = next((it for it in volume.replacements if it.token and it.token == chosen.token), None)
    if own is not None and own.stopped_tasks and not find_consumer_services(view, volume.name):
        text = f"volume {volume.name} was replaced together with those of other members, and only this one would return"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "deploy the service first, so that all members return"})
    if members is None or own is None:
        return []
    tokens = {it: old.token for it in members.list_volumes(view) for old in it.replacements if old.id == own.id}
    if len({members.find_slot(it.name) for it in tokens}) < 2:
        return []
    found = {it: find_replaced_directory(it, token) for it, token in tokens.items() if token} | {volume: chosen}
    # A member with only some of its volumes would be inconsistent.
    incomplete = {members.find_slot(it.name) for it, directory in found.items() if directory is None}
    choices = [(it, old) for it, old in found.items() if old and members.find_slot(it.name) not in incomplete]
    slots = members.list_slots(view) or {members.find_slot(it.name) for it in tokens}
    count = len({members.find_slot(it.name) for it, _ in choices}.intersection(slots))
    if 2 * count <= len(slots) or (volume, chosen) not in choices:
        text = (
            f"only {count} of the {len(slots)} members of service {members.service.spec.name} still have all of that "
            "data, so the members that start empty could overwrite it"
        )
        hint = f"restore a backup, or remove x-members from the service in order to promote only {volume.name}"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
    if reason := find_member_obstacle(view, members):
        raise SwarmError(ErrorCode.PRECONDITION, reason)
    return choices
