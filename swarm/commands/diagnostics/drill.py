"""Implements `swarm drill`: has a machine stand still as if it were lost, and shows what that has cost."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence

import typer
from attrs import evolve

from swarm.commands.common import output
from swarm.commands.common.context import (
    ASK_TIMEOUT_S,
    Context,
    ExitCode,
    fail,
    is_unreachable,
    stop,
    typed_duration_s,
    usage,
)
from swarm.commands.diagnostics import what_if
from swarm.model.ids import NodeId
from swarm.model.objects import Node
from swarm.model.states import NodeState, Protocol, PublishMode, Role
from swarm.model.store.node_names import names_of
from swarm.plan.drills import DrillReport
from swarm.ports.clock import monotonic_seconds, pause
from swarm.ports.network.port_monitor import Asked, asking
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.addresses import split_address
from swarm.wire.messages.control import ListNodes, ListServices, NodeView
from swarm.wire.messages.drills import GetDrill, StartDrill
from swarm.wire.messages.what_if import Foresee

STILL_S_MIN = 30.0
"""A shorter standstill can end before its tasks run elsewhere."""
STARTS_S = 15.0
"""Time for the last successor to start."""
PORTS_MAX = 5
"""Published ports that are asked all the while."""
POLL_S = 1.0
BACK_S = 150.0
"""How long after the standstill the report is waited for."""


def run(
    context: Context, kind: str, who: str, lasts: str | None, is_sure: bool, accepts_data_loss: bool = False
) -> None:
    """Say what would happen, ask, do it, and print what was measured."""
    views = context.ask(ListNodes())
    names = names_of([view.node for view in views])
    target = _target(views, names, kind, who)
    name = names[target.id]
    request = Foresee(lost=(target.id,))
    foreseen = context.ask(request, timeout_s=what_if.FORESEEN_S)
    last = max((task.after_s for task in foreseen.tasks if task.to), default=0.0)
    seconds = max(STILL_S_MIN, math.ceil(last + STARTS_S)) if lasts is None else typed_duration_s("--for", lasts)
    start = StartDrill(target.id, seconds, accepts_data_loss=accepts_data_loss)
    context.ask(evolve(start, is_tried=True), timeout_s=what_if.FORESEEN_S)
    if context.json and not is_sure:
        usage("with --format json there is no question: add --yes")
    if not is_sure:
        output.note(f"{name} will stand still for {seconds:.0f} s with all its tasks, as if its machine were lost:")
        what_if.tell(foreseen, request)
        if not typer.confirm("Do it?", err=True):
            stop("nothing was done", ExitCode.FAILED)
    else:
        output.warn(foreseen.describe_data_loss())
    ports = [port for port in _ports(context, views, target) if _is_there(port)]
    with asking(ports):
        report = _followed(context, context.ask(start, timeout_s=what_if.FORESEEN_S), seconds, name)
    found = {"report": report, "ports": [_facts(port) for port in ports]}
    context.show(found, [name], lambda: output.print_lines(_lines(report, ports)))


def _target(views: Sequence[NodeView], names: Mapping[NodeId, str], kind: str, who: str) -> Node:
    """The machine that stands still: the one that was named, else that of which most can be learnt."""
    fitting = {
        "leader": [view for view in views if view.leader],
        "manager": [view for view in views if view.node.manager is not None and not view.leader],
        "worker": [view for view in views if view.node.role is Role.WORKER],
    }.get(kind)
    if fitting is None:
        usage(f"{kind!r} is none of leader, manager, worker")
    if who:
        fitting = [view for view in fitting if who == names[view.node.id] or view.node.id.startswith(who)]
    if not fitting:
        what = f"{who} is no {kind}" if who else f"the cluster has no {kind}"
        more = " beside the leader" if kind == "manager" else ""
        fail(SwarmError(ErrorCode.PRECONDITION, what + more, {"hint": "swarm node ls shows the nodes"}))
    return max(fitting, key=lambda view: (view.tasks, view.node.id)).node


# --- published ports ---------------------------------------------------------------------------------------------------
def _ports(context: Context, views: Sequence[NodeView], target: Node) -> Iterator[Asked]:
    """Ports that are open on every node, as clients of another one reach them."""
    others = [view.node for view in views if view.node.id != target.id and view.node.status.state is NodeState.READY]
    hosts = [split_address(node.manager.address)[0] for node in others if node.manager is not None]
    hosts += [node.status.address for node in others if node.status.address]
    open_ports = [
        (view.service.spec.name, port.published)
        for view in context.ask(ListServices())
        for port in view.service.spec.ports
        if port.mode is PublishMode.INGRESS and port.protocol is Protocol.TCP and port.published
    ]
    if hosts:
        yield from (Asked(f"{name}:{port}", hosts[0], port) for name, port in open_ports[:PORTS_MAX])


def _is_there(port: Asked) -> bool:
    """Whether it answers before the drill: HTTP, or else connections alone."""
    if not port.succeeds():
        port.speaks = False
    return port.speaks or port.succeeds()


# --- the report --------------------------------------------------------------------------------------------------------
def _followed(context: Context, id: str, seconds: float, name: str) -> DrillReport:
    """The report, when the machine is back. This machine's own daemon may stand still meanwhile."""
    give_up_at = monotonic_seconds() + seconds + BACK_S
    output.note(f"{name} stands still; it goes on by itself in {seconds:.0f} s, also if this command ends")
    while True:
        pause(POLL_S)
        try:
            report = context.ask_quietly(GetDrill(id), ASK_TIMEOUT_S)
        except SwarmError as error:
            if monotonic_seconds() >= give_up_at or not (is_unreachable(error) or error.code is ErrorCode.PRECONDITION):
                fail(error)
            continue
        if report.is_over or monotonic_seconds() >= give_up_at:
            return report


def _lines(report: DrillReport, ports: Sequence[Asked]) -> Iterator[str]:
    yield f"{report.node} stood still for {report.stood_still_s:.0f} s."
    yield f"Without a leader: {report.leaderless_s:.1f} s."
    noticed = "not noticed" if report.noticed_s is None else f"noticed after {report.noticed_s:.1f} s"
    back = "not back yet: swarm doctor" if report.back_s is None else f"ready again {report.back_s:.1f} s after the end"
    yield f"The machine: {noticed}; {back}."
    for service in report.services:
        gap = f"no task for {service.gap_s:.1f} s" if service.gap_s else "never without a task"
        whole = "not whole before the end" if service.whole_s is None else f"whole after {service.whole_s:.1f} s"
        yield f"{service.name}: {gap}; {whole} ({output.tasks(service.moved)} there)."
    for port in ports:
        longest = f", the longest gap {port.longest_s:.1f} s" if port.failed else ""
        yield f"{port.name}: {port.failed} of {port.requests} requests failed{longest}."


def _facts(port: Asked) -> dict[str, object]:
    return {
        "name": port.name, "host": port.host, "requests": port.requests, "failed": port.failed, "longest_s": port.longest_s
    }  # fmt: skip
