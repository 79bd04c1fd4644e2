"""A drill: one machine stands still for a while, as if it were lost. This says what speaks against it, and measures what follows.

Pure. The managers' state is looked at again and again; a task counts as running if its machine does not stand still.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import define, field, frozen

from swarm.model.ids import NodeId, ServiceId
from swarm.model.objects import Node
from swarm.model.specs import GlobalJob, ReplicatedJob
from swarm.model.states import NodeState, TaskState, UpdateState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView

JOBS = (ReplicatedJob, GlobalJob)
"""They end, so that a task of theirs that does not run is no gap."""
NAMED_MAX = 5
"""Problems that are named before a drill is refused."""


@frozen
class ServiceCourse:
    """What became of a service that had tasks on the machine."""

    name: str
    moved: int
    """Its tasks that ran there."""
    gap_s: float
    """Seconds without any running task."""
    whole_s: float | None
    """Seconds until as many ran as before. None: not within the drill, as with tasks that wait for their machine."""


@frozen
class DrillReport:
    """What was measured."""

    node: str
    stood_still_s: float = 0.0
    leaderless_s: float = 0.0
    """The longest time in which no manager could decide, above the pause between two observations."""
    noticed_s: float | None = None
    """Seconds until the managers gave the machine up."""
    back_s: float | None = None
    """Seconds from the end of the standstill until the machine was ready again. None: not yet."""
    services: tuple[ServiceCourse, ...] = ()
    is_over: bool = False


def obstacles(view: StoreView) -> list[str]:
    """What is missing already, so that a drill could do harm. Empty if nothing is."""
    found = [*_obstacles(view)]
    return found if len(found) <= NAMED_MAX else [*found[:NAMED_MAX], f"{len(found) - NAMED_MAX} more"]


def _obstacles(view: StoreView) -> Iterator[str]:
    for node in view.nodes():
        if node.status.state is not NodeState.READY:
            yield f"node {node_name(view, node.id)} is {node.status.state.name.lower()}"
    for service in view.services():
        name = service.spec.name
        if service.update_status is not None and service.update_status.state is UpdateState.UPDATING:
            yield f"{name} is being updated"
        elif not isinstance(service.spec.mode, JOBS):
            waiting = sum(
                task.is_live and task.status.state < TaskState.RUNNING for task in view.tasks_of_service(service.id)
            )
            if waiting:
                yield f"{waiting} of the tasks of {name} {'does' if waiting == 1 else 'do'} not run"


def why_no_quorum(view: StoreView, lost: Node) -> str:
    """Why the managers could decide nothing without this machine; empty if they could."""
    managers = sum(node.manager is not None for node in view.nodes())
    if lost.manager is None or managers - 1 > managers // 2:
        return ""
    text = (
        f"without {node_name(view, lost.id)}, {managers - 1} of {managers} managers would be left, which is no majority"
    )
    return f"{text}; a cluster needs three managers to lose one"


@define(eq=False)
class _Watched:
    """A service that had tasks on the machine."""

    name: str
    moved: int
    wanted: int
    gap_began: float | None = None
    gap_s: float = 0.0
    whole_s: float | None = None


@define(eq=False)
class Course:
    """Follows one drill. All times are in seconds on one clock."""

    node_id: NodeId
    name: str
    began: float
    _services: dict[ServiceId, _Watched] = field(factory=dict)
    noticed_s: float | None = None
    leaderless_s: float = 0.0

    @classmethod
    def of(cls, view: StoreView, node_id: NodeId, now: float) -> Course:
        """A drill that begins now."""
        course = cls(node_id, node_name(view, node_id), now)
        for service in view.services():
            running = [task for task in view.tasks_of_service(service.id) if task.is_up]
            moved = sum(task.node_id == node_id for task in running)
            if moved and not isinstance(service.spec.mode, JOBS):
                course._services[service.id] = _Watched(service.spec.name, moved, len(running))
        course.observe(view, now)
        return course

    def observe(self, view: StoreView, now: float) -> None:
        """Note what has changed."""
        node = view.node(self.node_id)
        if self.noticed_s is None and node is not None and node.status.state is not NodeState.READY:
            self.noticed_s = now - self.began
        for id, service in self._services.items():
            left = sum(task.is_up and task.node_id != self.node_id for task in view.tasks_of_service(id))
            if not left and service.gap_began is None:
                service.gap_began = now
            elif left and service.gap_began is not None:
                service.gap_s, service.gap_began = service.gap_s + now - service.gap_began, None
            if left >= service.wanted and service.whole_s is None:
                service.whole_s = now - self.began

    def end(self, now: float) -> None:
        """The machine goes on, and its tasks with it."""
        for service in self._services.values():
            if service.gap_began is not None:
                service.gap_s, service.gap_began = service.gap_s + now - service.gap_began, None

    def report(self, now: float, *, back_s: float | None = None, is_over: bool = False) -> DrillReport:
        """What was measured so far."""
        found = [
            ServiceCourse(
                it.name, it.moved, it.gap_s + (0.0 if it.gap_began is None else now - it.gap_began), it.whole_s
            )
            for it in self._services.values()
        ]
        found.sort(key=lambda service: (-service.gap_s, service.name))
        return DrillReport(
            self.name, now - self.began, self.leaderless_s, self.noticed_s, back_s, tuple(found), is_over
        )
