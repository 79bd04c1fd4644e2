"""Predicts whether a task's replacement could be placed on another node, before the replacement exists. Pure."""

from __future__ import annotations

from collections import Counter

from swarm.model.ids import NodeId, ServiceId, TaskId
from swarm.model.objects import Service, Task
from swarm.model.states import TaskOrigin, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.scheduler.by_volume import group_by_affinity
from swarm.plan.scheduler.capacity import NodeCapacity
from swarm.plan.scheduler.filters import find_first_failure
from swarm.plan.scheduler.requirements import build_placement_demand

RECHECK_INTERVAL_S = 10.0
"""Seconds between checks for a task that was left on its node because no other node could run a replacement."""


class Vacancies:
    """The free capacity of a cluster during one planner call. Two replacements never count on the same capacity."""

    def __init__(self, view: StoreView) -> None:
        self._view = view
        self._capacities: dict[NodeId, NodeCapacity] = {}
        self._claims: Counter[tuple[NodeId, ServiceId]] = Counter()

    def claim_elsewhere(self, service: Service, task: Task) -> bool:
        """Claim capacity for the task's replacement on another node. Return False if no other node can run it."""
        view, spec = self._view, service.spec
        replacement = Task(
            TaskId(""), service.id, service.revision, task.slot, desired=TaskState.RUNNING, origin=TaskOrigin.LOSS
        )
        ((_, affinity),) = group_by_affinity(view, service, spec, [replacement], {})
        demand = build_placement_demand(spec, view.networks, view.images, view.files, view.gpus)
        for node in view.nodes():
            if node.id == task.node_id or (affinity is not None and node.id not in affinity.nodes):
                continue
            usage = view.get_node_usage(node.id)
            if node.id not in self._capacities:
                self._capacities[node.id] = NodeCapacity(0, node, usage)
            replicas = usage.active_by_service.get(service.id, 0) + self._claims[node.id, service.id]
            if find_first_failure(demand, self._capacities[node.id], replicas) is None:
                self._capacities[node.id].claim(demand.need, demand.ports)
                self._claims[node.id, service.id] += 1
                return True
        return False
