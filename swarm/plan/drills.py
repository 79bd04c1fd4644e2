"""Checks whether a failure drill is safe, and measures its effects. Pure.

A drill freezes one node for a while to simulate its loss. The cluster state is polled throughout the drill, and tasks
that are unhealthy or on the frozen node are not counted as running.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import define, field

from swarm.classes import frozen
from swarm.model.ids import NodeId, ServiceId
from swarm.model.objects import Node
from swarm.model.specs import GlobalJob, ReplicatedJob
from swarm.model.states import NodeState, TaskState, UpdateState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import pluralize

JOB_MODES = (ReplicatedJob, GlobalJob)
"""The service modes whose tasks run to completion. A job task that is not running does not indicate downtime."""
PROBLEMS_LISTED_MAX = 5
"""The maximum number of problems to list when a drill is refused."""


@frozen
class ServiceImpact:
    """The impact of a drill on a service that had tasks on the frozen node."""

    name: str
    moved: int
    """The number of the service's tasks that were running on the frozen node."""
    gap_s: float
    """Seconds during which the service had no running task."""
    whole_s: float | None
    """Seconds until the service had as many running tasks as before.

    None if it did not recover during the drill, for example because its tasks wait for their node.
    """


@frozen
class DrillReport:
    """The measurements taken during a drill."""

    node: str
    stood_still_s: float = 0.0
    leaderless_s: float = 0.0
    """The longest time in seconds during which the managers could not commit changes, not counting the polling interval."""
    noticed_s: float | None = None
    """Seconds until the managers detected that the node was no longer ready."""
    back_s: float | None = None
    """Seconds from the end of the freeze until the node was ready again, or None if it is not ready yet."""
    services: tuple[ServiceImpact, ...] = ()
    is_over: bool = False


def list_drill_blockers(view: StoreView) -> list[str]:
    """Return the existing problems that would make a drill unsafe. The list is empty if there are none."""
    blockers = [*_iter_drill_blockers(view)]
    return (
        blockers
        if len(blockers) <= PROBLEMS_LISTED_MAX
        else [*blockers[:PROBLEMS_LISTED_MAX], f"{len(blockers) - PROBLEMS_LISTED_MAX} more"]
    )


def _iter_drill_blockers(view: StoreView) -> Iterator[str]:
    for node in view.nodes():
        if node.status.state is not NodeState.READY:
            yield f"node {format_node_name(view, node.id)} is {node.status.state.name.lower()}"
    for service in view.services():
        name = service.spec.name
        if service.update_status is not None and service.update_status.state is UpdateState.UPDATING:
            yield f"{name} is being updated"
        elif not isinstance(service.spec.mode, JOB_MODES):
            waiting = sum(
                task.is_live and task.status.state < TaskState.RUNNING for task in view.tasks_of_service(service.id)
            )
            if waiting:
                yield (
                    f"{waiting} task{'' if waiting == 1 else 's'} of service {name} "
                    f"{'is' if waiting == 1 else 'are'} not running"
                )
            if unhealthy := sum(task.is_up and not task.is_healthy for task in view.tasks_of_service(service.id)):
                yield f"service {name} has {pluralize(unhealthy, 'unhealthy task')}"


def describe_quorum_loss(view: StoreView, lost_node: Node) -> str:
    """Explain why the managers would lose quorum without this node. Return an empty string if they would keep it."""
    managers = sum(node.manager is not None for node in view.nodes())
    if lost_node.manager is None or managers - 1 > managers // 2:
        return ""
    text = (
        f"without {format_node_name(view, lost_node.id)}, {managers - 1} of {managers} managers would be left, which is "
        "not a majority"
    )
    return f"{text}; a cluster needs three managers to tolerate the loss of one"


@define(eq=False)
class _TrackedService:
    """The measurements collected so far for a service that had tasks on the frozen node."""

    name: str
    moved: int
    wanted: int
    gap_began: float | None = None
    gap_s: float = 0.0
    whole_s: float | None = None


@define(eq=False)
class DrillTracker:
    """The tracker that measures the effects of one drill. All times are in seconds on the same clock."""

    node_id: NodeId
    name: str
    began: float
    _services: dict[ServiceId, _TrackedService] = field(factory=dict)
    noticed_s: float | None = None
    leaderless_s: float = 0.0

    @classmethod
    def start_tracking(cls, view: StoreView, node_id: NodeId, now: float) -> DrillTracker:
        """Create a tracker for a drill that starts now."""
        course = cls(node_id, format_node_name(view, node_id), now)
        for service in view.services():
            running = [task for task in view.tasks_of_service(service.id) if task.is_healthy]
            moved = sum(task.node_id == node_id for task in running)
            if moved and not isinstance(service.spec.mode, JOB_MODES):
                course._services[service.id] = _TrackedService(service.spec.name, moved, len(running))
        course.observe(view, now)
        return course

    def observe(self, view: StoreView, now: float) -> None:
        """Update the measurements from the current cluster state."""
        node = view.node(self.node_id)
        if self.noticed_s is None and node is not None and node.status.state is not NodeState.READY:
            self.noticed_s = now - self.began
        for id, service in self._services.items():
            # The store may still show the frozen node's tasks as running, so they are excluded explicitly.
            running = sum(task.is_healthy and task.node_id != self.node_id for task in view.tasks_of_service(id))
            if not running and service.gap_began is None:
                service.gap_began = now
            elif running and service.gap_began is not None:
                service.gap_s, service.gap_began = service.gap_s + now - service.gap_began, None
            if running >= service.wanted and service.whole_s is None:
                service.whole_s = now - self.began

    def end(self, now: float) -> None:
        """Close any open downtime intervals, because the node and its tasks are resuming."""
        for service in self._services.values():
            if service.gap_began is not None:
                service.gap_s, service.gap_began = service.gap_s + now - service.gap_began, None

    def report(self, now: float, *, back_s: float | None = None, is_over: bool = False) -> DrillReport:
        """Return the measurements taken so far."""
        impacts = [
            ServiceImpact(
                service.name,
                service.moved,
                service.gap_s + (0.0 if service.gap_began is None else now - service.gap_began),
                service.whole_s,
            )
            for service in self._services.values()
        ]
        impacts.sort(key=lambda service: (-service.gap_s, service.name))
        return DrillReport(
            self.name, now - self.began, self.leaderless_s, self.noticed_s, back_s, tuple(impacts), is_over
        )
