"""Determines when an at-most-one task on an unresponsive node is certain to have stopped. Pure.

The node renews a lease with the leader, and kills the task when the lease expires, whether or not its daemon is
running. The lease is measured from when the node requested it. The leader's wait is measured from when it received the
last request, or from when it was elected; no leader can be elected between a request and its confirmation by a
majority. The replacement therefore never starts too early, regardless of who the leader is and of what the wall clocks
say.

Leases differ in length (`plan/lease_terms.py`). The invariant: **a node never uses a longer lease than the task's
stored `outstanding_s`, and every leader waits for that long.** A longer lease is therefore stored before it is granted,
and a shorter one counts only after the node has reported that it enforces it. A task without terms has the minimum
duration, which is all that a manager before protocol 14 knows. Terms are stored only while there is no such manager,
and no such manager can join afterward.
"""

from __future__ import annotations

import math
from collections.abc import Iterator

from swarm.model.ids import Instant, NodeId
from swarm.model.objects import UNLIMITED_LEASE_S, LeaseTerms, Node, Task
from swarm.model.specs import STOP_GRACE_S, ContainerSpec, ProcessSpec, ServiceSpec
from swarm.model.states import NodeState
from swarm.model.store.view import StoreView
from swarm.plan.nodes.grace_period import get_replace_after_s

LEASE_DURATION_S = 15.0
"""The minimum duration of a lease: the seconds for which a task may run without a reply from the managers."""
LEASE_RENEWAL_INTERVAL_S = 2.0
"""Seconds between two lease renewal requests."""
KILL_ALLOWANCE_S = 5.0
"""Seconds allowed for killing a task after its lease expires."""
CLOCK_DRIFT_FACTOR = 1.1
"""The safety factor for clock drift, which allows the clock rates of two hosts to differ by 10%."""
SAFE_REPLACEMENT_DELAY_S = CLOCK_DRIFT_FACTOR * (LEASE_DURATION_S + KILL_ALLOWANCE_S)
"""Seconds after the last renewal of a minimum lease until its task is certain to have stopped and may be replaced."""
NOTICE_SHARE_MAX = 0.2
"""The maximum time between a task's stop signal and its lease's expiry, as a fraction of the lease's duration."""


def compute_lease_duration_s(failover_delay_s: float) -> float:
    """Return the longest lease that does not postpone a replacement beyond the failover delay."""
    return min(max(LEASE_DURATION_S, failover_delay_s / CLOCK_DRIFT_FACTOR - KILL_ALLOWANCE_S), UNLIMITED_LEASE_S)


def compute_replacement_delay_s(task: Task) -> float:
    """Return the seconds after its last renewal until a leased task is certain to have stopped. May be infinite."""
    if needs_fencing(task):
        return math.inf
    duration_s = LEASE_DURATION_S if task.lease is None else task.lease.outstanding_s
    return CLOCK_DRIFT_FACTOR * (duration_s + KILL_ALLOWANCE_S)


def needs_fencing(task: Task) -> bool:
    """Return True if the task may run for any length of time on an unreachable node, until an operator fences it."""
    return task.is_on_node and task.lease is not None and task.lease.outstanding_s >= UNLIMITED_LEASE_S


def compute_notice_s(spec: ServiceSpec, terms: LeaseTerms | None) -> float:
    """Return how many seconds before the end of its lease a task gets its stop signal.

    Return 0 for a task without terms, which is killed without a stop signal. Its cluster may be in the middle of an
    upgrade, and a daemon's restart may need the whole lease.
    """
    runtime = spec.task.runtime
    if terms is None or not isinstance(runtime, ProcessSpec | ContainerSpec):
        return 0.0
    grace_s = STOP_GRACE_S if runtime.stop_grace_s is None else runtime.stop_grace_s
    return min(grace_s, NOTICE_SHARE_MAX * terms.duration_s)


class LeaseTracker:
    """The leader's record of each node's lease. Times are in seconds on its monotonic clock."""

    def __init__(self, started_at: float) -> None:
        self._began = started_at
        self._asked: dict[NodeId, float] = {}

    def record_renewal(self, node_id: NodeId, now: float) -> None:
        """Record that the node has requested a renewal of its lease."""
        self._asked[node_id] = now

    def forget(self, node_id: NodeId) -> None:
        """Forget the lease of a removed node."""
        self._asked.pop(node_id, None)

    def get_remaining_s(self, node_id: NodeId, now: float, delay_s: float = SAFE_REPLACEMENT_DELAY_S) -> float:
        """Return the seconds until `delay_s` have passed since the node's last renewal, if it remains unresponsive."""
        return max(0.0, self._asked.get(node_id, self._began) + delay_s - now)

    def find_expired_tasks(self, view: StoreView, node: Node, now: float, wall_time: Instant) -> Iterator[Task]:
        """Yield the tasks on an unreachable node that may now be replaced. A task qualifies if its lease has certainly
        expired and its service no longer waits for the node.
        """
        if not node.status.state.is_unreachable or self.get_remaining_s(node.id, now) > 0:
            return
        for task, spec in _iter_leased_tasks(view, node):
            if self.get_remaining_s(node.id, now, compute_replacement_delay_s(task)) > 0:
                continue
            # Changing the delay replaces no task, so the task's own revision may have an outdated one.
            after_s = get_replace_after_s(get_strictest_spec(view, task) or spec, view.cluster)
            is_down = node.status.state is NodeState.DOWN
            if is_down if after_s is None else node.status.since + after_s <= wall_time:
                yield task


def find_lease_holders(view: StoreView) -> frozenset[NodeId]:
    """Return the nodes that have live tasks of at-most-one services, except those whose leases never expire."""
    services = [service.id for service in view.services() if service.spec.at_most_one]
    tasks = (task for id in services for task in (*view.tasks_of_service(id), *view.one_off_tasks_of(id)))
    expiring = (task for task in tasks if not needs_fencing(task))
    return frozenset(task.node_id for task in expiring if task.node_id and task.is_live and not task.is_verification)


def list_possibly_running_tasks(view: StoreView, node: Node, now: Instant) -> list[Task]:
    """Return the at-most-one tasks that may still be running on a node that an operator wants to remove.

    The time at which the node stopped responding may have been recorded by an earlier leader, whose clock may be ahead
    of the current leader's.
    """
    silent_s = abs(now - node.status.since) if node.status.state.is_unreachable else 0.0
    return [task for task, _ in _iter_leased_tasks(view, node) if silent_s < compute_replacement_delay_s(task)]


def find_unleased_tasks(view: StoreView, node: Node) -> list[Task]:
    """Return the node's tasks that have no lease although their service has `at_most_one`.

    They were started before the flag was set, and the update has not replaced them yet. Nothing stops them while their
    node is partitioned, however long the managers wait.
    """
    return [
        task
        for task in view.tasks_of_node(node.id)
        if task.is_on_node
        and _is_at_most_one(get_strictest_spec(view, task))
        and not _is_at_most_one(view.spec_of(task))
    ]


def get_strictest_spec(view: StoreView, task: Task) -> ServiceSpec | None:
    """Return the spec that determines whether the task may overlap with its replacement.

    This is the service's current spec if it has `at_most_one`, because the replacement will use it. Otherwise it is the
    task's own spec.
    """
    service = view.service(task.service_id)
    is_exclusive = service is not None and service.spec.at_most_one and not task.is_verification
    return service.spec if service is not None and is_exclusive else view.spec_of(task)


def _is_at_most_one(spec: ServiceSpec | None) -> bool:
    return spec is not None and spec.at_most_one


def _iter_leased_tasks(view: StoreView, node: Node) -> Iterator[tuple[Task, ServiceSpec]]:
    for task in view.tasks_of_node(node.id):
        if task.is_on_node and (spec := view.spec_of(task)) is not None and spec.at_most_one:
            yield task, spec
