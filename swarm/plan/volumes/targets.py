"""Chooses the nodes that receive a volume's data, with the scheduler's own filters. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from swarm.model.ids import NO_NODE, NodeId, ServiceId, TaskId
from swarm.model.objects import Node, Task, Volume
from swarm.model.states import Availability, NodeState
from swarm.model.store.view import StoreView
from swarm.model.versions import VOLUME_HOMES
from swarm.plan.schedule.filters import failures
from swarm.plan.schedule.need import demand_of
from swarm.plan.schedule.room import Room
from swarm.plan.volumes.groups import services_with
from swarm.plan.volumes.placement import wanted_with


def can_move(node: Node) -> bool:
    """Whether the node knows how to give and take volumes."""
    return node.description.version >= VOLUME_HOMES and "docker" in node.description.executors


def can_keep(node: Node | None) -> bool:
    """Whether the node can get a copy now."""
    return node is not None and node.status.state is NodeState.READY and can_move(node)


class Targets:
    """The nodes that could take tasks with their volumes. What has to go there already is taken out of their room."""

    def __init__(self, view: StoreView) -> None:
        self._view = view
        self._rooms = {
            node.id: Room(order, node, view.usage(node.id)) for order, node in enumerate(view.nodes()) if can_move(node)
        }
        self._coming: dict[TaskId, tuple[NodeId, ServiceId]] = {}
        for name, move in [(volume.name, volume.move) for volume in view.volumes.all() if volume.move is not None]:
            for task in wanted_with(view, name):
                self.claim(task, move.target)

    def claim(self, task: Task, target: NodeId) -> None:
        """The task has to go to this node."""
        spec, room = self._view.spec_of(task), self._rooms.get(target)
        if spec is not None and room is not None and task.node_id != target and task.id not in self._coming:
            demand = demand_of(spec, self._view.networks)
            room.claim(demand.need, demand.ports)
            self._coming[task.id] = target, task.service_id

    def best(self, task: Task) -> NodeId | None:
        """The node with the fewest tasks that would take this one if its volumes were there."""
        service = self._view.service(task.service_id)
        if service is None:
            return None
        demand, coming = demand_of(service.spec, self._view.networks), Counter(self._coming.values())
        active: dict[NodeId, int] = {}
        for id, room in self._rooms.items():
            replicas = self._view.usage(id).active_by_service.get(service.id, 0) + coming[id, service.id]
            if id != task.node_id and not failures(demand, room, replicas):
                active[id] = room.active
        return min(active, key=active.__getitem__, default=None)


def choose_replica_target(view: StoreView, group: Sequence[Volume], taken: set[NodeId]) -> NodeId:
    """The node that could best run the services that use the volumes. None if no other node can keep a copy."""
    services = {service.id: service for volume in group for service in services_with(view, volume.name)}
    demands = [(id, demand_of(service.spec, view.networks)) for id, service in services.items()]
    ranks: dict[NodeId, tuple[int, int]] = {}
    for order, node in enumerate(view.nodes()):
        if node.id in taken or not can_keep(node) or node.spec.availability is Availability.DRAIN:
            continue
        usage = view.usage(node.id)
        room = Room(order, node, usage)
        failed = sum(len(failures(demand, room, usage.active_by_service.get(id, 0))) for id, demand in demands)
        ranks[node.id] = failed, usage.active_tasks
    return min(ranks, key=ranks.__getitem__, default=NO_NODE)
