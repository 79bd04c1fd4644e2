"""Checks that no slot runs two tasks at once, except where the rules allow it.

Both the managers' decisions and the tasks on the machines are checked. No reason given by a planner is trusted. Whether
a node was drained, or lost for as long as a service tolerates, is judged from the nodes' own records and the clocks
when a task is created or let go. A task's reason and origin are ignored. Each start on a machine is then checked: any
other task that still runs in the slot must fall under an exception in docs/guarantees.md.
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
from swarm.model.states import Availability, NodeState, TaskState, UpdateOrder
from swarm.model.store.store import Store
from swarm.plan.nodes.liveness import GRACE_PERIODS
from swarm.plan.services.moves import is_sent_away
from swarm.plan.services.restart import old_task_timeout_s
from swarm.testing.checks.capacity import crowded, meets, overfull
from swarm.testing.executor import SimulatedTask

PLANNED_S = 1.0
"""Seconds in which a decision made while a node was lost may be committed after its return.

The node then stops tasks that it has no record of.
"""
Place: TypeAlias = "tuple[ServiceId, int, NodeId | None]"
"""A service's slot, with the node for global services and jobs."""


@define
class SlotRules:
    """Which nodes were away or drained, and which tasks run in each slot."""

    latest_clock: Callable[[], float]
    _away: dict[NodeId, tuple[float, NodeStatus]] = field(factory=dict)
    """Node to when it was last not READY, and its status then."""
    _drained: dict[NodeId, float] = field(factory=dict)
    """Node to when it was last drained."""
    _left: set[TaskId] = field(factory=set)
    """Tasks that were rightly replaced before they had stopped, and so may run on for a while."""
    _running: dict[Place, list[SimulatedTask]] = field(factory=dict)
    """Tasks started in each slot that had not ended when the next one started."""

    def node_changed(self, before: Node) -> None:
        """Record a node's state before a change."""
        if before.status.state is not NodeState.READY:
            self._away[before.id] = trio.current_time(), before.status
        if before.spec.availability is Availability.DRAIN:
            self._drained[before.id] = trio.current_time()

    def is_present(self, node: Node | None) -> bool:
        """Whether a node is READY, and was when the latest decisions were made."""
        if node is None or node.status.state is not NodeState.READY:
            return False
        return trio.current_time() - self._away.get(node.id, (-inf, None))[0] >= PLANNED_S

    def decided(self, store: Store, task: Task, *, may_run: bool) -> Iterator[str]:
        """Check a task that was created or may now run. Yields violations if another task may still run in its slot."""
        service, spec = store.service(task.service_id), store.spec_of(task)
        if service is None or spec is None:
            return
        per_node = isinstance(spec.mode, Global | GlobalJob)
        for other in store.tasks_of_service(task.service_id):
            if other.id == task.id or other.slot != task.slot or (per_node and other.node_id != task.node_id):
                continue
            if not TaskState.ASSIGNED <= other.status.state <= TaskState.RUNNING:
                continue
            if self._is_moving(store, other, (spec, service.spec)):
                self._left.add(other.id)
            if may_run and not self._may_meet(store, service, task, other):
                yield (
                    f"slot {task.slot} of {service.spec.name}: task {task.id} may run while {other.id} is "
                    f"{other.status.state.name} (desired {other.desired.name}), and no exception holds"
                )

    def given_up(self, store: Store, task: Task) -> None:
        """Note a task that managers declared over, although its machine may still run it.

        Its node no longer suits it, was lost for long enough, was removed, or cannot reach the task's runtime.
        """
        service, spec, node = store.service(task.service_id), store.spec_of(task), store.node(task.node_id)
        if service is None or spec is None:
            return
        if node is None:
            self._left.add(task.id)  # its node was removed, and runs it until it leaves
            return
        is_crammed = overfull(store, node) or crowded(store, task)
        suits = meets(node, service.spec.task.placement.constraints) and not is_crammed
        is_silent = spec.task.runtime_kind in node.description.silent
        if not suits or is_silent or self._is_moving(store, task, (spec, service.spec)):
            self._left.add(task.id)

    def started(self, store: Store, started: SimulatedTask) -> Iterator[str]:
        """Check a task that starts on a machine. Yields violations."""
        work = started.workload
        place = (work.service_id, work.slot, work.node_id if isinstance(work.spec.mode, Global | GlobalJob) else None)
        others = [one for one in self._running.get(place, ()) if one.is_running]
        self._running[place] = [*others, started]
        service, task = store.service(work.service_id), store.task(work.task_id)
        if service is None or task is None:
            return
        for one in others:
            other = store.task(one.workload.task_id)
            if other is not None and not self._may_meet(store, service, task, other):
                yield (
                    f"slot {task.slot} of {service.spec.name}: task {task.id} was started while {other.id} runs, "
                    f"which is said to be {other.status.state.name} (desired {other.desired.name})"
                )

    def restored(self, store: Store) -> None:
        """Continue from a restored backup. Tasks started after its moment are unknown to it, and block no others."""
        known = {task.id for task in store.tasks() if task.status.state is TaskState.RUNNING}
        for place, tasks in self._running.items():
            self._running[place] = [one for one in tasks if one.workload.task_id in known]

    def _may_meet(self, store: Store, service: Service, task: Task, other: Task) -> bool:
        """Whether a task may run beside another one in its slot: the documented exceptions."""
        unleased = [one for one in (task, other) if (spec := store.spec_of(one)) is None or not spec.at_most_one]
        if len(unleased) < 2:
            # A task that started before `at_most_one` was set has no lease, so it keeps running on a lost node.
            return any(one.id in self._left for one in unleased)
        if task.id in self._left or other.id in self._left:
            return True
        if other.job_iteration != task.job_iteration:
            return True  # a new run of a job does not wait for the one that it replaces
        orders = [one.update for one in (store.spec_of(task), service.spec) if one is not None]
        if any(update is not None and update.order is UpdateOrder.START_FIRST for update in orders):
            return True
        return self.latest_clock() - task.created_at >= old_task_timeout_s(store.spec_of(other))

    def _is_moving(self, store: Store, task: Task, specs: tuple[ServiceSpec, ServiceSpec]) -> bool:
        """Whether a task may be replaced before it has stopped: its node is lost or drained, or was a moment ago."""
        node = store.node(task.node_id)
        if node is None:
            return True
        now = trio.current_time()
        if is_sent_away(task):
            return True
        if task.job_iteration is None and (
            node.spec.availability is Availability.DRAIN or now - self._drained.get(node.id, -inf) < PLANNED_S
        ):
            return True
        left, before = self._away.get(node.id, (-inf, node.status))
        statuses = [node.status, before] if now - left < PLANNED_S else [node.status]
        return any(self._is_lost(store, status, spec) for status in statuses for spec in specs)

    def _is_lost(self, store: Store, status: NodeStatus, spec: ServiceSpec) -> bool:
        """Whether a node has been away for as long as the service waits for it, by the clock that is furthest ahead."""
        if status.state not in (NodeState.DOWN, NodeState.DISCONNECTED):
            return False
        assert store.cluster is not None, "whoever has nodes is a cluster"
        settings, is_down = store.cluster.settings, status.state is NodeState.DOWN
        after_s = settings.replace_after_s if spec.replace_after_s is None else spec.replace_after_s
        if after_s is None:
            return is_down
        silent_s = GRACE_PERIODS * settings.heartbeat_period_s if is_down else 0.0
        return max(0.0, self.latest_clock() - status.since) + silent_s >= after_s
