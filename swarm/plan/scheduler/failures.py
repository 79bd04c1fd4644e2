"""Tracks recent task failures, so that the scheduler avoids nodes on which the tasks of a task group keep failing.

Such nodes are chosen last for the group's new tasks. The timestamps come from the task statuses, so a new leader that
reads the stored history arrives at the same counts.
"""

from __future__ import annotations

from collections.abc import Iterable
from heapq import heappop, heappush

from swarm.model.ids import Instant, NodeId, TaskId
from swarm.model.objects import Task
from swarm.model.states import TaskState

FAILURE_WINDOW_S = 300.0
"""Seconds for which a failure is counted against a node, as in SwarmKit."""
FAULTY_NODE_FAILURES_MIN = 5
"""The number of failures within `FAILURE_WINDOW_S` at which a node is considered faulty for a task group."""
TRACKED_FAILURES_MAX = 100_000
"""The maximum number of failures to keep, about 20 MB. The oldest are dropped first."""


class RecentFailures:
    """The task failures of the last few minutes, by task group and node."""

    def __init__(self) -> None:
        self.by_group: dict[str, dict[NodeId, dict[TaskId, Instant]]] = {}
        """The unexpired failures, by group, node and task. Only this class may modify them."""
        self._order: list[tuple[Instant, str, NodeId, TaskId]] = []

    def record(self, group: str, task: Task) -> None:
        """Record that this task failed or was rejected on its node. Each task counts once."""
        if task.status.state not in (TaskState.FAILED, TaskState.REJECTED) or not task.node_id:
            return
        tasks = self.by_group.setdefault(group, {}).setdefault(task.node_id, {})
        if task.id in tasks:
            return
        failed_at = tasks[task.id] = Instant(task.status.applied_at or task.status.at)
        heappush(self._order, (failed_at, group, task.node_id, task.id))
        if len(self._order) > TRACKED_FAILURES_MAX:
            self._forget_oldest()

    def expire(self, now: Instant) -> Iterable[NodeId]:
        """Drop failures older than `FAILURE_WINDOW_S`. Return the nodes that may no longer be faulty for some group."""
        cured: list[NodeId] = []
        while self._order:
            failed_at, group, node_id, _ = self._order[0]
            if failed_at > now - FAILURE_WINDOW_S:
                break
            before = len(self.by_group[group][node_id])
            self._forget_oldest()
            if before >= FAULTY_NODE_FAILURES_MIN:
                cured.append(node_id)
        return cured

    def get_faulty_nodes(self, group: str) -> dict[NodeId, int]:
        """Return the nodes that are faulty for the group, each with its number of recent failures."""
        by_node = self.by_group.get(group)
        if not by_node:
            return {}
        return {node_id: len(tasks) for node_id, tasks in by_node.items() if len(tasks) >= FAULTY_NODE_FAILURES_MIN}

    def _forget_oldest(self) -> None:
        _, group, node_id, task_id = heappop(self._order)
        by_node = self.by_group[group]
        del by_node[node_id][task_id]
        if not by_node[node_id]:
            del by_node[node_id]
        if not by_node:
            del self.by_group[group]
