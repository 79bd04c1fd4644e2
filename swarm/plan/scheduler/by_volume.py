"""Groups a service's tasks by the nodes that hold their volumes, and explains why those nodes cannot run them. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import TypeAlias

from attrs import evolve

from swarm.model.ids import Instant, NodeId, TaskId
from swarm.model.objects import Service, Task
from swarm.model.specs import ServiceSpec
from swarm.model.states import TaskOrigin, TaskState, UpdateState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.update_order import may_start_first
from swarm.model.volumes.csi import make_volume_owner
from swarm.model.volumes.mounts import find_csi_mounts
from swarm.plan.scheduler.by_tie import NodeFit, compute_tie_affinity
from swarm.plan.scheduler.filters import describe_filter_failure, find_first_failure, is_ready
from swarm.plan.scheduler.node_set import NodeSet
from swarm.plan.scheduler.one_off_exclusion import describe_replica_wait
from swarm.plan.scheduler.requirements import PlacementDemand
from swarm.plan.scheduler.sidecars import compute_network_owner_affinity, compute_sidecar_affinity, get_network_owner
from swarm.plan.volumes.copied_paths import describe_copy_wait
from swarm.plan.volumes.csi.node_affinity import compute_csi_affinity, make_claim_key
from swarm.plan.volumes.placement import (
    VolumeAffinity,
    compute_volume_affinity,
    is_stopped_by_aborted_move,
    list_slot_volumes,
)
from swarm.plan.volumes.reboots import find_awaited_node, format_reboot_advice
from swarm.plan.volumes.ties import TieFinder

VolumeClaims: TypeAlias = "dict[str, set[NodeId]]"
"""A map from each volume to the nodes that its consumers have been assigned to in the current plan."""
_ROLLBACK_STATES = (UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_PAUSED, UpdateState.ROLLBACK_COMPLETED)


def group_by_affinity(
    view: StoreView,
    service: Service,
    spec: ServiceSpec,
    tasks: Iterable[Task],
    claims: VolumeClaims,
    assignments: Mapping[TaskId, NodeId] | None = None,
    now: Instant | None = None,
) -> Iterator[tuple[list[Task], VolumeAffinity | None]]:
    """Split `tasks` into groups whose tasks may run on the same nodes, and yield each group with its node affinity.

    Each affinity is computed lazily, so that it takes into account the volume claims recorded while placing the
    previous group. `assignments` holds the scheduler's decisions that are not stored yet. Without `now`, the result is
    as of the scheduler's last decision about each task.
    """
    if text := describe_replica_wait(view, service) or describe_copy_wait(view, service, spec):
        yield list(tasks), VolumeAffinity(frozenset(), text)
        return
    parts: dict[tuple[tuple[str, ...], frozenset[NodeId], str], list[Task]] = {}
    finder, tasks = TieFinder(view, spec, service.id, assignments), list(tasks)
    ties = {task.id: finder.list_ties(task.slot) for task in tasks}
    # Tied tasks come first, so that the others neither take their room nor crowd their nodes.
    for task in sorted(tasks, key=lambda task: not ties[task.id]):
        names = tuple([volume.name for volume in list_slot_volumes(spec, service.id, task.slot)])
        in_use = _find_nodes_used_by_slot(view, service, task) if names or ties[task.id] else frozenset()
        is_alone = get_network_owner(spec) or find_csi_mounts(spec) or view.volumes.get_sidecar_revisions(spec.name)
        is_tied = ties[task.id] or (names and find_awaited_node(view, spec, task, ()))
        parts.setdefault((names, in_use, task.id if is_alone or is_tied else ""), []).append(task)
    # The first task decides where a new volume will be, so the others are placed after it.
    batches = [(key[1], batch) for key, part in parts.items() for batch in (part[:1], part[1:]) if batch]
    for in_use, part in batches:
        slot = part[0].slot
        affinity = intersect_affinities(
            compute_volume_affinity(view, service, spec, slot, claims), compute_sidecar_affinity(view, spec, slot)
        )
        affinity = intersect_affinities(
            intersect_affinities(affinity, compute_network_owner_affinity(view, spec, slot)),
            compute_csi_affinity(view, spec, part[0], claims),
        )
        awaited = find_awaited_node(view, spec, part[0], ties[part[0].id])
        at = part[0].status.applied_at if now is None else now
        if awaited is not None and (affinity is None or awaited.id in affinity.nodes):
            affinity = _build_reboot_affinity(view, awaited.id)
        elif tied := compute_tie_affinity(view, spec, part[0], ties[part[0].id], affinity, at):
            affinity = intersect_affinities(affinity, tied[0])
            if tied[1] not in (NodeFit.BESIDE, NodeFit.INSTEAD):
                yield part, affinity  # the task waits for the node, which is the reason to show
                continue
        if affinity is not None and in_use & affinity.nodes:
            affinity = evolve(
                affinity,
                nodes=affinity.nodes - in_use,
                text=f"{affinity.text}, where an earlier task is still using the volume",
                names=(),
            )
        yield part, affinity


def _build_reboot_affinity(view: StoreView, node_id: NodeId) -> VolumeAffinity:
    name = format_node_name(view, node_id)
    text = f"its data is on the rebooting node {name}"
    failure = "would start the task without its data"
    return VolumeAffinity(frozenset({node_id}), text, failure, remedy=format_reboot_advice(name), is_tie=True)


def intersect_affinities(first: VolumeAffinity | None, second: VolumeAffinity | None) -> VolumeAffinity | None:
    """Return an affinity that allows only the nodes that satisfy both arguments. None means no restriction."""
    if first is None or second is None:
        return first or second
    nodes, text = first.nodes & second.nodes, f"{first.text}; {second.text}"
    return evolve(second, nodes=nodes, text=text, names=(), allows_drained=first.allows_drained)


def _find_nodes_used_by_slot(view: StoreView, service: Service, task: Task) -> frozenset[NodeId]:
    """Return the usable nodes that the task must avoid because another task of the same slot is there.

    On such a node, both tasks would write to the same volume. This happens, for example, when a lost node returns with
    an old task still on it.

    There are two exceptions. A task with the desired state READY may use such a node, because it starts later. A task
    created by a start-first update is meant to overlap with the outdated task, and so is any task that replaces it.
    """
    may_overlap = any(may_start_first(service.spec, it) for it in (service.spec.update, service.spec.rollback))
    if task.desired is TaskState.READY or (task.origin is TaskOrigin.UPDATE and may_overlap):
        return frozenset()
    others: Iterable[Task] = view.slots_of_service(task.service_id).get(task.slot, ())
    if task.origin in (TaskOrigin.RESTART, TaskOrigin.LOSS) and _uses_start_first_order(service):
        others = [other for other in others if not other.is_live or _has_same_task_spec(view, other, task)]
    nodes = {other.node_id for other in others if other.is_on_node}
    is_held = is_stopped_by_aborted_move(view, service.spec, service.id, task.slot)
    return frozenset([id for id in nodes if (node := view.node(id)) is not None and (is_held or is_ready(node))])


def _has_same_task_spec(view: StoreView, task: Task, other_task: Task) -> bool:
    """Return whether both tasks have the same task spec. Their revisions may still differ, because scaling a service
    creates a new revision.
    """
    first, second = view.spec_of(task), view.spec_of(other_task)
    return first is None or second is None or first.task == second.task


def _uses_start_first_order(service: Service) -> bool:
    """Return whether the service's most recent update or rollback uses start-first order."""
    is_rollback = service.update_status is not None and service.update_status.state in _ROLLBACK_STATES
    return may_start_first(service.spec, service.spec.rollback if is_rollback else service.spec.update)


def record_volume_claims(
    view: StoreView, claims: VolumeClaims, service: Service, spec: ServiceSpec, task: Task, node_id: NodeId
) -> None:
    """Record in `claims` that a task with volumes has just been assigned to a node."""
    for volume in list_slot_volumes(spec, service.id, task.slot):
        claims.setdefault(volume.name, set()).add(node_id)
    owner = make_volume_owner(spec, task.slot, node_id)
    for source in find_csi_mounts(spec):
        if (csi_volume := view.volumes.of_drivers.resolve_source(source, owner)) is not None:
            claims.setdefault(make_claim_key(csi_volume.id), set()).add(node_id)


def describe_affinity_failure(
    view: StoreView, affinity: VolumeAffinity, demand: PlacementDemand, node_set: NodeSet, service: Service
) -> str:
    """Describe where the volumes are and why the tasks cannot run there, as in `volume pgdata is on w1, which is drained`."""
    anywhere = evolve(demand, need=evolve(demand.need, stay=None))
    reasons: list[str] = []
    for id in sorted(affinity.nodes):
        capacity = node_set.get(id)
        if capacity is None:
            continue
        replicas = view.get_node_usage(id).active_by_service.get(service.id, 0)
        failed = find_first_failure(anywhere, capacity, replicas)
        if failed is not None:
            reasons.append(
                f"{format_node_name(view, id)} {describe_filter_failure(failed, anywhere, capacity, replicas)}"
            )
    if len(reasons) == 1:
        remedy = f"; {affinity.remedy}" if affinity.is_tie and affinity.remedy else ""
        return f"{affinity.text}, which {reasons[0].partition(' ')[2]}{remedy}"
    return f"{affinity.text}: {'; '.join(reasons)}" if reasons else affinity.text
