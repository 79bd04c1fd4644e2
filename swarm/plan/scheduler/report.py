"""Explains the scheduler's decisions: why a node was chosen, and why a group is blocked."""

from __future__ import annotations

from collections import Counter

from swarm.model.placement_reasons import FilterRejection, ReasonCode, TaskReason
from swarm.model.text.quantities import format_count
from swarm.plan.scheduler.capacity import NodeCapacity
from swarm.plan.scheduler.filters import Filter, find_capacity_failure, is_ready, summarize_failures
from swarm.plan.scheduler.place import GroupPlacer
from swarm.plan.scheduler.pools import NodePool
from swarm.plan.scheduler.preferences import PreferencePath, get_preference_path

_NO_PATH: PreferencePath = ()


class PlacementReasons:
    """A cache of the `TaskReason` objects that explain placements from one node pool, so that equal reasons share one
    object.
    """

    def __init__(self, pool: NodePool) -> None:
        self._preferences = pool.demand.need.preferences
        self._candidates = pool.candidate_count
        self._reasons: dict[tuple[int, int, PreferencePath], TaskReason] = {}
        self._latest: tuple[int, int, TaskReason] | None = None
        """The most recently built placement reason, cached only if the service has no placement preferences. Nodes fill
        up evenly, so the next reason is usually the same.
        """

    def get_reason(self, capacity: NodeCapacity, replicas: int, active_tasks: int) -> TaskReason:
        """Return the reason why this node was chosen, given that it had `replicas` tasks of the service and `active_tasks`
        tasks in total.
        """
        latest = self._latest
        if latest is not None and latest[0] == replicas and latest[1] == active_tasks:
            return latest[2]
        path = get_preference_path(self._preferences, capacity.node) if self._preferences else _NO_PATH
        key = (replicas, active_tasks, path)
        reason = self._reasons.get(key)
        if reason is None:
            reason = self._reasons[key] = TaskReason(ReasonCode.PLACED, self._format_placement_reason(key))
        if not self._preferences:
            self._latest = replicas, active_tasks, reason
        return reason

    def _format_placement_reason(self, key: tuple[int, int, PreferencePath]) -> str:
        replicas, active, path = key
        ranking = f"best of {self._candidates} suitable nodes" if self._candidates > 1 else "the only suitable node"
        text = f"{ranking} ({format_count(replicas, 'task')} of this service, {active or 'none'} in total)"
        if path:
            branch = ", ".join(f"{p}={v or 'none'}" for p, v in zip(self._preferences, path, strict=True))
            text += f"; its spread group ({branch}) had the fewest tasks"
        return text


def summarize_blocked_nodes(placer: GroupPlacer) -> tuple[FilterRejection, ...]:
    """Summarize the filters that the nodes fail, once no candidate is left.

    Each node is counted once, under the first filter it fails.
    """
    pool, demand, node_set = placer.pool, placer.demand, placer.pool.fleet
    counts: Counter[Filter] = Counter()
    nodes: dict[Filter, list[str]] = {}
    counted = 0
    known_ready = 0

    def add(capacity: NodeCapacity, failed_filter: Filter) -> None:
        counts[failed_filter] += 1
        nodes.setdefault(failed_filter, []).append(capacity.node.id)

    for index, failed_filter in pool.rejected.items():
        capacity = node_set.rooms[index]
        if capacity is None:
            continue
        counted += 1
        known_ready += is_ready(capacity.node)
        if failed_filter >= Filter.RESOURCES:
            # Tasks may have started or stopped since the node was examined.
            failed_filter = find_capacity_failure(demand, capacity, placer.group.counts.get(index, 0)) or failed_filter
        add(capacity, failed_filter)
    for leaf in pool.leaves.values():
        for index in leaf.stored:
            capacity = node_set.rooms[index]
            failed_now = (
                None if capacity is None else find_capacity_failure(demand, capacity, placer.group.counts.get(index, 0))
            )
            if capacity is not None and failed_now is not None:
                counted += 1
                known_ready += is_ready(capacity.node)
                add(capacity, failed_now)
    # A pool built from an index of labels never examined the nodes that the constraints exclude.
    if counted < len(node_set):
        ready = node_set.ready_count - known_ready
        counts[Filter.CONSTRAINTS] += ready
        counts[Filter.READY] += len(node_set) - counted - ready
    return summarize_failures(demand.need, counts, nodes)
