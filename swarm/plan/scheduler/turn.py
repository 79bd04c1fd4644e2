"""Holds the state of one scheduler call: its work budget and the decisions made so far."""

from __future__ import annotations

from collections import Counter

from attrs import evolve

from swarm.model.changes import Advance, Assign, Transaction
from swarm.model.codec.construct import make_constructor
from swarm.model.ids import Instant, NodeId, ServiceId, TaskId
from swarm.model.objects import Task, TaskStatus
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.specs import GenericResource
from swarm.model.states import COMPLETE, PENDING, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.scheduler.by_volume import VolumeClaims
from swarm.plan.scheduler.filters import describe_filter_failure, find_first_failure
from swarm.plan.scheduler.memory import SchedulerMemory
from swarm.plan.volumes.csi.node_affinity import find_preassigned_obstacle

PLACEMENTS_PER_PLAN_MAX = 1000
"""The maximum number of changes per plan. They take about 5 ms to compute and as long again to apply."""
NODES_PER_PLAN_MAX = 4000
"""The maximum number of nodes that one plan loads or filters, which takes about 8 ms. The fast path for
services with one task (`singletons.py`) has a separate budget of this size.
"""

ASSIGNED_MESSAGE = "assigned to a node"
CONFIRMED_MESSAGE = "confirmed on its node"
STOPPED_BEFORE_PLACEMENT_MESSAGE = "stopped before it was placed"

new_assign = make_constructor(Assign)


class SchedulerRun:
    """One call to the scheduler's `plan`, with its remaining work budget and the decisions made so far."""

    def __init__(self, view: StoreView, memory: SchedulerMemory, now: Instant) -> None:
        self.view = view
        self.memory = memory
        self.now = now
        self.groups: list[Transaction] = []
        self.wake: dict[str, Instant] = {}
        self.nodes_left = NODES_PER_PLAN_MAX
        self.assigned = TaskStatus(TaskState.ASSIGNED, at=now, message=ASSIGNED_MESSAGE, applied_at=now)
        self.confirmed = TaskStatus(TaskState.ASSIGNED, at=now, message=CONFIRMED_MESSAGE, applied_at=now)
        self.claims: VolumeClaims = {}
        self._confirmed_on: Counter[tuple[NodeId, ServiceId]] = Counter()
        """The number of preassigned tasks that this scheduler run has confirmed, by node and service. The store's task
        counts do not include them yet.
        """
        self.on_its_node = TaskReason(
            ReasonCode.PLACED, "preassigned to this node, which meets the task's requirements"
        )

    @property
    def changes_left(self) -> int:
        """The number of changes that this plan may still make."""
        return PLACEMENTS_PER_PLAN_MAX - len(self.groups)

    def stop(self, id: TaskId) -> None:
        """Mark a task as shut down if it was asked to stop before it was assigned."""
        task = self.view.task(id)
        if task is not None and task.status.state <= TaskState.PENDING and task.desired == TaskState.SHUTDOWN:
            status = TaskStatus(
                TaskState.SHUTDOWN, at=self.now, message=STOPPED_BEFORE_PLACEMENT_MESSAGE, applied_at=self.now
            )
            self.groups.append((Advance(id, status=status),))

    def confirm(self, task: Task) -> None:
        """Check a preassigned task against its node, using all filters. Assign the task if the node passes, and
        otherwise record why the task must wait.
        """
        memory, id = self.memory, task.id
        spec, capacity = self.view.spec_of(task), memory.fleet.get(task.node_id)
        if spec is None:
            return
        if capacity is None:
            memory.waiting.setdefault(task.node_id, {})[id] = None
            return
        demand = memory.get_demand(spec, self.view)
        count_key = task.node_id, task.service_id
        replicas = (
            self.view.get_node_usage(task.node_id).active_by_service.get(task.service_id, 0)
            + self._confirmed_on[count_key]
        )
        failed = find_first_failure(demand, capacity, replicas)
        obstacle = find_preassigned_obstacle(self.view, spec, task)
        if failed is None and obstacle is None:
            self._confirmed_on[count_key] += 1
            self.assign(task, task.node_id, self.confirmed, capacity.claim(demand.need, demand.ports), self.on_its_node)
            return
        memory.waiting.setdefault(task.node_id, {})[id] = None
        if failed is not None:
            text = f"the node {describe_filter_failure(failed, demand, capacity, replicas)}"
        else:
            assert obstacle is not None, "a task that passes all checks has been assigned"
            text = obstacle.text
        self.explain(task, text, TaskReason(ReasonCode.NO_NODE, text))

    def assign(
        self, task: Task, node_id: NodeId, status: TaskStatus, claimed: tuple[GenericResource, ...], reason: TaskReason
    ) -> None:
        """Assign a task to a node."""
        id = task.id
        if task.reason is not None and task.reason.previous_task:
            reason = _prepend_replacement_reason(reason, task.reason)
        self.groups.append((new_assign(id, task.version, node_id, status, claimed, reason),))
        self.memory.in_flight[id] = node_id

    def explain(self, task: Task, error: str, reason: TaskReason) -> None:
        """Record why the task is pending, unless it already has that error and reason."""
        if task.reason is not None and task.reason.previous_task:
            reason = evolve(reason, previous_task=task.reason.previous_task, made=_get_creation_reason(task.reason))
        if task.status.error == error and task.status.state is TaskState.PENDING and task.reason == reason:
            return
        status = TaskStatus(TaskState.PENDING, at=self.now, error=error, applied_at=self.now)
        self.groups.append((Advance(task.id, status=status, reason=reason),))


def is_no_longer_pending(task: Task) -> bool:
    """Return True if the task is past PENDING or no longer needs a node. The view may be ahead of the events seen so far."""
    return task.status.state > PENDING or task.desired > COMPLETE


def _prepend_replacement_reason(placement_reason: TaskReason, previous_reason: TaskReason) -> TaskReason:
    """Build the reason for a replacement task: why it was created, followed by why its node was chosen."""
    return evolve(
        placement_reason,
        text="; ".join(filter(None, (_get_creation_reason(previous_reason), placement_reason.text))),
        previous_task=previous_reason.previous_task,
    )


def _get_creation_reason(reason: TaskReason) -> str:
    """Return the text that says why the task was created. This works even if the scheduler has since replaced the
    reason with an explanation of why the task is pending.
    """
    return reason.made or ("" if reason.code in (ReasonCode.NO_NODE, ReasonCode.PLACED) else reason.text)
