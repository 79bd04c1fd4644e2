"""Checks that no slot runs two tasks at once, apart from the documented exceptions.

Both the managers' decisions and the tasks on the hosts are checked. Reasons given by planners are not trusted, and a
task's reason and origin are ignored. When a task is created or allowed to run, the checker uses the node records and
the clocks to decide whether a node was drained, or has been lost for as long as the service tolerates. Each start on a
host is then checked: any other task still running in the slot must fall under an exception in docs/reference/guarantees.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from math import inf
from typing import TypeAlias

import trio
from attrs import define, field

from swarm.model.ids import NodeId, ServiceId, TaskId
from swarm.model.objects import Node, NodeStatus, Service, Task
from swarm.model.specs import Global, GlobalJob, ServiceSpec
from swarm.model.states import Availability, NodeState, TaskState, UpdateOrder, Writers
from swarm.model.store.store import Store
from swarm.model.volumes.data_paths import count_concurrent_tasks_max, list_written_paths
from swarm.plan.nodes.liveness import MISSED_HEARTBEATS_MAX
from swarm.plan.services.moves import is_marked_for_rebalance
from swarm.plan.services.restart import compute_old_task_timeout_s
from swarm.plan.volumes.reboots import REBOOT_LABEL
from swarm.testing.checks.capacity import describe_overcommit, exceeds_max_replicas, meets_constraints
from swarm.testing.executor import SimulatedTask

DECISION_LAG_S = 1.0
"""Seconds after a lost node returns during which the managers may still commit a decision that they made while the node
was lost.

The node then stops any tasks that it has no record of.
"""
TaskSlotKey: TypeAlias = "tuple[ServiceId, int, NodeId | None]"
"""The key of a service's slot. It includes the node for global services and global jobs."""


def _is_being_emptied(node: Node) -> bool:
    """Return True if the node is drained, or paused for a reboot, which moves tasks in the same way."""
    is_paused_for_reboot = node.spec.availability is Availability.PAUSE and REBOOT_LABEL in node.spec.labels
    return is_paused_for_reboot or node.spec.availability is Availability.DRAIN


@define
class SlotRules:
    """Tracks which nodes were unavailable or drained and which tasks run in each slot, and checks for overlapping tasks."""

    latest_clock: Callable[[], float]
    _away: dict[NodeId, tuple[float, NodeStatus]] = field(factory=dict)
    """For each node, the last time it was not READY, and its status at that time."""
    _drained: dict[NodeId, float] = field(factory=dict)
    """For each node, the last time it was drained."""
    _left: set[TaskId] = field(factory=set)
    """The tasks that were legitimately replaced before they had stopped, and so may keep running for a while."""
    _running: dict[TaskSlotKey, list[SimulatedTask]] = field(factory=dict)
    """For each slot, the tasks that were still running when the slot's most recent task started."""

    def record_node_change(self, before: Node) -> None:
        """Record a node's state before a change."""
        if before.status.state is not NodeState.READY:
            self._away[before.id] = trio.current_time(), before.status
        if _is_being_emptied(before):
            self._drained[before.id] = trio.current_time()

    def is_available(self, node: Node | None) -> bool:
        """Return True if a node has been READY for at least `DECISION_LAG_S`, so that even the managers' most recent
        decisions saw it as READY.
        """
        if node is None or node.status.state is not NodeState.READY:
            return False
        return trio.current_time() - self._away.get(node.id, (-inf, None))[0] >= DECISION_LAG_S

    def check_decision(self, store: Store, task: Task, *, may_run: bool) -> Iterator[str]:
        """Check a task that was just created or allowed to run. Yield a violation if another task may still be running
        in its slot.
        """
        service, spec = store.service(task.service_id), store.spec_of(task)
        if service is None or spec is None:
            return
        per_node = isinstance(spec.mode, Global | GlobalJob)
        for other in store.tasks_of_service(task.service_id):
            if other.id == task.id or other.slot != task.slot or (per_node and other.node_id != task.node_id):
                continue
            if not TaskState.ASSIGNED <= other.status.state <= TaskState.RUNNING:
                continue
            if self._may_replace_task_early(store, other, (spec, service.spec)):
                self._left.add(other.id)
            if may_run and not self._may_tasks_overlap(store, service, task, other):
                yield (
                    f"slot {task.slot} of {service.spec.name}: task {task.id} was allowed to run while task "
                    f"{other.id} is {other.status.state.name} (desired {other.desired.name}), and no "
                    "documented exception applies"
                )

    def record_abandoned_task(self, store: Store, task: Task) -> None:
        """Record a task that the managers declared finished, although it may still be running on its host.

        The managers may do so if the task's node is no longer suitable, has been lost for long enough, was removed, or
        cannot reach the task's runtime.
        """
        service, spec, node = store.service(task.service_id), store.spec_of(task), store.node(task.node_id)
        if service is None or spec is None:
            return
        if node is None:
            self._left.add(task.id)  # its node was removed, and runs it until it leaves
            return
        is_crammed = describe_overcommit(store, node) or exceeds_max_replicas(store, task)
        suits = meets_constraints(node, service.spec.task.placement.constraints) and not is_crammed
        is_silent = spec.task.runtime_kind in (*node.description.silent, *node.description.stalled)
        if not suits or is_silent or self._may_replace_task_early(store, task, (spec, service.spec)):
            self._left.add(task.id)

    def check_start(self, store: Store, started: SimulatedTask) -> Iterator[str]:
        """Check a task that is starting on a host, and yield any violations."""
        work = started.workload
        if work.one_off is not None:
            return
        slot_key = (
            work.service_id,
            work.slot,
            work.node_id if isinstance(work.spec.mode, Global | GlobalJob) else None,
        )
        others = [running for running in self._running.get(slot_key, ()) if running.is_running]
        self._running[slot_key] = [*others, started]
        service, task = store.service(work.service_id), store.task(work.task_id)
        if service is None or task is None:
            return
        for running in others:
            other = store.task(running.workload.task_id)
            if other is not None and not self._may_tasks_overlap(store, service, task, other):
                yield (
                    f"slot {task.slot} of {service.spec.name}: task {task.id} was started while task "
                    f"{other.id} is still running; the store lists the latter as {other.status.state.name} "
                    f"(desired {other.desired.name})"
                )

    def iter_running_tasks(self, service_id: ServiceId) -> Iterator[list[TaskId]]:
        """Yield, for each slot of the service, the tasks that run on the hosts."""
        for slot_key, tasks in self._running.items():
            if slot_key[0] == service_id:
                yield [task.workload.task_id for task in tasks if task.is_running]

    def reset_after_restore(self, store: Store) -> None:
        """Reset the checker after a backup has been restored. The restored cluster does not know the tasks that started
        after the backup was taken, so those tasks do not block other tasks.
        """
        running_ids = {task.id for task in store.tasks() if task.status.state is TaskState.RUNNING}
        for slot_key, tasks in self._running.items():
            self._running[slot_key] = [running for running in tasks if running.workload.task_id in running_ids]

    def _may_tasks_overlap(self, store: Store, service: Service, task: Task, other_task: Task) -> bool:
        """Return True if a documented exception allows a task to run alongside another task in its slot."""
        unleased = [
            candidate
            for candidate in (task, other_task)
            if (spec := store.spec_of(candidate)) is None or not spec.at_most_one
        ]
        if len(unleased) < 2:
            # A task that started before `at_most_one` was set has no lease, so it keeps running on a lost node.
            return any(candidate.id in self._left for candidate in unleased)
        if task.id in self._left or other_task.id in self._left:
            return True
        if other_task.job_iteration != task.job_iteration:
            return True  # a new run of a job does not wait for the one that it replaces
        orders = [spec.update for spec in (store.spec_of(task), service.spec) if spec is not None]
        if any(update is not None and update.order is UpdateOrder.START_FIRST for update in orders):
            return True
        if _has_only_shared_mounts(store, service):
            return True
        # A new task waits only a limited time for the old one to stop.
        return self.latest_clock() - task.created_at >= compute_old_task_timeout_s(store.spec_of(other_task))

    def _may_replace_task_early(self, store: Store, task: Task, specs: tuple[ServiceSpec, ServiceSpec]) -> bool:
        """Return True if a task may be replaced before it has stopped.

        Early replacement is allowed if the task is being rebalanced, or if its node is lost or drained, or was until a
        moment ago.
        """
        node = store.node(task.node_id)
        if node is None:
            return True
        now = trio.current_time()
        if is_marked_for_rebalance(task):
            return True
        if task.job_iteration is None and (
            _is_being_emptied(node) or now - self._drained.get(node.id, -inf) < DECISION_LAG_S
        ):
            return True
        left_at, before = self._away.get(node.id, (-inf, node.status))
        statuses = [node.status, before] if now - left_at < DECISION_LAG_S else [node.status]
        return any(self._is_node_lost(store, status, spec) for status in statuses for spec in specs)

    def _is_node_lost(self, store: Store, status: NodeStatus, spec: ServiceSpec) -> bool:
        """Return True if a node has been unreachable for so long that the service's tasks on it may be replaced. The
        time is measured with whichever wall clock is furthest ahead.
        """
        if status.state not in (NodeState.DOWN, NodeState.DISCONNECTED):
            return False
        assert store.cluster is not None, "a store with nodes must have a cluster object"
        settings, is_down = store.cluster.settings, status.state is NodeState.DOWN
        after_s = settings.replace_after_s if spec.replace_after_s is None else spec.replace_after_s
        if after_s is None:
            return is_down
        # A node is marked DOWN only after its heartbeat grace period, which counts toward the wait.
        silent_s = MISSED_HEARTBEATS_MAX * settings.heartbeat_period_s if is_down else 0.0
        return max(0.0, self.latest_clock() - status.since) + silent_s >= after_s


def _has_only_shared_mounts(store: Store, service: Service) -> bool:
    """Return True if the cluster chooses the service's update order, and each directory that the service writes to is
    declared to have several writers.
    """
    paths = list_written_paths(service.spec)
    if not paths or service.spec.update is None or not service.spec.update.is_order_automatic:
        return False
    writers = [
        path.source
        for other in store.services()
        for path in list_written_paths(other.spec) * min(2, count_concurrent_tasks_max(other.spec))
    ]
    return all(path.writers is Writers.MANY or (path.source and writers.count(path.source) > 1) for path in paths)
