"""When a task that must never run twice has surely ended on a node that is silent. Pure.

Its node renews a lease with the leader, and kills the task when the lease is over, with or without its daemon. The lease counts
from the moment at which the node asked for it, and the leader's wait from the moment at which it heard the last request, or began
to lead: no leader can be elected between a request and its confirmation by a majority. So the successor never starts too early,
whoever leads, and whatever the clocks on the wall say.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Node, Task
from swarm.model.specs import ServiceSpec
from swarm.model.states import NodeState
from swarm.model.store.view import StoreView
from swarm.plan.nodes.grace_period import patience_s

LEASE_S = 15.0
"""Seconds that a task runs on without an answer of the managers."""
RENEW_S = 5.0
"""Seconds between two requests."""
KILL_S = 5.0
"""Seconds that the kill may take."""
CLOCKS = 1.1
"""Clocks of machines may run apart by a tenth."""
SUCCESSOR_AFTER_S = CLOCKS * (LEASE_S + KILL_S)


class Leases:
    """The leases that a leader knows of. Times are seconds of its monotonic clock."""

    def __init__(self, began: float) -> None:
        self._began = began
        self._asked: dict[NodeId, float] = {}

    def asked(self, node_id: NodeId, now: float) -> None:
        """The node asks for its tasks to run on."""
        self._asked[node_id] = now

    def forget(self, node_id: NodeId) -> None:
        """The node was removed."""
        self._asked.pop(node_id, None)

    def left_s(self, node_id: NodeId, now: float) -> float:
        """Seconds until the node's tasks have surely ended, if it stays silent."""
        return max(0.0, self._asked.get(node_id, self._began) + SUCCESSOR_AFTER_S - now)

    def ended(self, view: StoreView, node: Node, now: float, wall: Instant) -> Iterator[Task]:
        """The tasks on a node without a session that have surely ended, and whose service waits no longer for the node."""
        if not node.status.state.is_away or self.left_s(node.id, now) > 0:
            return
        for task, spec in _leased(view, node):
            after_s = patience_s(spec, view.cluster)
            is_down = node.status.state is NodeState.DOWN
            if is_down if after_s is None else node.status.since + after_s <= wall:
                yield task


def holders(view: StoreView) -> frozenset[NodeId]:
    """The nodes that have such tasks."""
    services = [service.id for service in view.services() if service.spec.at_most_one]
    return frozenset(
        task.node_id for id in services for task in view.tasks_of_service(id) if task.node_id and task.is_live
    )


def may_run_on(view: StoreView, node: Node, now: Instant) -> list[Task]:
    """Tasks that must never run twice, and may still run on the node, for an operator who wants to remove it.

    The node may have fallen silent by the clock of another leader, which may be ahead of this one's.
    """
    if node.status.state.is_away and abs(now - node.status.since) >= SUCCESSOR_AFTER_S:
        return []
    return [task for task, _ in _leased(view, node)]


def find_unleased_tasks(view: StoreView, node: Node) -> list[Task]:
    """Return the node's tasks that have no lease although their service has `at_most_one`.

    They were started before the flag was set, and the update has not replaced them. Nothing stops them while their node is
    cut off, however long the managers wait.
    """
    return [
        task
        for task in view.tasks_of_node(node.id)
        if task.is_on_node and _has_flag(strictest_spec(view, task)) and not _has_flag(view.spec_of(task))
    ]


def strictest_spec(view: StoreView, task: Task) -> ServiceSpec | None:
    """Return the spec that decides whether the task may overlap with its successor.

    It is the service's current spec if that has `at_most_one`, because the successor will have it. Otherwise it is the
    task's own.
    """
    service = view.service(task.service_id)
    return service.spec if service is not None and service.spec.at_most_one else view.spec_of(task)


def _has_flag(spec: ServiceSpec | None) -> bool:
    return spec is not None and spec.at_most_one


def _leased(view: StoreView, node: Node) -> Iterator[tuple[Task, ServiceSpec]]:
    for task in view.tasks_of_node(node.id):
        if task.is_on_node and (spec := view.spec_of(task)) is not None and spec.at_most_one:
            yield task, spec
