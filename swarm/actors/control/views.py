"""Builds the control API's replies: stored objects, enriched with the names and counts that clients need. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import TypeAlias

from attrs import evolve

from swarm.actors.raft.messages import RaftStatusView
from swarm.actors.render_fallback import render_or_fall_back
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Cluster, JoinTokens, Node, Service, Task
from swarm.model.one_off import ONE_OFF_NAME_SUFFIX
from swarm.model.specs import ContainerSpec, GenericSpec, ProcessSpec, ServiceSpec
from swarm.model.states import FileKind, NodeState, Role, TaskState
from swarm.model.store.node_names import build_node_names, format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quote_input
from swarm.plan.networks.virtual_ips import list_virtual_addresses
from swarm.plan.progress.counts import count_service_tasks
from swarm.plan.volumes.exclusive import list_service_paths
from swarm.plan.what_if.service_preview import KEEP_VERB, PlannedStep
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import (
    NodeView,
    PlanLine,
    ServiceView,
    ServiceWriteResult,
    TaskView,
)
from swarm.wire.messages.node import MemberView

PLAN_LINES_MAX = 10_000
"""The maximum number of lines in the plan of a dry-run reply, about 1 MiB. When a plan is truncated, lines that
describe a change take priority.
"""


def build_service_view(
    view: StoreView, service: Service, quarantine_message: str = "", *, keeps_failing: bool = False
) -> ServiceView:
    """Return a view of a service with its task counts and virtual IPs. `quarantine_message` explains why the service is
    quarantined, if it is.
    """
    counts, addresses = count_service_tasks(view, service), list_virtual_addresses(view, service)
    return ServiceView(
        service,
        counts.running,
        counts.desired,
        counts.completed,
        addresses,
        quarantine_message,
        keeps_failing,
        has_exclusive_data=any(path.is_exclusive for path in list_service_paths(view, service.spec)),
    )


def build_fallback_service_view(service: Service, reason: str) -> ServiceView:
    """Return a view without task counts for a service whose view could not be built. `reason` explains the failure."""
    return ServiceView(service, 0, 0, set_aside=reason)


def describe_workload(spec: ServiceSpec | None) -> str:
    """Return the image of a container, the command of a process, or the runtime kind of any other task."""
    match spec.task.runtime if spec is not None else None:
        case ContainerSpec(image=image):
            return image
        case ProcessSpec(command=command):
            text = " ".join(command)
            return text if len(text) <= 40 else text[:37] + "..."
        case GenericSpec(kind=kind):
            return kind
    return ""


def build_task_view(view: StoreView, task: Task) -> TaskView:
    """Return a task with its human-readable service, node and task names."""
    spec = view.spec_of(task)
    service, node = spec.name if spec is not None else task.service_id, format_node_name(view, task.node_id)
    host = view.node(task.node_id) if task.is_on_node else None
    is_node_down = host is not None and host.status.state is NodeState.DOWN
    if task.one_off is not None:
        name = f"{service}.{ONE_OFF_NAME_SUFFIX}"
        return TaskView(task, service, node, describe_workload(spec), name, is_node_down=is_node_down)
    part = spec.format_task_suffix(task.slot, node) if spec is not None else task.slot or node
    if task.prefetch is not None and task.prefetch.registry_auth:  # only the task's node needs the credentials
        task = evolve(task, prefetch=evolve(task.prefetch, registry_auth=""))
    return TaskView(task, service, node, describe_workload(spec), f"{service}.{part}", is_node_down=is_node_down)


def build_task_view_with_fallback(view: StoreView, task: Task) -> TaskView:
    """Return a task view for a listing, falling back to bare IDs if the view cannot be built."""
    bare = TaskView(task, task.service_id, task.node_id, name=task.id)
    return render_or_fall_back(task.id, partial(build_task_view, view, task), lambda reason: evolve(bare, image=reason))


def build_task_views(
    view: StoreView, tasks: Iterable[Task], get_quarantine_message: Callable[[str], str] = lambda id: ""
) -> tuple[TaskView, ...]:
    """Return task views sorted by service and slot (or node), with live and newer tasks first.

    `get_quarantine_message` returns a service's quarantine message, and is called once per service.
    """
    views = [build_task_view_with_fallback(view, task) for task in tasks]
    quarantined = {id for id in {task_view.task.service_id for task_view in views} if get_quarantine_message(id)}
    if quarantined:
        views = [evolve(task_view, set_aside=task_view.task.service_id in quarantined) for task_view in views]
    views.sort(
        key=lambda task_view: (
            -task_view.task.is_live,
            -task_view.task.created_at,
            -task_view.task.version,
            task_view.task.id,
        )
    )
    views.sort(key=lambda task_view: (task_view.service_name, task_view.task.slot, task_view.name))
    return tuple(views)


def build_node_view(view: StoreView, node: Node, raft: RaftStatusView | None) -> NodeView:
    """Return a view of a node with its task count, which is 0 while the node is down. For a manager, include its Raft
    status from `raft`.
    """
    node_tasks = () if node.status.state is NodeState.DOWN else view.tasks_of_node(node.id)
    tasks = sum(1 for task in node_tasks if TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING)
    member = next((member for member in raft.members if member.node_id == node.id), None) if raft is not None else None
    if member is None or raft is None or node.role is not Role.MANAGER:
        return NodeView(node, tasks=tasks)
    return NodeView(
        node, leader=member.leader, reachable=member.reachable, tasks=tasks, **_get_replication_progress(raft, member)
    )


def build_node_view_with_fallback(view: StoreView, node: Node, raft: RaftStatusView | None) -> NodeView:
    """Return a node view for a listing. If the full view cannot be built, return a view without task counts."""
    return render_or_fall_back(node.id, partial(build_node_view, view, node, raft), lambda reason: NodeView(node))


def _get_replication_progress(raft: RaftStatusView, member: MemberView) -> dict[str, int]:
    """Return a Raft member's applied index and replication lag. The leader knows these values for all members, whereas
    a follower knows only its own.
    """
    if raft.role == "leader":
        return {"applied_index": member.match_index, "lag": max(0, raft.last_index - member.match_index)}
    if member.raft_id == raft.raft_id:
        return {"applied_index": raft.applied_index, "lag": max(0, raft.last_index - raft.applied_index)}
    return {}


def build_dry_run_reply(
    service: Service, warnings: tuple[str, ...], steps: Sequence[PlannedStep]
) -> ServiceWriteResult:
    """Build the reply to a dry run of a service change. A long plan is truncated, and the omitted steps are counted."""
    shown_steps: Sequence[PlannedStep] = steps
    if len(steps) > PLAN_LINES_MAX:
        changing = [step for step in steps if step.verb != KEEP_VERB]
        shown_steps = changing[:PLAN_LINES_MAX]
    left_out = Counter(step.verb for step in steps) - Counter(step.verb for step in shown_steps)
    lines = tuple(PlanLine(step.verb, step.slot, step.node_name, step.text) for step in shown_steps)
    return ServiceWriteResult(service, warnings, lines, dict(left_out))


def redact_cluster(cluster: Cluster) -> Cluster:
    """Return the cluster object without its keys, tokens, users and maintenance pages."""
    none = JoinTokens("", "")
    rotation = None if cluster.rotation is None else evolve(cluster.rotation, root_key=b"", tokens=none)
    lock = evolve(cluster.lock, key=b"")
    return evolve(
        cluster, root_key=b"", tokens=none, rotation=rotation, lock=lock, limited_tokens=(), people=(), maintenance={}
    )


# --- names for shell completion ------------------------------------------------------------------------------------
NameLister: TypeAlias = Callable[[StoreView], Iterable[str]]


def _list_stack_names(view: StoreView) -> Iterable[str]:
    return filter(None, (service.spec.labels.get(STACK_LABEL, "") for service in view.services()))


def _list_task_names(view: StoreView) -> Iterable[str]:
    return (build_task_view(view, task).name for task in view.tasks() if task.is_live and not task.one_off)


def _make_file_name_lister(kind: FileKind) -> NameLister:
    return lambda view: (file.name for file in view.files.all() if file.kind is kind)


NAME_LISTERS: Mapping[str, NameLister] = {
    "service": lambda view: (service.spec.name for service in view.services()),
    "stack": _list_stack_names,
    "node": lambda view: build_node_names(view.nodes()).values(),
    "task": _list_task_names,
    "network": lambda view: (network.name for network in view.networks.all()),
    "volume": lambda view: (
        name for table in (view.volumes, view.volumes.of_drivers) for name in [volume.id for volume in table.all()]
    ),
    "backup-target": lambda view: (target.name for target in view.backups.list_targets()),
    "secret": _make_file_name_lister(FileKind.SECRET),
    "config": _make_file_name_lister(FileKind.CONFIG),
}


def list_names(view: StoreView, kind: str) -> tuple[str, ...]:
    """Return the sorted names of all objects of one kind, for shell completion."""
    if kind not in NAME_LISTERS:
        raise SwarmError(ErrorCode.INVALID, f"cannot list object names: unknown object kind {quote_input(kind)}")
    return tuple(sorted(set(NAME_LISTERS[kind](view))))
