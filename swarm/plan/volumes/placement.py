"""Decides on which nodes a task with local volumes may run. Pure.

A local volume is on the disk of one node, so a task that started elsewhere would find it empty. Tasks are therefore
placed on the volume's primary nodes. Another node gets a separate, empty volume only while `spreading.py` allows more
instances than the volume has primary nodes, and at least one of those nodes is ready.

Until the first task has started, the assigned tasks determine where the volume will be. Two new services that share a
volume therefore end up on the same node, whichever is placed first.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import TypeAlias

from attrs import evolve

from swarm.classes import frozen
from swarm.model.changes import Advance
from swarm.model.ids import Instant, NodeId, ServiceId, Slot
from swarm.model.objects import NEVER, Service, Task, Volume, VolumeMove, VolumePrimary
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.specs import Replicated, ServiceSpec
from swarm.model.states import NodeState, TaskState, VolumeMovePhase
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import expand_volume_names, find_owned_volumes
from swarm.plan.formatting import format_list
from swarm.plan.volumes.consumers import (
    count_desired_primaries,
    find_active_consumers,
    find_desired_consumers,
    find_unfinished_consumers,
    is_per_slot_source,
    is_task_active,
)
from swarm.plan.volumes.directories import find_data_node, find_directory, is_unmanaged_volume
from swarm.plan.volumes.member_sets import find_member_set
from swarm.plan.volumes.readiness import VolumeProblem, find_volume_problem
from swarm.plan.volumes.spreading import count_volume_instances

DataNodes: TypeAlias = "dict[NodeId, str]"
"""The nodes that have a volume's data, mapped to their names at the time they were recorded."""


@frozen
class VolumeAffinity:
    """The set of nodes to which a task's volumes restrict it."""

    nodes: frozenset[NodeId]
    text: str
    """A description of where the volumes are, such as `volume pgdata is on w1`."""
    elsewhere: str = "would start the task with an empty volume"
    """The reason why the task cannot run on other nodes. By default, it is that the task would start there with an
    empty volume.
    """
    names: tuple[str, ...] = ()
    """The names of the volumes that can be moved."""
    remedy: str = ""
    """The action that the operator should take, or an empty string if the operator only has to wait."""
    allows_drained: bool = False
    """Whether the task may start on one of `nodes` although it is drained. See `is_stopped_by_aborted_move`."""
    is_tie: bool = False
    """Whether untracked state causes the restriction. See `ties.py`."""
    locations: tuple[tuple[str, NodeId], ...] = ()
    """Each volume of `names`, paired with each node of the cluster that has its data."""
    expires_at: Instant | None = None
    """The time at which the restriction ends even if the store does not change. See `file_holds.py`."""


@frozen
class LocalVolume:
    """A local volume as it is mounted by the tasks of one slot."""

    name: str
    source: str
    """The mount's source, with any template placeholders unexpanded. A volume whose source has placeholders belongs to
    a single service.
    """
    service_id: ServiceId
    slot: Slot
    is_external: bool = False

    @property
    def is_slot_scoped(self) -> bool:
        """Whether each slot has its own instance of the volume."""
        return is_per_slot_source(self.source)


def list_slot_volumes(spec: ServiceSpec, service_id: ServiceId, slot: Slot) -> list[LocalVolume]:
    """Return the local volumes of a slot's tasks, sorted by name."""
    names, owned = sorted(expand_volume_names(spec, service_id, slot).items()), find_owned_volumes(spec)
    return [LocalVolume(name, source, service_id, slot, source not in owned) for name, source in names]


def compute_volume_affinity(
    view: StoreView, service: Service, spec: ServiceSpec, slot: Slot, claimed_nodes: Mapping[str, Collection[NodeId]]
) -> VolumeAffinity | None:
    """Return the nodes on which a new task of this slot may run, or None if its volumes allow any node.

    `claimed_nodes` maps volume names to the nodes that other tasks with that volume have just been assigned to.
    """
    volumes = list_slot_volumes(spec, service.id, slot)
    affinities = [
        affinity
        for volume in volumes
        if (affinity := _compute_single_volume_affinity(view, service, volume, claimed_nodes.get(volume.name, ())))
    ]
    if not affinities:
        return None
    return VolumeAffinity(
        frozenset.intersection(*(affinity.nodes for affinity in affinities)),
        "; ".join(affinity.text for affinity in affinities),
        names=tuple([name for affinity in affinities for name in affinity.names]),
        remedy=next((affinity.remedy for affinity in affinities if affinity.remedy), ""),
        allows_drained=is_stopped_by_aborted_move(view, spec, service.id, slot),
        locations=tuple([(name, id) for it in affinities for name in it.names for id in sorted(it.nodes)]),
    )


def _compute_single_volume_affinity(
    view: StoreView, service: Service, volume: LocalVolume, claimed_nodes: Collection[NodeId]
) -> VolumeAffinity | None:
    stored = view.volumes.get_by_name(volume.name)
    if stored is not None:
        if stored.is_emptied:
            return _exclude_nodes_of_other_members(view, service, volume)
        if volume.is_external and is_unmanaged_volume(stored):
            return None
        if transition := describe_move_or_failover(view, stored):
            return VolumeAffinity(frozenset(), transition)
        if problem := find_blocking_problem(view, stored):
            return VolumeAffinity(frozenset(), problem.text, remedy=problem.remedy)
    data_nodes = find_volume_nodes(view, volume, claimed_nodes)
    in_cluster = {id: name for id, name in data_nodes.items() if view.node(id) is not None}
    is_common = not (volume.is_slot_scoped or volume.is_external)
    desired = count_volume_instances(view, service.spec, volume.name) if is_common else 1
    # The task is unrestricted if the volume exists nowhere yet, or if the service needs it on more nodes than have it.
    if not data_nodes or (
        in_cluster and len(in_cluster) < desired and (stored is None or not _is_data_unreachable(view, stored))
    ):
        return _exclude_nodes_with_stale_data(view, stored)
    moves = "" if stored is None or stored.move is None else _describe_move(view, stored.move)
    text = f"volume {volume.name}{moves} is on {format_list(sorted((in_cluster or data_nodes).values()))}"
    return VolumeAffinity(
        frozenset(in_cluster), text if in_cluster else f"{text}, which left the cluster", names=(volume.name,)
    )


def is_stopped_by_aborted_move(view: StoreView, spec: ServiceSpec, service_id: ServiceId, slot: Slot) -> bool:
    """Return True if a volume move stopped the task in this slot and was then aborted.

    The slot's task must restart on the node that has its data, even if that node is drained. The drain retries the move
    later.
    """
    if not isinstance(spec.mode, Replicated):
        return False
    for name in expand_volume_names(spec, service_id, slot):
        volume = view.volumes.get_by_name(name)
        if (
            volume is not None
            and volume.move_failure is not None
            and volume.move_failure.count
            and len(volume.homes) == 1
        ):
            node = view.node(volume.homes[0].node_id)
            return node is not None and not node.spec.stops_stuck
    return False


def find_blocking_problem(view: StoreView, volume: Volume) -> VolumeProblem | None:
    """Return the volume's problem if it affects every primary node on which a task could start, otherwise None."""
    problems = [find_volume_problem(view, volume, only_on=primary) for primary in find_usable_primaries(view, volume)]
    return problems[0] if problems and all(problems) else None


def describe_move_or_failover(view: StoreView, volume: Volume) -> str:
    """Describe the operation that currently keeps the volume's tasks from starting: either the final copy pass of a
    volume move, or a failover. Return an empty string if neither is in progress.
    """
    move, recovery = volume.move, volume.copies.recovery
    if move is not None and move.step in (VolumeMovePhase.STOPPING, VolumeMovePhase.LAST):
        error = f" ({move.error})" if move.error else ""
        return (
            f"volume {volume.name} is moving from {format_node_name(view, move.source)} to "
            f"{format_node_name(view, move.target)}{error}"
        )
    if recovery is not None:
        return f"volume {volume.name} is lost, and is failing over to its copy on {format_node_name(view, recovery.node_id)}"
    return ""


def find_usable_primaries(view: StoreView, volume: Volume) -> tuple[VolumePrimary, ...]:
    """Return the volume's primaries on which tasks may start. If a service was scaled down to one replica, the extra
    primaries are excluded, so that the service goes back to its original data.
    """
    originals = tuple([primary for primary in volume.homes if not primary.is_extra])
    if len(originals) == len(volume.homes) or count_desired_primaries(view, volume.name) > 1:
        return volume.homes
    return originals if any(not primary.is_given_up for primary in originals) else volume.homes


def may_add_primary(view: StoreView, volume: Volume) -> bool:
    """Return whether a task may create a separate, empty volume of this name on another node."""
    count = sum(find_data_node(view, primary) is not None for primary in volume.homes)
    return 0 < count < count_desired_primaries(view, volume.name) and not _is_data_unreachable(view, volume)


def _is_data_unreachable(view: StoreView, volume: Volume) -> bool:
    """Return True if no node that has the volume's data is ready. A task on any other node would then start with an
    empty volume.
    """
    nodes = [find_data_node(view, primary) for primary in volume.homes]
    return bool(nodes) and all(node is None or node.status.state is not NodeState.READY for node in nodes)


def find_volume_nodes(view: StoreView, volume: LocalVolume, claimed_nodes: Collection[NodeId] = ()) -> DataNodes:
    """Return the nodes that have the volume's data, and those where a task is about to create it."""
    stored = view.volumes.get_by_name(volume.name)
    nodes: DataNodes = {}
    for primary in () if stored is None else find_usable_primaries(view, stored):
        node = find_data_node(view, primary)
        nodes[primary.node_id if node is None else node.id] = primary.hostname or primary.node_id
    if stored is not None and _has_generation(stored) and (volume.is_external or not may_add_primary(view, stored)):
        # If no primary may be added, a task elsewhere is about to be stopped. If one may, an external mount must not
        # wait there for an owner that may never start.
        return nodes
    tasks = _find_owner_tasks(view, volume)
    consumers = [task for task in tasks if is_task_active(view, task)]
    if stored is None and not consumers:
        consumers = _find_last_writers(tasks)
    for id in [*(task.node_id for task in consumers), *(() if volume.is_external else claimed_nodes)]:
        nodes.setdefault(id, format_node_name(view, id))
    return nodes


def _has_generation(volume: Volume) -> bool:
    return any(primary.generation is not None for primary in volume.homes)


def _exclude_nodes_with_stale_data(view: StoreView, volume: Volume | None) -> VolumeAffinity | None:
    """Return an affinity that excludes nodes with stale data, or None if there are no such nodes. A node has stale data
    if it came back with a former primary directory that it has not yet quarantined.
    """
    if volume is None:
        return None
    nodes = [find_data_node(view, lost) for lost in volume.copies.lost if not lost.is_set_aside]
    excluded = {node.id for node in nodes if node is not None}
    if not excluded:
        return None
    where = format_list(sorted(format_node_name(view, id) for id in excluded))
    return VolumeAffinity(
        frozenset([node.id for node in view.nodes()]) - excluded, f"volume {volume.name} has stale data on {where}"
    )


def _exclude_nodes_of_other_members(view: StoreView, service: Service, volume: LocalVolume) -> VolumeAffinity | None:
    """Return an affinity that keeps an empty member from taking the place of one whose task is restarting, or None."""
    members, limit = find_member_set(view, volume.name), service.spec.task.placement.max_replicas
    if members is None or not limit:
        return None
    others = [view.volumes.get_by_name(members.translate(volume.name, slot)) for slot in members.list_slots(view)]
    taken = [id for other in filter(None, others) for id in other.nodes]
    free = frozenset([node.id for node in view.nodes() if taken.count(node.id) < limit])
    return VolumeAffinity(
        free,
        f"volume {volume.name} starts empty on a node that has room beside the other members",
        "has another member's volume",
    )


def _describe_move(view: StoreView, move: VolumeMove) -> str:
    error = f" ({move.error})" if move.error else ""
    return f", which is moving to {format_node_name(view, move.target)}{error},"


def _find_owner_tasks(view: StoreView, volume: LocalVolume) -> list[Task]:
    """Return all assigned tasks that may create the volume, including finished ones, sorted by service and slot, then
    by age.
    """
    if volume.is_slot_scoped:
        one_offs = [task for task in view.one_off_tasks_of(volume.service_id) if task.slot == volume.slot]
        tasks: Iterable[Task] = (*view.slots_of_service(volume.service_id).get(volume.slot, ()), *one_offs)
    else:
        ids = [volume.service_id] if "{{" in volume.source else view.volumes.list_consumer_services(volume.source)
        tasks = (task for id in ids for task in (*view.tasks_of_service(id), *view.one_off_tasks_of(id)))
    consumers = view.volumes.get_consumers(volume.source)
    revisions = {
        (revision.service_id, revision.number)
        for revision in consumers
        if volume.source in find_owned_volumes(revision.spec)
    }
    assigned = [task for task in tasks if task.node_id and not task.is_verification]
    return [task for task in assigned if (task.service_id, task.revision) in revisions]


def _find_last_writers(tasks: Iterable[Task]) -> list[Task]:
    """Return, for each slot, the newest task that has ever run. `tasks` must be sorted by slot and age."""
    return list({(task.service_id, task.slot): task for task in tasks if has_task_ever_run(task)}.values())


def record_writers(view: StoreView, volume: LocalVolume, stored_volume: Volume | None, now: Instant) -> Volume | None:
    """Return the volume with the nodes of its running tasks recorded as primaries, or None if no task has written to
    the volume yet.

    Most primaries are recorded when a task is admitted to its node. This function adds the primaries of tasks that
    started without admission, and drops unused primaries after a service was scaled down.
    """
    tasks = _find_owner_tasks(view, volume)
    writers = [task for task in tasks if is_task_active(view, task) and has_task_ever_run(task)]
    if stored_volume is None and not writers:
        writers = _find_last_writers(tasks)
    used = list(dict.fromkeys(task.node_id for task in writers))
    if not used:
        return stored_volume
    updated = (
        evolve(stored_volume, is_unlisted=False) if stored_volume is not None else Volume(volume.name, created_at=now)
    )
    for id in used:
        directory = find_directory(updated, id)
        is_marked = directory is not None and directory.marker.generation is not None
        if (
            id not in updated.nodes
            and not is_marked
            and (not _has_generation(updated) or may_add_primary(view, updated))
        ):
            primary = VolumePrimary(id, format_node_name(view, id), is_extra=may_add_primary(view, updated))
            updated = evolve(updated, homes=(*updated.homes, primary), removed_id="")
    return _drop_unused_primaries(view, updated, used) if updated.homes else stored_volume


def _drop_unused_primaries(view: StoreView, volume: Volume, used_node_ids: Collection[NodeId]) -> Volume:
    """Remove the volume's unused primaries once all of the service's replicas are running on the remaining primaries.
    The primary with the original data is kept if only extra primaries are in use.
    """
    in_use = [primary for primary in find_usable_primaries(view, volume) if primary.node_id in used_node_ids]
    if len(in_use) < count_desired_primaries(view, volume.name) or volume.move is not None:
        return volume
    has_original = any(not primary.is_extra for primary in in_use)
    # A task that is still starting has already been admitted to its primary, which must therefore stay.
    busy = {task.node_id for task in find_active_consumers(view, volume.name)}
    primaries = [
        primary
        for primary in volume.homes
        if primary in in_use
        or (primary.node_id in busy and primary in find_usable_primaries(view, volume))
        or not (primary.is_extra or has_original or primary.is_given_up)
    ]
    if all(primary.is_extra for primary in primaries):
        primaries[0] = evolve(primaries[0], is_extra=False)
    return evolve(volume, homes=tuple(primaries))


def drop_extra_primaries(view: StoreView, volume: Volume) -> Volume:
    """Remove the idle extra primaries of a service that was scaled down to one replica, so that its data can be moved
    and replicated.
    """
    usable = find_usable_primaries(view, volume)
    if usable == volume.homes or not find_desired_consumers(view, volume.name):
        return volume
    busy = {task.node_id for task in find_active_consumers(view, volume.name)}
    return evolve(
        volume, homes=tuple([primary for primary in volume.homes if primary in usable or primary.node_id in busy])
    )


def stop_misplaced_tasks(view: StoreView, volume: Volume) -> list[Advance]:
    """Return the changes that stop tasks on nodes that lack the volume's current data. The replacement tasks are placed
    where the data is.
    """
    if not _has_generation(volume):
        return []
    usable = find_usable_primaries(view, volume)
    nodes = {node.id for primary in usable if (node := find_data_node(view, primary)) is not None}
    where = format_list([primary.hostname for primary in usable if primary.hostname]) or "another node"
    reason = TaskReason(ReasonCode.CONSTRAINT, f"the data of volume {volume.name} is on {where}")
    misplaced = [
        task for task in find_unfinished_consumers(view, volume.name) if task.is_live and task.node_id not in nodes
    ]
    if may_add_primary(view, volume):  # only an owner can create the volume on another node
        misplaced = [
            task for task in misplaced if not has_task_ever_run(task) and not _is_volume_owner(view, task, volume.name)
        ]
    return [Advance(task.id, TaskState.SHUTDOWN, reason=reason) for task in misplaced]


def _is_volume_owner(view: StoreView, task: Task, name: str) -> bool:
    spec = view.spec_of(task)
    return spec is not None and expand_volume_names(spec, task.service_id, task.slot).get(name) in find_owned_volumes(
        spec
    )


def is_on_sole_primary(view: StoreView, task: Task) -> bool:
    """Return whether one of the task's volumes exists only on its node."""
    spec = view.spec_of(task)
    for name in () if spec is None else expand_volume_names(spec, task.service_id, task.slot):
        volume = view.volumes.get_by_name(name)
        if volume is not None and volume.nodes == [task.node_id]:
            return True
    return False


def has_task_ever_run(task: Task) -> bool:
    """Return whether the task's process has ever run. A task that never started has written no data."""
    status = task.status
    if status.state is TaskState.RUNNING:
        return True
    return status.state.is_terminal and (status.running_at != NEVER or status.exit_code is not None)
