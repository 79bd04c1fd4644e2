"""Finds running tasks that the scheduler would place on a different node if it were scheduling from scratch. Pure.

The scheduler never moves running tasks, so a node that joins late stays empty until new tasks start. This module
proposes only moves that the scheduler itself would make, using the same node filters and ordering: first the service's
spread over its placement preferences, then the service's task count on the node, then the node's total task count. Each
move reduces one of these imbalances without increasing a higher-priority one, so rebalancing always terminates.

A task is marked for moving by setting its reason code to SURPLUS while its desired state is still running. The planners
then replace it as if its node were being drained (see `plan/services/moves.py`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import TypeAlias

from attrs import define, field

from swarm.classes import frozen
from swarm.model.changes import Advance
from swarm.model.ids import Instant, NodeId, ServiceId, TaskId
from swarm.model.objects import Node, Service, Task
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.published_ports import list_host_ports
from swarm.model.specs import Replicated
from swarm.model.states import ACTIVE_UPDATE_STATES, PAUSED_UPDATE_STATES, Availability, NodeState, TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.visibility import Redacted, Shown
from swarm.plan.formatting import format_list
from swarm.plan.scheduler.capacity import NodeCapacity
from swarm.plan.scheduler.filters import list_failed_filters
from swarm.plan.scheduler.preferences import PreferencePath, get_preference_path
from swarm.plan.scheduler.requirements import PlacementDemand, build_placement_demand
from swarm.plan.scheduler.sidecars import get_network_owner
from swarm.plan.slices import Slices
from swarm.plan.volumes.local_state import list_local_state, list_untracked_state
from swarm.plan.volumes.placement import compute_volume_affinity
from swarm.plan.volumes.ties import TieFinder, TieStrength

REBALANCE_MOVES_MAX = 1_000
"""The maximum number of task moves in one rebalancing plan."""
NODE_STABLE_MIN_S = 600.0
"""The minimum time, in seconds, for which all ready nodes must have stayed ready before automatic rebalancing runs."""
AUTO_MOVE_FRACTION_PER_HOUR = 0.1
"""The fraction of a service's tasks that may be moved automatically per hour. At least one task per hour may always be
moved.
"""
HOUR_S = 3600.0

NodeLoad: TypeAlias = tuple[int, ...]
"""A node's load as it affects the placement of one service, with the most significant element first.

The elements are the service's task count at each level of its placement preferences, its task count on the node, and
the node's total task count.
"""


@frozen
class TaskMove:
    """A proposed move of a task to a less loaded node."""

    task_id: Shown[TaskId]
    service_id: Shown[ServiceId]
    task_name: Shown[str]
    source: Shown[str]
    """The name of the task's current node."""
    target: Shown[str]
    why: Redacted[str]


@define
class _SimulatedPlacement:
    """The placement of tasks on nodes, updated as moves are proposed."""

    view: StoreView
    nodes: dict[NodeId, Node]
    of_service: dict[ServiceId, Counter[NodeId]] = field(factory=dict)
    total: Counter[NodeId] = field(factory=Counter)
    rooms: dict[NodeId, NodeCapacity] = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.rooms = {id: NodeCapacity(0, node, self.view.get_node_usage(id)) for id, node in self.nodes.items()}

    def count_tasks_by_node(self, service_id: ServiceId) -> Counter[NodeId]:
        """Return the number of the service's tasks on each node."""
        if service_id not in self.of_service:
            usage = ((id, self.view.get_node_usage(id).active_by_service.get(service_id, 0)) for id in self.nodes)
            self.of_service[service_id] = Counter(dict(usage))
        return self.of_service[service_id]

    def compute_load(
        self, service: Service, node_id: NodeId, branches: Counter[PreferencePath], path: PreferencePath
    ) -> NodeLoad:
        """Return the node's load from the service's point of view."""
        prefixes = [branches[path[:length]] for length in range(1, len(path) + 1)]
        return (*prefixes, self.count_tasks_by_node(service.id)[node_id], self.total[node_id])

    def apply_move(self, task: Task, target: NodeId, demand: PlacementDemand) -> None:
        """Update the task counts and free capacity for a task that moves to `target`."""
        for counts in (self.count_tasks_by_node(task.service_id), self.total):
            counts[task.node_id] -= 1
            counts[target] += 1
        self.rooms[task.node_id].release(demand.need, demand.ports, task.generic)
        self.rooms[target].claim(demand.need, demand.ports)


def find_rebalance_moves(
    view: StoreView, services: Iterable[Service], limit: int, *, is_named: bool = False
) -> Slices[tuple[TaskMove, ...]]:
    """Return up to `limit` moves that rebalance these services, in order. The view may change between slices.

    `is_named` means that the operator named the services explicitly. In that case tasks that normally stay are moved
    too: those with node-local state, those with host-mode ports, and those that must never run twice.
    """
    moves: list[TaskMove] = []
    for move in _iter_moves(view, tuple(services), is_named=is_named):
        if move is not None:
            moves.append(move)
        if len(moves) == limit:
            break
        yield
    return tuple(moves)


def _iter_moves(view: StoreView, services: Iterable[Service], *, is_named: bool) -> Iterator[TaskMove | None]:
    """Yield every rebalancing move for these services.

    After each service, yield None so that the caller can let the event loop run. A full pass takes seconds in a large
    cluster.
    """
    nodes = {
        node.id: node
        for node in view.nodes()
        if node.status.state is NodeState.READY and node.spec.availability is Availability.ACTIVE
    }
    placement = _SimulatedPlacement(
        view, nodes, total=Counter({id: view.get_node_usage(id).active_tasks for id in nodes})
    )
    budget, hosts = REBALANCE_MOVES_MAX, {get_network_owner(service.spec) for service in view.services()}
    for service in services:
        if not can_rebalance(service, is_named=is_named) or (service.spec.name in hosts and not is_named):
            continue
        moved_ids: set[TaskId] = set()
        while budget and (move := _find_next_move(placement, service, moved_ids, is_named=is_named)) is not None:
            task, target, reason = move
            moved_ids.add(task.id)
            budget -= 1
            source = task.node_id
            placement.apply_move(
                task, target, build_placement_demand(service.spec, view.networks, view.images, view.files, view.gpus)
            )
            name = f"{service.spec.name}.{task.slot}"
            yield TaskMove(
                task.id, service.id, name, format_node_name(view, source), format_node_name(view, target), reason
            )
        yield None


def can_rebalance(service: Service, *, is_named: bool) -> bool:
    """Return True if the service's tasks may be rebalanced now."""
    spec, status = service.spec, service.update_status
    if get_network_owner(spec):
        return False  # a sidecar follows the tasks whose network namespace it shares
    if spec.members is not None:
        return False  # an even load is not worth a member's restart
    if not isinstance(spec.mode, Replicated) or (
        status is not None and status.state in (*ACTIVE_UPDATE_STATES, *PAUSED_UPDATE_STATES)
    ):
        return False
    return is_named or not (spec.at_most_one or list_host_ports(spec) or list_local_state(spec))


def _find_next_move(
    placement: _SimulatedPlacement, service: Service, moved_task_ids: set[TaskId], *, is_named: bool
) -> tuple[Task, NodeId, str] | None:
    """Return the move that reduces the largest imbalance as (task, target node, reason), or None if no move helps."""
    view, spec = placement.view, service.spec
    demand = build_placement_demand(spec, view.networks, view.images, view.files, view.gpus)
    counts = placement.count_tasks_by_node(service.id)
    paths = {id: get_preference_path(spec.task.placement.preferences, node) for id, node in placement.nodes.items()}
    branches: Counter[PreferencePath] = Counter()
    for id, path in paths.items():
        for length in range(1, len(path) + 1):
            branches[path[:length]] += counts[id]
    loads = {id: placement.compute_load(service, id, branches, paths[id]) for id in placement.nodes}
    emptiest = sorted(loads, key=lambda id: (loads[id], id))
    target = next((id for id in emptiest if not list_failed_filters(demand, placement.rooms[id], counts[id])), None)
    if target is None:
        return None
    movable: dict[NodeId, Task] = {}
    ties = TieFinder(view, spec, service.id)
    for task in view.tasks_of_service(service.id):
        # `can_rebalance` checked only the current spec. The task may have an older one, and its image may declare volumes.
        if (
            task.id not in moved_task_ids
            and task.is_up
            and (is_named or not list_local_state(view.spec_of(task) or spec, task))
            and not any(not is_named or tie.strength is TieStrength.REQUIRED for tie in ties.list_ties(task.slot))
        ):
            # Rebalancing moves no volume. A task that must stay with one would only restart, and be chosen again.
            affinity = compute_volume_affinity(view, service, spec, task.slot, {})
            if affinity is None or target in affinity.nodes:
                movable[task.node_id] = task  # the newest task on the node has the least work to lose
    for source in sorted(movable.keys() & loads.keys(), key=lambda id: (loads[id], id), reverse=True):
        if source != target and _improves_balance(loads[source], loads[target], paths[source], paths[target]):
            source_count, target_count = counts[source], counts[target]
            all_tasks = f"tasks of all services: {loads[source][-1]} on the old node, {loads[target][-1]} on the new"
            reason = f"tasks of this service: {source_count} on the old node, {target_count} on the new; {all_tasks}"
            if left_behind := list_untracked_state(view, movable[source]):
                reason += f"; leaves behind {format_list([str(state) for state in left_behind])}"
            return movable[source], target, reason
    return None


def _improves_balance(
    source: NodeLoad, target: NodeLoad, source_path: PreferencePath, target_path: PreferencePath
) -> bool:
    """Return True if the scheduler would prefer the target node once the task is removed from the source.

    Placement preference levels that both nodes share are ignored.
    """
    for level, (source_load, target_load) in enumerate(zip(source, target, strict=True)):
        if level < len(source_path) and source_path[: level + 1] == target_path[: level + 1]:
            continue
        if source_load - 1 != target_load:
            return source_load - 1 > target_load
    return False


# --- applying moves -------------------------------------------------------------------------------------------------
def start_task_move(move: TaskMove) -> Advance:
    """Return the change that marks the task to be moved by the planners."""
    return Advance(move.task_id, reason=TaskReason(ReasonCode.SURPLUS, f"moves to a node with fewer tasks: {move.why}"))


def cancel_task_move(task_id: TaskId, reason: str) -> Advance:
    """Return the change that cancels a task's move, so that it stays on its node."""
    return Advance(task_id, reason=TaskReason(ReasonCode.PLACED, f"stays: {reason}"))


def is_cluster_stable(view: StoreView, now: Instant) -> bool:
    """Return True if automatic rebalancing may run: every node's state has settled and no task is starting or stopping."""
    for node in view.nodes():
        if node.status.state is not NodeState.READY and node.status.state is not NodeState.DOWN:
            return False
        if node.status.state is NodeState.READY and 0 <= now - node.status.since < NODE_STABLE_MIN_S:
            return False
    return not any(_is_in_transition(task, now) for task in view.tasks())


def _is_in_transition(task: Task, now: Instant) -> bool:
    """Return True if the task is about to start or stop.

    A task that is waiting for a node, another service or its restart delay does not count, because it may wait
    indefinitely.
    """
    if task.status.state >= TaskState.RUNNING:
        return task.status.state is TaskState.RUNNING and not task.is_live
    waits = (not task.node_id and task.status.error) or task.wait_text or task.start_after > now
    return not (task.is_live and waits)


def compute_hourly_move_limit(service: Service) -> int:
    """Return how many of the service's tasks may be moved automatically per hour."""
    assert isinstance(service.spec.mode, Replicated), "only replicated services can be rebalanced"
    return max(1, int(AUTO_MOVE_FRACTION_PER_HOUR * service.spec.mode.replicas))
