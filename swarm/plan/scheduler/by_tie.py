"""Decides whether a slot's next task must run on the node that has its bind mounts or anonymous volumes. Pure.

Each such reason to stay on a node is a `NodeTie` (`plan/volumes/ties.py`), a required or preferred node affinity.
The scheduler uses the answer to place the task, and an update uses it to decide when the slot's old task may stop.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from enum import Enum, auto

from attrs import evolve

from swarm.model.ids import Instant, ServiceId, Slot
from swarm.model.objects import Node, Service, Task
from swarm.model.placement_reasons import ReasonCode
from swarm.model.specs import Replicated, ServiceSpec
from swarm.model.states import Availability, NodeState, TaskOrigin, TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.scheduler.capacity import NodeCapacity
from swarm.plan.scheduler.filters import Filter, find_capacity_failure, find_static_failure
from swarm.plan.scheduler.requirements import PlacementDemand, build_placement_demand
from swarm.plan.scheduler.sidecars import has_node_affinity
from swarm.plan.volumes.exclusive import DatabaseRole, find_database_role, list_slot_paths
from swarm.plan.volumes.file_holds import FILE_HOLD_S, compute_hold_end
from swarm.plan.volumes.placement import VolumeAffinity, compute_volume_affinity, has_task_ever_run
from swarm.plan.volumes.ties import (
    NodeTie,
    TieStrength,
    describe_departed_tie,
    describe_tied_data,
    format_release_advice,
    list_task_ties,
)

_IMPAIRMENTS = frozenset({Filter.RUNTIME, Filter.PLUGINS, Filter.NETWORKS, Filter.MESH, Filter.DEVICES, Filter.GPUS})
"""The filters that a connected node can begin to fail without the user's decision."""


class NodeFit(Enum):
    """Whether a slot's next task fits on a node."""

    BESIDE = auto()
    """It fits now."""
    INSTEAD = auto()
    """It fits once the slot's other tasks have stopped."""
    NO_ROOM = auto()
    RECONNECTING = auto()
    """The node is not connected, but has not been declared down, as during a reboot or after an election."""
    UNSUITABLE = auto()


def compute_tie_affinity(
    view: StoreView,
    spec: ServiceSpec,
    task: Task,
    ties: Iterable[NodeTie],
    volumes: VolumeAffinity | None,
    now: Instant,
) -> tuple[VolumeAffinity, NodeFit] | None:
    """Restrict a pending task to the node with its data. Return that affinity and whether the task fits on the node.

    Return None if no tie applies. `volumes` is the affinity of its named volumes, which overrides all but required ties.
    """
    others = [other for other in view.slots_of_service(task.service_id).get(task.slot, ()) if other.id != task.id]
    for tie in ties:
        if text := describe_departed_tie(view, tie, spec.name):
            remedy = "the task waits until you choose"
            return VolumeAffinity(frozenset(), text, remedy=remedy, is_tie=True), NodeFit.UNSUITABLE
        node = view.node(tie.node_id)
        if node is None:
            continue
        if volumes is not None and tie.strength is not TieStrength.REQUIRED and len(volumes.nodes) <= 1:
            continue  # there is nothing to choose
        fit = _check_fit(view, spec, task.service_id, node, others)
        is_allowed = volumes is None or node.id in volumes.nodes
        affinity = VolumeAffinity(
            frozenset({node.id}),
            f"{describe_tied_data(tie)} is on {format_node_name(view, node.id)}",
            "would start the task without its data",
            remedy="" if fit is NodeFit.BESIDE and is_allowed else format_release_advice(view, tie, spec.name),
            is_tie=True,
        )
        is_impaired = fit is NodeFit.UNSUITABLE and _is_impaired(view, spec, node, others)
        held_until = compute_hold_end(view, spec, task, tie, node, is_impaired=is_impaired)
        if is_allowed and held_until and now < held_until:
            remedy = f"the task waits {FILE_HOLD_S / 60:g} minutes for it, and then starts elsewhere; {affinity.remedy}"
            return evolve(affinity, remedy=remedy, expires_at=held_until), fit
        if tie.strength is TieStrength.REQUIRED or (is_allowed and _should_stay(task, tie, fit, others)):
            return affinity, fit
    return None


def _is_impaired(view: StoreView, spec: ServiceSpec, node: Node, others: Sequence[Task]) -> bool:
    """Return whether the node no longer offers something that the slot's last task there needed, such as its engine.

    Requirements that an update has added since are ignored.
    """
    last = next((it for it in reversed(others) if it.node_id == node.id and has_task_ever_run(it)), None)
    used = (last and view.spec_of(last)) or spec
    return find_static_failure(_build_demand(view, used).need, node) in _IMPAIRMENTS


def _should_stay(task: Task, tie: NodeTie, fit: NodeFit, others: Collection[Task]) -> bool:
    """Return whether a task should use the node with its data, although it is allowed to run elsewhere."""
    on_node = [other for other in others if other.node_id == tie.node_id]
    if any(other.is_live and other.has_reason(ReasonCode.SURPLUS) for other in on_node):
        return False  # the user has named the service in a rebalance
    is_firm = tie.strength is TieStrength.WHILE_AVAILABLE
    if not is_firm and any(
        it.status.state is TaskState.REJECTED and it.revision == task.revision for it in on_node[-1:]
    ):
        return False  # the node may lack the image or a bind source
    if fit is NodeFit.RECONNECTING:
        return task.origin not in (TaskOrigin.LOSS, TaskOrigin.DRAIN)
    if fit is NodeFit.INSTEAD and is_firm and task.origin is TaskOrigin.LOSS:
        return True  # the node has returned, and has yet to report whether the old task still runs
    if fit is NodeFit.INSTEAD:  # only an update stops a live task to make room
        makes_room = task.origin is TaskOrigin.UPDATE and tie.is_own
        return makes_room or not any(other.is_live and other.is_on_node for other in on_node)
    return fit is NodeFit.BESIDE or (fit is NodeFit.NO_ROOM and is_firm)


def _check_fit(
    view: StoreView, spec: ServiceSpec, service_id: ServiceId, node: Node, stopping: Iterable[Task]
) -> NodeFit:
    demand, usage = _build_demand(view, spec), view.get_node_usage(node.id)
    if node.status.state in (NodeState.UNKNOWN, NodeState.DISCONNECTED):
        is_wanted = node.spec.availability is Availability.ACTIVE and demand.need.matcher.matches(node)
        return NodeFit.RECONNECTING if is_wanted else NodeFit.UNSUITABLE
    # A node gets its addresses moments after the first network is created.
    failed = find_static_failure(demand.need, node)
    if failed is Filter.PATHS:  # a disk may be unmounted, which is no reason to take an equal path on another node
        return NodeFit.NO_ROOM
    if failed not in (None, Filter.ADDRESSES):
        return NodeFit.UNSUITABLE
    capacity, replicas = NodeCapacity(0, node, usage), usage.active_by_service.get(service_id, 0)
    if find_capacity_failure(demand, capacity, replicas) is None:
        return NodeFit.BESIDE
    for task in stopping:
        if task.node_id == node.id and task.is_on_node and (old_spec := view.spec_of(task)) is not None:
            held = _build_demand(view, old_spec)
            capacity.release(held.need, held.ports, task.generic)
            replicas -= task.is_live and task.service_id == service_id
    return NodeFit.INSTEAD if find_capacity_failure(demand, capacity, replicas) is None else NodeFit.NO_ROOM


def _build_demand(view: StoreView, spec: ServiceSpec) -> PlacementDemand:
    return build_placement_demand(spec, view.networks, view.images, view.files, view.gpus)


def find_tie_strength(view: StoreView, task: Task) -> TieStrength | None:
    """Return how firmly the successor of a running task is tied to the task's node, or None if it is not.

    A database in a named volume requires the node too, until the volume has moved.
    """
    if _has_named_database(view, task):
        return TieStrength.REQUIRED
    return max((tie.strength for tie in list_task_ties(view, task)), default=None)


def _has_named_database(view: StoreView, task: Task) -> bool:
    service = view.service(task.service_id)
    if service is None or task.one_off is not None or not isinstance(service.spec.mode, Replicated):
        return False
    paths = list_slot_paths(view, service.spec, task.slot, task.node_id)
    roles = {find_database_role(view, service.spec, data) for data in paths if data.is_exclusive and data.records}
    if roles <= {DatabaseRole.BYSTANDER}:
        return False
    affinity = compute_volume_affinity(view, service, service.spec, task.slot, {})
    return affinity is not None and affinity.nodes == {task.node_id} and not affinity.allows_drained


def must_outlast_placement(view: StoreView, spec: ServiceSpec, running: Iterable[Task], *, starts_first: bool) -> bool:
    """Return whether a slot's running task keeps running when an update to `spec` creates its successor.

    The update order (`starts_first`) decides, unless the successor is tied to the task's node. If it fits there only in
    place of the task, the task stops first. If it has to wait for that node, stopping the task would gain nothing.
    """
    for task in running:
        strength, node = find_tie_strength(view, task), view.node(task.node_id)
        if strength is None or node is None:
            continue
        stopping = list(view.slots_of_service(task.service_id).get(task.slot, ()))
        fit = _check_fit(view, spec, task.service_id, node, stopping)
        if fit is NodeFit.NO_ROOM:  # two updates may each need what the other's old task has, such as a port
            fit = _check_fit(view, spec, task.service_id, node, stopping + _list_other_held_tasks(view, task))
        if fit is NodeFit.INSTEAD:
            return False
        waits_for_room = fit is NodeFit.NO_ROOM and not has_node_affinity(view, spec)
        waits_from = TieStrength.WHILE_AVAILABLE if waits_for_room else TieStrength.REQUIRED
        if fit is not NodeFit.BESIDE and strength >= waits_from:
            return True
    return starts_first


def fits_only_instead_of(view: StoreView, spec: ServiceSpec, task: Task) -> bool:
    """Return whether a task of `spec` fits on the node of `task` once that has stopped, but not before."""
    node = view.node(task.node_id)
    return node is not None and _check_fit(view, spec, task.service_id, node, (task,)) is NodeFit.INSTEAD


def fits_on_node(view: StoreView, service: Service, slot: Slot, node: Node) -> bool:
    """Return whether the slot's next task fits on the node once its other tasks have stopped."""
    stopping = view.slots_of_service(service.id).get(slot, ())
    return _check_fit(view, service.spec, service.id, node, stopping) in (NodeFit.BESIDE, NodeFit.INSTEAD)


def _list_other_held_tasks(view: StoreView, task: Task) -> list[Task]:
    """Return the other services' tasks on this task's node whose pending replacements fit once both old tasks stop."""
    held = []
    for other in view.tasks_of_node(task.node_id):
        service, node = view.service(other.service_id), view.node(other.node_id)
        if service is None or node is None or service.id == task.service_id or not other.is_up:
            continue
        slot = view.slots_of_service(service.id).get(other.slot, ())
        is_waiting = any(it.origin is TaskOrigin.UPDATE and it.is_live and not it.node_id for it in slot)
        if is_waiting and _check_fit(view, service.spec, service.id, node, (task, other)) is NodeFit.INSTEAD:
            held.append(other)
    return held
