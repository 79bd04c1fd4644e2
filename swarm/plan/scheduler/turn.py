"""One call of the scheduler: its limits, and what it has decided so far."""

from __future__ import annotations

from collections import Counter

from attrs import evolve

from swarm.model.changes import Advance, Assign, Group
from swarm.model.codec.construct import constructor_of
from swarm.model.ids import Instant, NodeId, ServiceId, TaskId
from swarm.model.objects import Task, TaskStatus
from swarm.model.placement_reasons import Reason, ReasonCode
from swarm.model.specs import GenericResource
from swarm.model.states import COMPLETE, PENDING, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.scheduler.by_volume import Claims
from swarm.plan.scheduler.filters import failure, obstacle
from swarm.plan.scheduler.memory import SchedulerMemory

PLACEMENTS_A_PLAN = 1000
"""Most changes of one plan: about 5 ms to decide on them, and as much again to apply them."""
NODES_A_PLAN = 4000
"""Most nodes that one plan reads or filters: about 8 ms."""

ASSIGNED_MESSAGE = "assigned to a node"
CONFIRMED_MESSAGE = "confirmed on its node"
STOPPED_MESSAGE = "stopped before it was placed"

new_assign = constructor_of(Assign)


class Turn:
    """One call of `plan`: its remaining limits, and its decisions so far."""

    def __init__(self, view: StoreView, memory: SchedulerMemory, now: Instant) -> None:
        self.view = view
        self.memory = memory
        self.now = now
        self.groups: list[Group] = []
        self.wake: dict[str, Instant] = {}
        self.nodes_left = NODES_A_PLAN
        self.assigned = TaskStatus(TaskState.ASSIGNED, at=now, message=ASSIGNED_MESSAGE, applied_at=now)
        self.confirmed = TaskStatus(TaskState.ASSIGNED, at=now, message=CONFIRMED_MESSAGE, applied_at=now)
        self.claims: Claims = {}
        self._confirmed_on: Counter[tuple[NodeId, ServiceId]] = Counter()
        """Tasks assigned in this scheduler run, by node and service. The store does not count them yet."""
        self.on_its_node = Reason(ReasonCode.PLACED, "made for this node, which has what it asks for")

    @property
    def changes_left(self) -> int:
        """Number of further changes that this plan may make."""
        return PLACEMENTS_A_PLAN - len(self.groups)

    def stop(self, id: TaskId) -> None:
        """End a task that was told to stop before it had a node."""
        task = self.view.task(id)
        if task is not None and task.status.state <= TaskState.PENDING and task.desired == TaskState.SHUTDOWN:
            status = TaskStatus(TaskState.SHUTDOWN, at=self.now, message=STOPPED_MESSAGE, applied_at=self.now)
            self.groups.append((Advance(id, status=status),))

    def confirm(self, task: Task) -> None:
        """Check a task that was made for a node against all filters, on that node alone."""
        memory, id = self.memory, task.id
        spec, room = self.view.spec_of(task), memory.fleet.get(task.node_id)
        if spec is None:
            return
        if room is None:
            memory.waiting.setdefault(task.node_id, {})[id] = None
            return
        demand = memory.demand(spec, self.view)
        place = task.node_id, task.service_id
        replicas = self.view.usage(task.node_id).active_by_service.get(task.service_id, 0) + self._confirmed_on[place]
        failed = failure(demand, room, replicas)
        if failed is None:
            self._confirmed_on[place] += 1
            self.assign(task, task.node_id, self.confirmed, room.claim(demand.need, demand.ports), self.on_its_node)
            return
        memory.waiting.setdefault(task.node_id, {})[id] = None
        text = f"the node {obstacle(failed, demand, room, replicas)}"
        self.explain(task, text, Reason(ReasonCode.NO_NODE, text))

    def assign(
        self, task: Task, node_id: NodeId, status: TaskStatus, claimed: tuple[GenericResource, ...], reason: Reason
    ) -> None:
        """Give a task its node."""
        id = task.id
        if task.reason is not None and task.reason.previous_task:
            reason = _with_predecessor(reason, task.reason)
        self.groups.append((new_assign(id, task.version, node_id, status, claimed, reason),))
        self.memory.in_flight[id] = node_id

    def explain(self, task: Task, error: str, reason: Reason) -> None:
        """Record why the task waits, unless it already says so."""
        if task.reason is not None and task.reason.previous_task:
            reason = evolve(reason, previous_task=task.reason.previous_task, made=_made(task.reason))
        if task.status.error == error and task.status.state is TaskState.PENDING and task.reason == reason:
            return
        status = TaskStatus(TaskState.PENDING, at=self.now, error=error, applied_at=self.now)
        self.groups.append((Advance(task.id, status=status, reason=reason),))


def is_settled(task: Task) -> bool:
    """Whether the task has a node or no longer wants one. The view may be newer than the events seen so far."""
    return task.status.state > PENDING or task.desired > COMPLETE


def _with_predecessor(placed: Reason, before: Reason) -> Reason:
    """Why a replacement is on its node: the reason for the replacement, then the reason for the node."""
    return evolve(
        placed, text="; ".join(filter(None, (_made(before), placed.text))), previous_task=before.previous_task
    )


def _made(before: Reason) -> str:
    """Why the task was created, even if it has since had to wait."""
    return before.made or ("" if before.code in (ReasonCode.NO_NODE, ReasonCode.PLACED) else before.text)
