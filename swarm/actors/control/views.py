"""Builds the answers of the control API: stored objects with the names and counts that a reader wants. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import TypeAlias

from attrs import evolve

from swarm.actors.raft.messages import RaftStatusView
from swarm.actors.render_fallback import shown
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Cluster, JoinTokens, Node, Service, Task
from swarm.model.specs import ContainerSpec, GenericSpec, ProcessSpec, ServiceSpec
from swarm.model.states import FileKind, NodeState, Role, TaskState
from swarm.model.store.node_names import names_of, node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quoted
from swarm.plan.networks.virtual_ips import virtual_addresses
from swarm.plan.progress.counts import service_counts
from swarm.plan.what_if.service_preview import KEEP, PlannedStep
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import (
    NodeView,
    PlanLine,
    ServiceView,
    ServiceWritten,
    TaskView,
)
from swarm.wire.messages.node import MemberView

PLAN_LINES_MAX = 10_000
"""Lines of a plan that are sent, about 1 MiB. Changes are sent in preference to what stays."""


def service_view(view: StoreView, service: Service, set_aside: str = "", *, keeps_failing: bool = False) -> ServiceView:
    """A service with its counts and virtual addresses. `set_aside` says which planners skip it, and why."""
    counts, addresses = service_counts(view, service), virtual_addresses(view, service)
    return ServiceView(service, counts.running, counts.desired, counts.completed, addresses, set_aside, keeps_failing)


def bare_service_view(service: Service, why: str) -> ServiceView:
    """A service of which nothing can be counted, with the reason."""
    return ServiceView(service, 0, 0, set_aside=why)


def runs(spec: ServiceSpec | None) -> str:
    """The image of a container, the command of a process, or the kind of any other task."""
    match spec.task.runtime if spec is not None else None:
        case ContainerSpec(image=image):
            return image
        case ProcessSpec(command=command):
            text = " ".join(command)
            return text if len(text) <= 40 else text[:37] + "..."
        case GenericSpec(kind=kind):
            return kind
    return ""


def task_view(view: StoreView, task: Task) -> TaskView:
    """A task with the names that people use."""
    spec = view.spec_of(task)
    service, node = spec.name if spec is not None else task.service_id, node_name(view, task.node_id)
    part = spec.part(task.slot, node) if spec is not None else task.slot or node
    return TaskView(task, service, node, runs(spec), f"{service}.{part}")


def listed_task_view(view: StoreView, task: Task) -> TaskView:
    """The same for a list, in which a task that cannot be shown has only its ids."""
    bare = TaskView(task, task.service_id, task.node_id, name=task.id)
    return shown(task.id, partial(task_view, view, task), lambda why: evolve(bare, image=why))


def task_views(
    view: StoreView, tasks: Iterable[Task], set_aside: Callable[[str], str] = lambda id: ""
) -> tuple[TaskView, ...]:
    """Tasks sorted by service and slot (or node), live and new ones first. `set_aside` is asked for each service."""
    views = [listed_task_view(view, task) for task in tasks]
    aside = {id for id in {one.task.service_id for one in views} if set_aside(id)}
    if aside:
        views = [evolve(one, set_aside=one.task.service_id in aside) for one in views]
    views.sort(key=lambda one: (-one.task.is_live, -one.task.created_at, -one.task.version, one.task.id))
    views.sort(key=lambda one: (one.service_name, one.task.slot, one.name))
    return tuple(views)


def node_view(view: StoreView, node: Node, raft: RaftStatusView | None) -> NodeView:
    """A node with its number of tasks, 0 while it is down. For a manager, adds what the answering manager's Raft member
    knows of it."""
    here = () if node.status.state is NodeState.DOWN else view.tasks_of_node(node.id)
    tasks = sum(1 for task in here if TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING)
    member = next((one for one in raft.members if one.node_id == node.id), None) if raft is not None else None
    if member is None or raft is None or node.role is not Role.MANAGER:
        return NodeView(node, tasks=tasks)
    return NodeView(node, leader=member.leader, reachable=member.reachable, tasks=tasks, **_progress(raft, member))


def listed_node_view(view: StoreView, node: Node, raft: RaftStatusView | None) -> NodeView:
    """The same for a list, in which a node that cannot be shown has no numbers."""
    return shown(node.id, partial(node_view, view, node, raft), lambda why: NodeView(node))


def _progress(raft: RaftStatusView, member: MemberView) -> dict[str, int]:
    """How far a member has applied the log. A leader knows it of all members, any other manager only of itself."""
    if raft.role == "leader":
        return {"applied_index": member.match_index, "lag": max(0, raft.last_index - member.match_index)}
    if member.raft_id == raft.raft_id:
        return {"applied_index": raft.applied_index, "lag": max(0, raft.last_index - raft.applied_index)}
    return {}


def planned(service: Service, warnings: tuple[str, ...], steps: Sequence[PlannedStep]) -> ServiceWritten:
    """The answer to a change that is only to be shown. A plan that is too long is cut, and the rest is counted."""
    shown: Sequence[PlannedStep] = steps
    if len(steps) > PLAN_LINES_MAX:
        changing = [step for step in steps if step.verb != KEEP]
        shown = changing[:PLAN_LINES_MAX]
    left_out = Counter(step.verb for step in steps) - Counter(step.verb for step in shown)
    lines = tuple(PlanLine(step.verb, step.slot, step.node_name, step.text) for step in shown)
    return ServiceWritten(service, warnings, lines, dict(left_out))


def public_cluster(cluster: Cluster) -> Cluster:
    """The cluster object without its secrets."""
    none = JoinTokens("", "")
    rotation = None if cluster.rotation is None else evolve(cluster.rotation, root_key=b"", tokens=none)
    lock = evolve(cluster.lock, key=b"")
    return evolve(cluster, root_key=b"", tokens=none, rotation=rotation, lock=lock, limited_tokens=(), people=())


# --- the names that a shell completes when its user presses TAB ------------------------------------------------------
Names: TypeAlias = Callable[[StoreView], Iterable[str]]


def _stacks(view: StoreView) -> Iterable[str]:
    return filter(None, (service.spec.labels.get(STACK_LABEL, "") for service in view.services()))


def _tasks(view: StoreView) -> Iterable[str]:
    return (task_view(view, task).name for task in view.tasks() if task.is_live)


def _files(kind: FileKind) -> Names:
    return lambda view: (file.name for file in view.files.all() if file.kind is kind)


NAMES: Mapping[str, Names] = {
    "service": lambda view: (service.spec.name for service in view.services()),
    "stack": _stacks,
    "node": lambda view: names_of(view.nodes()).values(),
    "task": _tasks,
    "network": lambda view: (network.name for network in view.networks.all()),
    "volume": lambda view: (
        name for table in (view.volumes, view.volumes.of_drivers) for name in [one.id for one in table.all()]
    ),
    "secret": _files(FileKind.SECRET),
    "config": _files(FileKind.CONFIG),
}


def names(view: StoreView, what: str) -> tuple[str, ...]:
    """All names of one kind, sorted."""
    if what not in NAMES:
        raise SwarmError(ErrorCode.INVALID, f"there are no names of {quoted(what)}")
    return tuple(sorted(set(NAMES[what](view))))
