"""Recent failures: a node on which a group's tasks keep failing is the last choice for more of them.

Times come from the task statuses themselves, so a new leader that reads the stored history gets the same counts.
"""

from __future__ import annotations

from collections.abc import Iterable
from heapq import heappop, heappush

from swarm.model.ids import Instant, NodeId, TaskId
from swarm.model.objects import Task
from swarm.model.states import TaskState

RECENT_S = 300.0
"""Seconds for which a failure counts, as in SwarmKit."""
FAULTY_FROM = 5
"""Failures within `RECENT_S` that make a node faulty for a group."""
REMEMBERED_MAX = 100_000
"""Most failures that are kept, about 20 MB; the oldest are dropped first."""


class Failures:
    """Failures of the last minutes, by group and node."""

    def __init__(self) -> None:
        self.by_group: dict[str, dict[NodeId, dict[TaskId, Instant]]] = {}
        """Failures that still count, by group, node and task. Only this class changes them."""
        self._order: list[tuple[Instant, str, NodeId, TaskId]] = []

    def record(self, group: str, task: Task) -> None:
        """Record that this task failed or was rejected on its node. Each task counts once."""
        if task.status.state not in (TaskState.FAILED, TaskState.REJECTED) or not task.node_id:
            return
        tasks = self.by_group.setdefault(group, {}).setdefault(task.node_id, {})
        if task.id in tasks:
            return
        at = tasks[task.id] = Instant(task.status.applied_at or task.status.at)
        heappush(self._order, (at, group, task.node_id, task.id))
        if len(self._order) > REMEMBERED_MAX:
            self._forget_oldest()

    def expire(self, now: Instant) -> Iterable[NodeId]:
        """Drop failures older than `RECENT_S`. Returns the nodes that may no longer be faulty for a group."""
        cured: list[NodeId] = []
        while self._order:
            at, group, node_id, _ = self._order[0]
            if at > now - RECENT_S:
                break
            before = len(self.by_group[group][node_id])
            self._forget_oldest()
            if before >= FAULTY_FROM:
                cured.append(node_id)
        return cured

    def faulty(self, group: str) -> dict[NodeId, int]:
        """The group's faulty nodes, with their number of recent failures."""
        by_node = self.by_group.get(group)
        if not by_node:
            return {}
        return {node_id: len(tasks) for node_id, tasks in by_node.items() if len(tasks) >= FAULTY_FROM}

    def _forget_oldest(self) -> None:
        _, group, node_id, task_id = heappop(self._order)
        by_node = self.by_group[group]
        del by_node[node_id][task_id]
        if not by_node[node_id]:
            del by_node[node_id]
        if not by_node:
            del self.by_group[group]
