"""The `one-off` planner, which stops and removes one-off tasks. It never creates or replaces one.

The manager that serves a client normally removes the client's task. This planner covers the case in which that manager
is gone. A running task needs no help, because its node stops it when the client's stream ends. A task in any other
state has a lease, which the manager renews. The planner measures the lease from when it saw the last renewal, so the
clocks of different leaders are never compared, and a new leader starts every lease afresh.

A drain lets a started task finish, as it does for jobs.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from attrs import define, field

from swarm.model.changes import Advance, Kind
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant, TaskId
from swarm.model.objects import Node, Task
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.states import Availability, NodeState, TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.quarantine import working_on
from swarm.plan.scheduler.one_off_exclusion import describe_one_off_task

ONE_OFF_LEASE_S = 45.0
"""Seconds after which a one-off task that is not running is removed, unless its lease is renewed."""
ONE_OFF_RENEWAL_INTERVAL_S = 10.0
CLIENT_GONE_REASON = TaskReason(ReasonCode.NOT_RESTARTED, "the client has disconnected")


@define
class OneOffMemory:
    """The memory of the `one-off` planner. It is modified in place."""

    aside: frozenset[str] = frozenset()
    """The IDs of the quarantined services."""
    leases: dict[TaskId, tuple[tuple[int, bool], Instant]] = field(factory=dict)
    """For each one-off task, its renewal count and whether it is running, and the time when either last changed."""


class OneOffPlanner:
    """The `one-off` planner. Its keys are the IDs of one-off tasks."""

    name = "one-off"
    slice_keys = 200

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[OneOffMemory, Iterable[str]]:
        """Return an empty memory and the IDs of all one-off tasks."""
        services = view.list_services_with_one_off_tasks()
        keys = [task.id for id in services for task in view.one_off_tasks_of(id)]
        return OneOffMemory(frozenset(quarantined_ids)), keys

    def dirty(self, event: Event, memory: OneOffMemory) -> Iterable[str]:
        """Return a changed one-off task, or all of them if a service was removed or a node changed its state."""
        if event.kind is Kind.TASK:
            task = event.object
            return (task.id,) if isinstance(task, Task) and task.one_off is not None else ()
        if memory.leases and (
            (event.kind is Kind.SERVICE and event.after is None)
            or (event.kind is Kind.NODE and event.alters(Node, _get_watched_node_fields))
        ):
            return tuple(memory.leases)
        return ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: OneOffMemory, now: Instant, ids: IdGenerator
    ) -> Plan[OneOffMemory]:
        """Stop or remove the tasks whose client, service or node is gone, and set a timer for each lease."""
        changes: list[Advance] = []
        wake: dict[str, Instant] = {}
        for id in map(TaskId, keys):
            task, lease = view.task(id), memory.leases.pop(id, None)
            if task is None or task.one_off is None or task.desired is TaskState.REMOVE:
                continue
            if task.service_id in memory.aside:
                continue
            is_running = task.status.state is TaskState.RUNNING
            seen = task.one_off.renewals, is_running
            since = min(lease[1], now) if lease is not None and lease[0] == seen else now
            memory.leases[id] = seen, since
            if not is_running:
                wake[id] = Instant(since + ONE_OFF_LEASE_S)
            with working_on(task.service_id):
                changes += filter(None, [_decide_change(view, task, is_expired=id in wake and wake[id] <= now)])
        future = {id: at for id, at in wake.items() if at > now}
        return Plan(memory, tuple([(change,) for change in changes]), future)


def _get_watched_node_fields(node: Node) -> object:
    return node.status.state, node.spec.availability, node.spec.stops_stuck


def _decide_change(view: StoreView, task: Task, *, is_expired: bool) -> Advance | None:
    """Return the change that a one-off task needs now, or None."""
    node = view.node(task.node_id)
    if view.service(task.service_id) is None:
        return Advance(
            task.id, TaskState.REMOVE, reason=TaskReason(ReasonCode.SERVICE_REMOVED, "the service was removed")
        )
    if is_expired:
        return Advance(task.id, TaskState.REMOVE, reason=CLIENT_GONE_REASON)
    if task.status.state.is_terminal:
        # The record stays until the client has its result. If the leader ended the task, its node has yet to stop it.
        return Advance(task.id, TaskState.SHUTDOWN) if task.is_live else None
    if not task.is_on_node:
        return None
    name = format_node_name(view, task.node_id)
    if node is None or node.status.state is NodeState.DOWN:
        return Advance(task.id, TaskState.REMOVE, reason=TaskReason(ReasonCode.NODE_DOWN, f"node {name} is down"))
    return _decide_drain_change(view, task, node) if task.is_live else None


def _decide_drain_change(view: StoreView, task: Task, node: Node) -> Advance | None:
    """Stop a task on a drained node, or record that the drain is waiting for the task."""
    name = format_node_name(view, node.id)
    if node.spec.availability is not Availability.DRAIN:
        reason = TaskReason(ReasonCode.PLACED, "the task's node is available again")
        return Advance(task.id, reason=reason) if task.has_reason(ReasonCode.WAITING) else None
    if node.spec.stops_stuck or task.status.state < TaskState.STARTING:
        return Advance(
            task.id, TaskState.SHUTDOWN, reason=TaskReason(ReasonCode.NODE_DRAINED, f"node {name} was drained")
        )
    text = f"node {name} is being drained; {describe_one_off_task(view, task)} runs to completion first"
    reason = TaskReason(ReasonCode.WAITING, text)
    return None if task.reason == reason else Advance(task.id, reason=reason)
