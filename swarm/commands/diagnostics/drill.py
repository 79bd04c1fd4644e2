"""Implements `swarm drill`, which freezes a node to simulate its failure and reports the impact."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence

from attrs import evolve

from swarm.commands.common import output
from swarm.commands.common.confirmation import ScriptPolicy, confirm
from swarm.commands.common.context import Context, exit_with_usage_error, fail, is_unreachable, parse_duration_flag
from swarm.commands.common.progress import Ask, Done, Goal, Pending, Status, WaitOptions, poll, try_wait_for
from swarm.commands.diagnostics import what_if
from swarm.model.ids import NodeId
from swarm.model.objects import Node
from swarm.model.states import NodeState, PortProtocol, PublishMode, Role
from swarm.model.store.node_names import build_node_names
from swarm.plan.drills import DrillReport
from swarm.plan.nodes.manager_addresses import map_manager_addresses
from swarm.plan.volumes.file_holds import FILE_HOLD_S
from swarm.ports.network.port_monitor import MonitoredPort, monitor_ports
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.addresses import split_address
from swarm.wire.messages.control import ListNodes, ListServices, NodeView
from swarm.wire.messages.drills import GetDrill, StartDrill
from swarm.wire.messages.what_if import RunWhatIf

DEFAULT_FREEZE_S_MIN = 30.0
"""The lower bound, in seconds, for the default duration of a drill. A shorter freeze could end before the node's tasks
are running on other nodes.
"""
TASK_START_MARGIN_S = 15.0
"""Seconds allowed for the last replacement task to start."""
PROBED_PORTS_MAX = 5
"""The maximum number of published ports that are probed during a drill."""
POLL_INTERVAL_S = 1.0
REPORT_TIMEOUT_S = 150.0
"""Seconds to wait for the report after the freeze has ended."""


def run_drill(
    context: Context,
    kind: str,
    name_or_id: str,
    duration: str | None,
    is_confirmed: bool,
    accepts_data_loss: bool = False,
) -> None:
    """Show the predicted impact, ask for confirmation, run the drill, and print the measurements."""
    views = context.ask(ListNodes())
    names = build_node_names([view.node for view in views])
    target = _choose_target(views, names, kind, name_or_id)
    name = names[target.id]
    request = RunWhatIf(lost=(target.id,))
    foreseen = context.ask(request, timeout_s=what_if.PREDICTION_TIMEOUT_S)
    # The default duration ignores replicas that wait for the node's files, so that the drill ends before they move.
    moving = [task for task in foreseen.tasks if task.to and not (task.left_behind and task.after_s >= FILE_HOLD_S)]
    last = max((task.after_s for task in moving), default=0.0)
    seconds = (
        max(DEFAULT_FREEZE_S_MIN, math.ceil(last + TASK_START_MARGIN_S))
        if duration is None
        else parse_duration_flag("--for", duration)
    )
    start = StartDrill(target.id, seconds, accepts_data_loss=accepts_data_loss)
    # Validate with a dry run first, so the user is not asked to confirm a drill that would be rejected.
    context.ask(evolve(start, is_tried=True), timeout_s=what_if.PREDICTION_TIMEOUT_S)
    if context.json and not is_confirmed:
        exit_with_usage_error("--format json cannot prompt for confirmation: add --yes")
    if not is_confirmed:
        output.note(f"{name} and all its tasks will be frozen for {seconds:.0f} s, as if the machine were lost:")
        what_if.print_prediction(foreseen, request)
        confirm((), "Continue?", in_script=ScriptPolicy.READ_ANSWER)
    else:
        output.warn(foreseen.describe_data_loss())
    ports = [port for port in _list_port_probes(context, views, target) if _check_port_responds(port)]
    with monitor_ports(ports):
        report = _wait_for_report(context, context.ask(start, timeout_s=what_if.PREDICTION_TIMEOUT_S), seconds, name)
    document = {"report": report, "ports": [_build_port_document(port) for port in ports]}
    context.show(document, [name], lambda: output.print_lines(_format_report(report, ports)))


def _choose_target(views: Sequence[NodeView], names: Mapping[NodeId, str], kind: str, name_or_id: str) -> Node:
    """Return the node to freeze. Use `name_or_id` if it is given. Otherwise choose the node of the given `kind` that
    runs the most tasks.
    """
    fitting = {
        "leader": [view for view in views if view.leader],
        "manager": [view for view in views if view.node.manager is not None and not view.leader],
        "worker": [view for view in views if view.node.role is Role.WORKER],
    }.get(kind)
    if fitting is None:
        exit_with_usage_error(f"{kind!r} is not one of leader, manager, worker")
    if name_or_id:
        fitting = [view for view in fitting if name_or_id == names[view.node.id] or view.node.id.startswith(name_or_id)]
    if not fitting:
        problem = f"{name_or_id} is not a {kind}" if name_or_id else f"the cluster has no {kind}"
        more = " other than the leader" if kind == "manager" else ""
        fail(SwarmError(ErrorCode.PRECONDITION, problem + more, {"hint": "run `swarm node ls` to list the nodes"}))
    return max(fitting, key=lambda view: (view.tasks, view.node.id)).node


# --- published ports ---------------------------------------------------------------------------------------------------
def _list_port_probes(context: Context, views: Sequence[NodeView], target: Node) -> Iterator[MonitoredPort]:
    """Yield a probe for each TCP port in the routing mesh, addressed to a node other than the target."""
    others = [view.node for view in views if view.node.id != target.id and view.node.status.state is NodeState.READY]
    hosts = [split_address(address)[0] for address in map_manager_addresses(others).values()]
    hosts += [node.status.address for node in others if node.status.address]
    open_ports = [
        (view.service.spec.name, port.published)
        for view in context.ask(ListServices())
        for port in view.service.spec.ports
        if port.mode is PublishMode.INGRESS and port.protocol is PortProtocol.TCP and port.published
    ]
    if hosts:
        yield from (MonitoredPort(f"{name}:{port}", hosts[0], port) for name, port in open_ports[:PROBED_PORTS_MAX])


def _check_port_responds(port: MonitoredPort) -> bool:
    """Return True if the port responds before the drill. If it does not speak HTTP, fall back to plain TCP connects."""
    if not port.try_request():
        port.speaks = False
    return port.speaks or port.try_request()


# --- the report --------------------------------------------------------------------------------------------------------
def _wait_for_report(context: Context, id: str, seconds: float, name: str) -> DrillReport:
    """Wait until the frozen node has resumed, and return the drill report. The local daemon may itself be frozen during
    the wait.
    """
    output.note(f"{name} is frozen; it resumes automatically in {seconds:.0f} s, even if this command exits")

    def fetch(ask: Ask) -> DrillReport | SwarmError:
        try:
            return ask(GetDrill(id))
        except SwarmError as error:
            if not (is_unreachable(error) or error.code is ErrorCode.PRECONDITION):
                raise
            return error  # An outage is expected, and may last for the whole drill.

    def describe(state: DrillReport | SwarmError) -> Status:
        return Done() if isinstance(state, DrillReport) and state.is_over else Pending()

    wait = WaitOptions(timeout_s=seconds + REPORT_TIMEOUT_S, quiet=context.quiet)
    goal = Goal(f"the drill on {name}", "run `swarm node ls` to see when the node is back")
    result = try_wait_for(poll(context, fetch, POLL_INTERVAL_S), describe, wait, goal)
    last = result.state if result.has_timed_out and result.state is not None else result.get_or_exit()
    if isinstance(last, SwarmError):
        fail(last)
    return last


def _format_report(report: DrillReport, ports: Sequence[MonitoredPort]) -> Iterator[str]:
    yield f"{report.node} was frozen for {report.stood_still_s:.0f} s."
    yield f"Without a leader: {report.leaderless_s:.1f} s."
    noticed = "not noticed" if report.noticed_s is None else f"noticed after {report.noticed_s:.1f} s"
    back = (
        "still not ready: run `swarm doctor`"
        if report.back_s is None
        else f"ready again {report.back_s:.1f} s after the freeze"
    )
    yield f"The machine: {noticed}; {back}."
    for service in report.services:
        gap = f"no task for {service.gap_s:.1f} s" if service.gap_s else "never without a task"
        recovery = "not recovered in time" if service.whole_s is None else f"recovered after {service.whole_s:.1f} s"
        yield f"{service.name}: {gap}; {recovery} ({output.format_task_count(service.moved)} on the frozen node)."
    for port in ports:
        longest = f", the longest gap was {port.longest_s:.1f} s" if port.failed else ""
        yield f"{port.name}: {port.failed} of {port.requests} requests failed{longest}."


def _build_port_document(port: MonitoredPort) -> dict[str, object]:
    return {
        "name": port.name, "host": port.host, "requests": port.requests, "failed": port.failed, "longest_s": port.longest_s
    }  # fmt: skip
