"""Decides which running tasks the scheduler would place elsewhere if it started afresh. Pure.

The scheduler never touches what runs, so nodes that come late stay empty until something starts. A move here is one
that the scheduler itself would make: nodes are filtered and compared as it does. First comes how the service spreads
over its preferred labels, then its tasks on the node, then all tasks there. Each move lowers one of these differences,
and raises none before it, so that moving ends.

A task that is to move gets a reason with the code SURPLUS while it is still wanted. The planners replace it then, as if
its node were drained (`plan/services/moves.py`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import TypeAlias

from attrs import define, field, frozen

from swarm.model.changes import Advance
from swarm.model.ids import Instant, NodeId, ServiceId, TaskId
from swarm.model.objects import Node, Service, Task
from swarm.model.placement_reasons import Reason, ReasonCode
from swarm.model.published_ports import node_ports
from swarm.model.specs import Replicated
from swarm.model.states import HALTED, UNDER_WAY, Availability, NodeState, TaskState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.plan.formatting import listed
from swarm.plan.scheduler.capacity import Room
from swarm.plan.scheduler.filters import failures
from swarm.plan.scheduler.preferences import Path, path_of
from swarm.plan.scheduler.requirements import Demand, demand_of
from swarm.plan.scheduler.sidecars import companion_of
from swarm.plan.slices import Slices
from swarm.plan.volumes.local_state import local_state, untracked_state

MOVES_MAX = 1_000
"""Moves in one plan."""
STAYED_S = 600.0
"""Seconds for which a node must have stayed before tasks move by themselves."""
SHARE_AN_HOUR = 0.1
"""The part of a service's tasks that move by themselves in an hour; one at least."""
HOUR_S = 3600.0

Crowd: TypeAlias = tuple[int, ...]
"""How full a node is for a service: its tasks in each branch of the preferred labels, its tasks here, and all tasks here."""


@frozen
class Move:
    """A task that has a better place."""

    task_id: TaskId
    service_id: ServiceId
    task_name: str
    source: str
    """The name of its node."""
    target: str
    why: str


@define
class _Places:
    """Where tasks are, as moves change it."""

    view: StoreView
    nodes: dict[NodeId, Node]
    of_service: dict[ServiceId, Counter[NodeId]] = field(factory=dict)
    total: Counter[NodeId] = field(factory=Counter)
    rooms: dict[NodeId, Room] = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.rooms = {id: Room(0, node, self.view.usage(id)) for id, node in self.nodes.items()}

    def counts(self, service_id: ServiceId) -> Counter[NodeId]:
        """The service's tasks by node."""
        if service_id not in self.of_service:
            usage = ((id, self.view.usage(id).active_by_service.get(service_id, 0)) for id in self.nodes)
            self.of_service[service_id] = Counter(dict(usage))
        return self.of_service[service_id]

    def crowd(self, service: Service, node_id: NodeId, branches: Counter[Path], path: Path) -> Crowd:
        """How full the node is."""
        prefixes = [branches[path[:length]] for length in range(1, len(path) + 1)]
        return (*prefixes, self.counts(service.id)[node_id], self.total[node_id])

    def moved(self, task: Task, target: NodeId, demand: Demand) -> None:
        """A task has moved."""
        for counts in (self.counts(task.service_id), self.total):
            counts[task.node_id] -= 1
            counts[target] += 1
        self.rooms[task.node_id].release(demand.need, demand.ports, task.generic)
        self.rooms[target].claim(demand.need, demand.ports)


def first_moves(
    view: StoreView, services: Iterable[Service], most: int, *, is_named: bool = False
) -> Slices[tuple[Move, ...]]:
    """The first moves that these services need, one after the other, at most so many. The view may change in between.

    `is_named` says that the operator has named them. Then tasks move, too, which would otherwise stay: those with node-local
    state, with ports of their node, and those that must never run twice.
    """
    found: list[Move] = []
    for move in _moves(view, tuple(services), is_named=is_named):
        if move is not None:
            found.append(move)
        if len(found) == most:
            break
        yield
    return tuple(found)


def _moves(view: StoreView, services: Iterable[Service], *, is_named: bool) -> Iterator[Move | None]:
    """All moves, with None after each service, since examining all of them takes seconds in a large cluster."""
    nodes = {
        node.id: node
        for node in view.nodes()
        if node.status.state is NodeState.READY and node.spec.availability is Availability.ACTIVE
    }
    places = _Places(view, nodes, total=Counter({id: view.usage(id).active_tasks for id in nodes}))
    left, hosts = MOVES_MAX, {companion_of(service.spec) for service in view.services()}
    for service in services:
        if not may_move(service, is_named=is_named) or (service.spec.name in hosts and not is_named):
            continue
        gone: set[TaskId] = set()
        while left and (found := _next(places, service, gone, is_named=is_named)) is not None:
            task, target, why = found
            gone.add(task.id)
            left -= 1
            source = task.node_id
            places.moved(task, target, demand_of(service.spec, view.networks))
            name = f"{service.spec.name}.{task.slot}"
            yield Move(task.id, service.id, name, node_name(view, source), node_name(view, target), why)
        yield None


def may_move(service: Service, *, is_named: bool) -> bool:
    """Whether the service's tasks may move at all now."""
    spec, status = service.spec, service.update_status
    if companion_of(spec):
        return False  # its tasks go where those are whose network they have
    if not isinstance(spec.mode, Replicated) or (status is not None and status.state in (*UNDER_WAY, *HALTED)):
        return False
    return is_named or not (spec.at_most_one or node_ports(spec) or local_state(spec))


def _next(places: _Places, service: Service, gone: set[TaskId], *, is_named: bool) -> tuple[Task, NodeId, str] | None:
    """The move that lowers the greatest difference; None when none does."""
    view, spec = places.view, service.spec
    demand = demand_of(spec, view.networks)
    counts = places.counts(service.id)
    paths = {id: path_of(spec.task.placement.preferences, node) for id, node in places.nodes.items()}
    branches: Counter[Path] = Counter()
    for id, path in paths.items():
        for length in range(1, len(path) + 1):
            branches[path[:length]] += counts[id]
    crowds = {id: places.crowd(service, id, branches, paths[id]) for id in places.nodes}
    emptiest = sorted(crowds, key=lambda id: (crowds[id], id))
    target = next((id for id in emptiest if not failures(demand, places.rooms[id], counts[id])), None)
    if target is None:
        return None
    movable: dict[NodeId, Task] = {}
    for task in view.tasks_of_service(service.id):
        # `may_move` saw only the current spec. The task may have an older one, and its image may declare volumes.
        if task.id not in gone and task.is_up and (is_named or not local_state(view.spec_of(task) or spec, task)):
            movable[task.node_id] = task  # the newest there: it has done least
    for source in sorted(movable.keys() & crowds.keys(), key=lambda id: (crowds[id], id), reverse=True):
        if source != target and _lowers(crowds[source], crowds[target], paths[source], paths[target]):
            here, there = counts[source], counts[target]
            all_tasks = f"{crowds[source][-1]} and {crowds[target][-1]} tasks in all"
            why = f"{here} of its service on the old node, {there} on the new; {all_tasks}"
            if left_behind := untracked_state(view, movable[source]):
                why += f"; leaves behind {listed([str(state) for state in left_behind])}"
            return movable[source], target, why
    return None


def _lowers(source: Crowd, target: Crowd, source_path: Path, target_path: Path) -> bool:
    """Whether the scheduler prefers the target, with the task taken from its source. What both have in common does not count."""
    for level, (there, here) in enumerate(zip(source, target, strict=True)):
        if level < len(source_path) and source_path[: level + 1] == target_path[: level + 1]:
            continue
        if there - 1 != here:
            return there - 1 > here
    return False


# --- carrying it out -----------------------------------------------------------------------------------------------------
def begin(move: Move) -> Advance:
    """Have the planners move the task."""
    return Advance(move.task_id, reason=Reason(ReasonCode.SURPLUS, f"moves to a node with fewer tasks: {move.why}"))


def call_off(task_id: TaskId, why: str) -> Advance:
    """Let the task stay."""
    return Advance(task_id, reason=Reason(ReasonCode.PLACED, f"stays: {why}"))


def is_quiet(view: StoreView, now: Instant) -> bool:
    """Whether every node has stayed for long enough, and nothing moves: the time for moves that nobody has asked for."""
    for node in view.nodes():
        if node.status.state is not NodeState.READY and node.status.state is not NodeState.DOWN:
            return False
        if node.status.state is NodeState.READY and 0 <= now - node.status.since < STAYED_S:
            return False
    return not any(_is_moving(task, now) for task in view.tasks())


def _is_moving(task: Task, now: Instant) -> bool:
    """Whether the task is about to start or to stop. One that waits for a node, for another service or for its restart delay may
    do so for ever."""
    if task.status.state >= TaskState.RUNNING:
        return task.status.state is TaskState.RUNNING and not task.is_live
    waits = (not task.node_id and task.status.error) or task.wait_text or task.start_after > now
    return not (task.is_live and waits)


def most_an_hour(service: Service) -> int:
    """How many of the service's tasks may move by themselves in an hour."""
    assert isinstance(service.spec.mode, Replicated), "others do not move"
    return max(1, int(SHARE_AN_HOUR * service.spec.mode.replicas))
