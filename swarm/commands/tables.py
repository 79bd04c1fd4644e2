"""The lists of services and nodes as people read them. Pure functions, which the commands share."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from swarm.model.addresses.published_ports import SLOW_TUNNEL_PLUGIN, TUNNEL_PLUGIN
from swarm.model.addresses.subnets import NETWORK_PLUGIN
from swarm.model.cron.runs import RunState
from swarm.model.ids import SHORT_ID
from swarm.model.image import image_name
from swarm.model.objects import Node, Service
from swarm.model.specs import (
    ContainerSpec,
    GenericSpec,
    Global,
    GlobalJob,
    Mode,
    Port,
    ProcessSpec,
    Replicated,
    ReplicatedJob,
    ServiceSpec,
)
from swarm.model.states import Availability, NodeState, PublishMode, Role
from swarm.plan.nodes.offers import lacking
from swarm.wire.messages.control import NodeView, ServiceView

SERVICES_HEADER = ("ID", "NAME", "MODE", "REPLICAS", "RUNS", "PORTS")
NODES_HEADER = ("ID", "HOSTNAME", "STATUS", "MANAGER", "TASKS", "RUNS")
"""Availability has no column: nearly all nodes are active, and the status shows it for the others."""


# --- services --------------------------------------------------------------------------------------------------------
def service_row(view: ServiceView) -> tuple[str, ...]:
    spec = view.service.spec
    return (
        view.service.id[:SHORT_ID],
        spec.name,
        mode_name(spec.mode),
        replicas_text(view),
        runs_text(spec),
        ports_text(spec),
    )


def mode_name(mode: Mode) -> str:
    """The mode as users type it."""
    match mode:
        case Replicated():
            return "replicated"
        case Global():
            return "global"
        case ReplicatedJob():
            return "replicated-job"
        case GlobalJob():
            return "global-job"


def replicas_text(view: ServiceView) -> str:
    """Running and desired tasks, `2/3`, with those that completed, and the limit per node if there is one.

    `2/2, keeps failing`: the tasks run only for a moment each time.
    """
    note = ", set aside" if view.set_aside else ", keeps failing" if view.keeps_failing and view.desired else ""
    text = f"{view.running}/{view.desired}{note}"
    mode = view.service.spec.mode
    if mode_name(mode).endswith("-job"):
        if view.service.spec.schedule is not None:
            return f"{text} ({run_text(view.service)})"
        total = getattr(mode, "total_completions", view.desired + view.completed)
        has_failed = any(run.state is RunState.FAILED for run in view.service.runs[-1:])
        failed = f", {run_text(view.service)}" if has_failed else ""
        return f"{text} ({view.completed}/{total} completed{failed})"
    limit = view.service.spec.task.placement.max_replicas
    details = [f"{view.completed} completed"] * bool(view.completed) + [f"max {limit} per node"] * bool(limit)
    return f"{text} ({', '.join(details)})" if details else text


def run_text(service: Service) -> str:
    """The verdict on the last run of a job that has begun: `run 7 failed with exit code 3`."""
    paused = ", paused" if service.spec.schedule is not None and service.spec.schedule.is_paused else ""
    last = next((run for run in reversed(service.runs) if run.number), None)
    if last is None:
        return f"no run yet{paused}"
    code = f" with exit code {last.exit_code}" if last.exit_code else ""
    return f"run {last.number} {last.state}{code}{paused}"


def runs_text(spec: ServiceSpec, length_max: int = 40) -> str:
    """The image, or the command. A longer command is cut."""
    match spec.task.runtime:
        case ContainerSpec(image=image):
            return image_name(image)
        case ProcessSpec(command=command):
            text = " ".join(command)
            return text if len(text) <= length_max else text[: length_max - 3] + "..."
        case GenericSpec(kind=kind):
            return kind


def ports_text(spec: ServiceSpec) -> str:
    """The published ports: `8080:80/tcp, 127.0.0.1:9000:9000/tcp (host), ...`."""
    return ", ".join(
        f"{_address(port)}{port.published or '*'}:{port.target}/{port.protocol.value}"
        f"{' (host)' if port.mode is PublishMode.HOST and not port.is_mode_open else ''}"
        for port in spec.ports
    )


def _address(port: Port) -> str:
    if not port.address:
        return ""
    return f"[{port.address}]:" if ":" in port.address else f"{port.address}:"


# --- nodes -----------------------------------------------------------------------------------------------------------
def node_row(view: NodeView, here: str) -> tuple[str, ...]:
    """A node's row in the list; `here` is the ID of the node that answers."""
    node = view.node
    return (
        node.id[:SHORT_ID] + (" *" if node.id == here else ""),
        node.description.hostname,
        status_text(node),
        manager_text(view),
        str(view.tasks),
        ", ".join(node.description.executors),
    )


def status_text(node: Node) -> str:
    """`Ready` or `Down`, followed by `drain` or `pause` when no new tasks are placed there."""
    state = node.status.state.name.capitalize()
    if node.spec.availability is Availability.ACTIVE:
        return state
    return f"{state}, {node.spec.availability.name.lower()}"


def manager_text(view: NodeView) -> str:
    """`Leader`, `Reachable` or `Unreachable`, with how many log entries it lags behind; empty for a worker.

    A manager that is not a Raft member is `Joining` or `Demoting`, or `Lost` when its machine is down as well (a new
    cluster was forced without it).
    """
    if view.node.role is not Role.MANAGER:
        return "Promoting" if view.node.spec.desired_role is Role.MANAGER else ""
    if view.leader:
        return "Leader"
    if view.reachable is None:
        if view.node.spec.desired_role is Role.WORKER:
            return "Demoting"
        return "Joining" if view.node.status.state is NodeState.READY else "Lost"
    text = "Reachable" if view.reachable else "Unreachable"
    return f"{text}, {view.lag} behind" if view.lag > 0 else text


def node_notes(views: Sequence[NodeView]) -> tuple[str, ...]:
    """Which nodes have one name, what nodes take no tasks with, and whose packets on networks are not encrypted, or only
    slowly."""
    names = Counter(view.node.description.hostname for view in views)
    notes = [
        f"note: {count} nodes are called {hostname}; elsewhere a piece of the id tells them apart. To rename one: "
        "swarm stop, then swarm up --hostname NAME"
        for hostname, count in names.items()
        if hostname and count > 1
    ]
    descriptions = [view.node.description for view in views if view.node.number]
    notes += [
        f"note: {each.hostname} takes no tasks with {what}: {why}"
        for each in descriptions
        for what, why in lacking(each)
    ]
    on_networks = [each for each in descriptions if NETWORK_PLUGIN in each.plugins]
    without = [each.hostname for each in on_networks if TUNNEL_PLUGIN not in each.plugins]
    slow = [each.hostname for each in on_networks if SLOW_TUNNEL_PLUGIN in each.plugins]
    if without:
        notes.append(f"note: packets of networks to and from these nodes are not encrypted: {', '.join(without)}")
    if slow:
        notes.append(
            f"note: these nodes encrypt with wireguard-go, which is slow: {', '.join(slow)}; use a kernel with WireGuard"
        )
    return tuple(notes)
