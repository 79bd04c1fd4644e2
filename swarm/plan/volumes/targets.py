"""Chooses and checks the nodes that receive a volume's data, with the scheduler's own filters. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from swarm.model.features import Feature
from swarm.model.ids import NO_NODE, NodeId, ServiceId, TaskId
from swarm.model.objects import Node, Service, Volume
from swarm.model.specs import ReplicatedJob
from swarm.model.states import Availability, NodeState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.scheduler.capacity import NodeCapacity
from swarm.plan.scheduler.filters import Filter, describe_filter_failure, find_static_failure, list_failed_filters
from swarm.plan.scheduler.requirements import build_placement_demand, build_requirements
from swarm.plan.volumes.colocation import find_consumer_services
from swarm.plan.volumes.consumers import find_desired_consumers
from swarm.plan.volumes.members import list_member_nodes


def supports_volume_transfer(node: Node) -> bool:
    """Return whether the node is able to send and receive volumes."""
    return node.description.version >= Feature.VOLUME_AFFINITY and "docker" in node.description.executors


def can_transfer_volumes_now(node: Node | None) -> bool:
    """Return whether the node can send or receive volume data now."""
    return node is not None and node.status.state is NodeState.READY and supports_volume_transfer(node)


def filter_eligible_nodes(view: StoreView, service: Service, node_ids: Sequence[NodeId]) -> list[NodeId]:
    """Return those of the nodes that could run the service if they had no other tasks."""
    needs = build_requirements(service.spec, view.networks, view.images, view.files, view.gpus)
    return [id for id in node_ids if (node := view.node(id)) is not None and find_static_failure(needs, node) is None]


class MoveTargets:
    """The candidate target nodes for volume moves. The capacity that moves in progress will need is already subtracted."""

    def __init__(self, view: StoreView, rechecked: Sequence[Volume] = ()) -> None:
        """Collect the candidates. No capacity is subtracted for the moves of the volumes in `rechecked`."""
        self._view = view
        self._capacities = {
            node.id: NodeCapacity(order, node, view.get_node_usage(node.id))
            for order, node in enumerate(view.nodes())
            if can_transfer_volumes_now(node)
        }
        self._arriving: dict[TaskId, tuple[NodeId, ServiceId]] = {}
        for volume in view.volumes.all():
            if volume.move is not None and volume not in rechecked:
                self.reserve([volume], volume.move.target)

    def reserve(self, volumes: Sequence[Volume], target: NodeId) -> None:
        """Reserve capacity on `target` for the tasks that will move there with these volumes."""
        capacity = self._capacities.get(target)
        for task in [task for volume in volumes for task in find_desired_consumers(self._view, volume.name)]:
            spec = self._view.spec_of(task)
            if spec is not None and capacity is not None and task.node_id != target and task.id not in self._arriving:
                demand = build_placement_demand(
                    spec, self._view.networks, self._view.images, self._view.files, self._view.gpus
                )
                capacity.claim(demand.need, demand.ports)
                self._arriving[task.id] = target, task.service_id

    def check(self, volumes: Sequence[Volume], target: NodeId) -> str:
        """Return why the volumes must not be moved to `target`, or an empty string if they may. Used by both drains and
        `volume move`.
        """
        return self._check_target_for_services(_find_dependent_services(self._view, volumes), target)

    def choose(self, volumes: Sequence[Volume]) -> NodeId | None:
        """Return the suitable node with the fewest tasks, or None if no node is suitable. A node that was the target of
        an aborted move, or whose engine has stalled, is chosen only as a last resort. A node never gets a second member.
        """
        services = _find_dependent_services(self._view, volumes)
        sources = {id for volume in volumes for id in volume.nodes}
        for service in (it for it in services if it.spec.members is not None):
            sources |= list_member_nodes(self._view, service)
            sources |= {node_id for node_id, service_id in self._arriving.values() if service_id == service.id}
        failed = {volume.move_failure.target for volume in volumes if volume.move_failure is not None}
        suitable = [
            id for id in self._capacities if id not in sources and not self._check_target_for_services(services, id)
        ]
        failed |= {id for id in suitable if self._capacities[id].node.description.stalled}
        return min(suitable, key=lambda id: (id in failed, self._capacities[id].active), default=None)

    def _check_target_for_services(self, services: Sequence[Service], target: NodeId) -> str:
        view, capacity = self._view, self._capacities.get(target)
        if capacity is None:
            return (
                f"node {format_node_name(view, target)} cannot move volumes: the node is down, runs an older release, or "
                "has no Docker Engine"
            )
        arriving = Counter(self._arriving.values())
        for service in services:
            demand = build_placement_demand(service.spec, view.networks, view.images, view.files, view.gpus)
            replicas = view.get_node_usage(target).active_by_service.get(service.id, 0) + arriving[target, service.id]
            if failed := [it for it in list_failed_filters(demand, capacity, replicas) if it is not Filter.STALLED]:
                reason = "; ".join(describe_filter_failure(name, demand, capacity, replicas) for name in failed)
                return f"service {service.spec.name} cannot run on {format_node_name(view, target)}: {reason}"
        return ""


def _find_dependent_services(view: StoreView, volumes: Sequence[Volume]) -> list[Service]:
    """Return the services that must be able to run wherever the volumes go. One-off jobs that have finished are excluded."""
    running = {task.service_id for volume in volumes for task in find_desired_consumers(view, volume.name)}
    return [
        service
        for service in find_consumer_services(view, *(volume.name for volume in volumes))
        if service.id in running or service.spec.schedule or not isinstance(service.spec.mode, ReplicatedJob)
    ]


def choose_replica_target(view: StoreView, group: Sequence[Volume], excluded_node_ids: set[NodeId]) -> NodeId:
    """Return the node that could best run the volumes' services; `NO_NODE` if no other node can hold a replica."""
    services = find_consumer_services(view, *(volume.name for volume in group))
    demands = [
        (service.id, build_placement_demand(service.spec, view.networks, view.images, view.files, view.gpus))
        for service in services
    ]
    ranks: dict[NodeId, tuple[int, int]] = {}
    for order, node in enumerate(view.nodes()):
        if (
            node.id in excluded_node_ids
            or not can_transfer_volumes_now(node)
            or node.spec.availability is Availability.DRAIN
        ):
            continue
        usage = view.get_node_usage(node.id)
        capacity = NodeCapacity(order, node, usage)
        failed = sum(
            len(list_failed_filters(demand, capacity, usage.active_by_service.get(id, 0))) for id, demand in demands
        )
        ranks[node.id] = failed, usage.active_tasks
    return min(ranks, key=ranks.__getitem__, default=NO_NODE)
