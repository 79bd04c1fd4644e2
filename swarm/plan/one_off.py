"""The `one-off` planner, which stops and removes one-off tasks. It never creates or replaces one.

The manager that serves a client normally removes the client's task. This planner covers the case in which that manager
is gone. A running task needs no help, because its node stops it when the client's stream ends. A task in any other
state has a lease, which the manager renews. The planner measures the lease from when it saw the last renewal, so the
clocks of different leaders are never compared, and a new leader starts every lease afresh.

A drain lets a started task finish, as it does for jobs.

A detached task has no client to take its result, so its record is kept for a while after it has ended. It is never
replaced, so stopping it on a node that is down would only lose its work. It is stopped only if something waits for it,
or if its author may no longer run it (`plan/access/detached_tasks.py`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from attrs import define, field

from swarm.model.changes import Advance, Kind
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant, ServiceId, TaskId
from swarm.model.objects import Cluster, Node, Task
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.states import Availability, NodeState, TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import find_csi_mounts
from swarm.plan.access.detached_tasks import stop_if_forbidden
from swarm.plan.base import Plan
from swarm.plan.nodes.leases import get_strictest_spec
from swarm.plan.quarantine import working_on
from swarm.plan.scheduler.one_off_exclusion import describe_one_off_task
from swarm.plan.volumes.copied_paths import OUTDATED_MOUNT_TEXT, is_stranded_by_copy

ONE_OFF_LEASE_S = 45.0
"""Seconds after which a one-off task that is not running is removed, unless its lease is renewed."""
ONE_OFF_RENEWAL_INTERVAL_S = 10.0
CLIENT_GONE_REASON = TaskReason(ReasonCode.NOT_RESTARTED, "the client has disconnected")
DETACHED_RECORD_RETENTION_S = 7 * 86_400.0
"""Seconds for which the record and the logs of a finished detached task are kept."""
DETACHED_RECORDS_MAX = 20
"""The maximum number of finished detached tasks that one service keeps. Each has a stopped container on its node."""
_RECORD_EXPIRED_REASON = TaskReason(ReasonCode.NOT_RESTARTED, "the task's record has expired")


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
        """Return the ID of the one-off task that the event changed.

        Return the IDs of all one-off tasks in `memory.leases` if a service was removed, or if a node, the users, a
        stack or its path records changed.
        """
        if event.kind is Kind.TASK:
            task = event.object
            return (task.id,) if isinstance(task, Task) and task.one_off is not None else ()
        if memory.leases and (
            (event.kind is Kind.SERVICE and event.after is None)
            or event.kind is Kind.STACK_PATHS
            or (event.kind is Kind.STACK and event.before is None)
            or (event.kind is Kind.CLUSTER and event.alters(Cluster, lambda cluster: cluster.people))
            or (event.kind is Kind.NODE and event.alters(Node, _get_watched_node_fields))
        ):
            return tuple(memory.leases)
        return ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: OneOffMemory, now: Instant, ids: IdGenerator
    ) -> Plan[OneOffMemory]:
        """Stop or remove the tasks whose client, service or node is gone, and set a timer for each lease."""
        changes: dict[str, Advance] = {}
        services_with_records: dict[ServiceId, None] = {}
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
            if task.one_off.verification is not None:
                # The `verifications` planner removes it, unless the operation is gone, as after a restore of the cluster.
                is_orphan = view.backups.get_operation(task.one_off.verification.operation_id) is None
                wake[id] = now if is_orphan else Instant(now + ONE_OFF_LEASE_S)
            elif is_finished_detached_task(task):
                wake[id] = Instant(_get_end_time(task) + DETACHED_RECORD_RETENTION_S)
                services_with_records[task.service_id] = None
            elif not is_running:
                wake[id] = Instant(since + ONE_OFF_LEASE_S)
            with working_on(task.service_id):
                if change := _decide_change(view, task, is_expired=id in wake and wake[id] <= now):
                    changes[id] = change
        for service_id in services_with_records:
            changes.update((change.task_id, change) for change in _remove_surplus_records(view, service_id))
        future = {id: at for id, at in wake.items() if at > now}
        return Plan(memory, tuple([(change,) for change in changes.values()]), future)


def is_finished_detached_task(task: Task) -> bool:
    """Return True if the task is only the record of a detached task that has ended."""
    return task.one_off is not None and task.one_off.is_detached and task.status.state.is_terminal


def _get_end_time(task: Task) -> Instant:
    return task.status.applied_at or task.status.at


def _remove_surplus_records(view: StoreView, service_id: ServiceId) -> Iterator[Advance]:
    """Remove the service's finished detached tasks, except those that ended last."""
    tasks = view.one_off_tasks_of(service_id)
    records = [task for task in tasks if is_finished_detached_task(task) and task.desired is not TaskState.REMOVE]
    for task in sorted(records, key=lambda task: (_get_end_time(task), task.id))[:-DETACHED_RECORDS_MAX]:
        yield Advance(task.id, TaskState.REMOVE, reason=_RECORD_EXPIRED_REASON)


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
        reason = _RECORD_EXPIRED_REASON if is_finished_detached_task(task) else CLIENT_GONE_REASON
        return Advance(task.id, TaskState.REMOVE, reason=reason)
    if task.status.state.is_terminal:
        # The record stays until the client has its result. If the leader ended the task, its node has yet to stop it.
        return Advance(task.id, TaskState.SHUTDOWN) if task.is_live else None
    if stop := stop_if_forbidden(view, task):
        return stop
    if is_stranded_by_copy(view, task):
        return Advance(task.id, TaskState.SHUTDOWN, reason=TaskReason(ReasonCode.UPDATED, OUTDATED_MOUNT_TEXT))
    if not task.is_on_node:
        return None
    if node is None or node.status.state is NodeState.DOWN:
        return _decide_node_loss_change(view, task, node)
    return _decide_drain_change(view, task, node) if task.is_live else None


def _decide_node_loss_change(view: StoreView, task: Task, node: Node | None) -> Advance | None:
    """Remove a task that depends on its client. Stop a detached one if a drain or another task may be waiting for it."""
    assert task.one_off is not None, "the task must be a one-off task"
    reason = TaskReason(ReasonCode.NODE_DOWN, f"node {format_node_name(view, task.node_id)} is down")
    if node is None or not task.one_off.is_detached or task.status.state is not TaskState.RUNNING:
        return Advance(task.id, TaskState.REMOVE, reason=reason)
    # A local volume is not a reason: it leaves the node only once the node's tasks are known to have ended.
    specs = filter(None, (view.spec_of(task), get_strictest_spec(view, task)))
    # A task whose lease has terms need not be stopped here: the dispatcher orphans it once the lease has expired.
    is_exclusive = task.lease is None and any(spec.at_most_one or find_csi_mounts(spec) for spec in specs)
    is_awaited = node.spec.availability is Availability.DRAIN or is_exclusive
    return Advance(task.id, TaskState.SHUTDOWN, reason=reason) if is_awaited and task.is_live else None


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
    if task.one_off is not None and task.one_off.is_detached:  # there is no client that someone could end
        text += f" (`swarm task rm {task.id}` stops it)"
    reason = TaskReason(ReasonCode.WAITING, text)
    return None if task.reason == reason else Advance(task.id, reason=reason)
