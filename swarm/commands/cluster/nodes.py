"""Implements `swarm node ...`: the machines of the cluster."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import typer
from attrs import evolve

from swarm.commands.common import listing, output, parse
from swarm.commands.common.context import Context, checking_usage, stop, typed_choice, usage
from swarm.commands.common.listing import Listing
from swarm.commands.services.tasks import print_tasks
from swarm.commands.tables import NODES_HEADER, manager_text, node_notes, node_row
from swarm.model.host_privileges import refusals
from swarm.model.objects import Node
from swarm.model.placement.constraints import label_problem
from swarm.model.specs import NodeSpec
from swarm.model.states import Availability, NodeState, Role
from swarm.plan.nodes.offers import lacking
from swarm.wire.messages.control import (
    FenceNode,
    GetNode,
    ListNodes,
    ListTasks,
    NodeView,
    RemoveNode,
    RotateTunnelKeys,
    UpdateNode,
)
from swarm.wire.messages.node import GetNodeStatus

if TYPE_CHECKING:
    from swarm.commands.common.progress import Wait


def list_nodes(context: Context, stale: bool) -> None:
    """List all nodes; the one that answers is marked."""
    views = context.ask(ListNodes(stale=stale))

    def rows(shown: Sequence[NodeView]) -> list[tuple[str, ...]]:
        here = "" if context.is_template else context.ask(GetNodeStatus()).node_id
        return [node_row(view, here) for view in shown]

    listing.show(context, views, Listing(NODES_HEADER, rows, lambda view: view.node.id, KEYS))
    if not context.quiet and context.format == "table":
        for text in node_notes(views):
            output.note(text)


KEYS: dict[str, Callable[[NodeView], list[str]]] = {
    "id": lambda view: [view.node.id],
    "name": lambda view: [view.node.description.hostname],
    "role": lambda view: [view.node.role.name.capitalize()],
    "availability": lambda view: [view.node.spec.availability.name.capitalize()],
    "state": lambda view: [view.node.status.state.name.capitalize()],
    "node.label": lambda view: listing.labels(view.node.spec.labels),
    "label": lambda view: listing.labels({**view.node.description.engine_labels, **view.node.spec.labels}),
}


def inspect(context: Context, names: Sequence[str], now: float) -> None:
    """Show all details of nodes, then what runs on them."""
    views = [context.ask(GetNode(_self(context, name))) for name in names]
    context.show(views, (view.node.id for view in views), lambda: _print_details(context, views, now))


def tasks(context: Context, names: Sequence[str], all: bool, now: float) -> None:
    """List what runs on nodes, and with `all` what ran there before."""
    asked = [ListTasks(node=context.ask(GetNode(_self(context, name))).node.id, all=all) for name in names]
    print_tasks(context, [view for request in asked for view in context.ask(request)], now)


def _print_details(context: Context, views: Iterable[NodeView], now: float) -> None:
    for view in views:
        output.print_fields(_fields(view, now))
        output.print_lines([""])
        tasks = context.ask(ListTasks(node=view.node.id, all=False))
        print_tasks(context, tasks, now)


def _fields(view: NodeView, now: float) -> Iterable[tuple[str, str]]:
    node = view.node
    description = node.description
    yield "ID", node.id
    yield "Hostname", description.hostname
    yield "Labels", ", ".join(listing.labels(node.spec.labels))
    yield "Role", node.role.name.lower()
    yield "Availability", node.spec.availability.name.lower()
    since = output.age(now, node.status.since)
    yield "Status", f"{node.status.state.name.lower()}{f' for {since}' if since else ''} {node.status.message}".rstrip()
    yield "Address", node.status.address
    yield "Manager", manager_text(view)
    if node.manager is not None:
        yield "Manager address", node.manager.address
        yield "Raft member", f"{node.manager.raft_id:x}"
    yield "Platform", f"{description.platform.os}/{description.platform.architecture}".strip("/")
    resources = description.resources
    yield "CPUs", f"{resources.nano_cpus / 1e9:g}" if resources.nano_cpus else ""
    yield "Memory", output.size(resources.memory_bytes) if resources.memory_bytes else ""
    yield "Resources", ", ".join(f"{generic.kind}={generic.amount}" for generic in resources.generic)
    yield "Devices", ", ".join(description.devices)
    yield "Refuses", ", ".join(sorted({*node.spec.refuses, *description.refuses}))
    yield "Runs", ", ".join(description.executors)
    yield "Takes no tasks with", "; ".join(f"{what}: {why}" for what, why in lacking(description))
    yield "Engine", description.engine_version
    yield "Engine labels", ", ".join(listing.labels(description.engine_labels))


def _name(node: Node) -> str:
    return node.description.hostname or node.id


def _self(context: Context, name: str) -> str:
    return context.ask(GetNodeStatus()).node_id if name == "self" else name


def set_availability(
    context: Context, names: Sequence[str], availability: Availability, wait: Wait, stops_stuck: bool = False
) -> None:
    """Activate, pause or drain nodes. Draining waits until their tasks run elsewhere, on none of the named nodes."""
    if availability is Availability.DRAIN and len(names) > 1:
        for id in _ids_of(context, names):  # else tasks would move from one to the next
            change(context, id, _closed)
    drained = _change_each(
        context, names, lambda spec: evolve(spec, availability=availability, stops_stuck=stops_stuck)
    )
    if availability is Availability.DRAIN and not wait.detach:
        from swarm.commands.common.progress import wait_for_drain

        wait = wait.begun()
        for view in drained:
            wait_for_drain(context, view.node, wait)


def _closed(spec: NodeSpec) -> NodeSpec:
    """The spec with no new tasks allowed; those that run stay."""
    return evolve(spec, availability=Availability.PAUSE) if spec.availability is Availability.ACTIVE else spec


def set_role(context: Context, names: Sequence[str], role: Role) -> None:
    """Promote nodes to managers or demote them to workers.

    The node that answers is demoted last: as a worker it could not forward the remaining requests.
    """
    if role is Role.WORKER and len(names) > 1:
        here = context.ask(GetNodeStatus()).node_id
        names = sorted(_ids_of(context, names), key=lambda id: id == here)
    _change_each(context, names, lambda spec: evolve(spec, desired_role=role))


def _change_each(context: Context, names: Sequence[str], changed: Callable[[NodeSpec], NodeSpec]) -> list[NodeView]:
    """Change nodes, or none when a name is unknown. If a change is refused, the nodes changed before it are still
    printed."""
    done: list[NodeView] = []
    ids = _ids_of(context, names)
    try:
        for id in ids:
            done.append(change(context, id, changed))
    finally:
        _show_written(context, done, [view.node for view in done])
    return done


def _ids_of(context: Context, names: Sequence[str]) -> list[str]:
    """The IDs of nodes by name, each once; an unknown name ends the command."""
    return list(dict.fromkeys(context.ask(GetNode(_self(context, name))).node.id for name in names))


def _show_written(context: Context, objects: Sequence[Any], nodes: Sequence[Node]) -> None:
    if objects:
        context.show(objects, [node.id for node in nodes], lambda: output.print_lines(map(_name, nodes)))
        output.deliver()  # what was written is printed before the wait


def update(
    context: Context,
    name: str,
    label_add: Sequence[str],
    label_rm: Sequence[str],
    availability: str | None,
    role: str | None,
    refuse: str | None = None,
) -> None:
    """Change the labels, availability or role of a node, or what its tasks may not do."""
    with checking_usage():
        added = parse.pairs(label_add, "--label-add")
        wanted_availability = (
            None if availability is None else typed_choice("--availability", Availability, availability, any_case=True)
        )
        wanted_role = None if role is None else typed_choice("--role", Role, role, any_case=True)
        refuses = None if refuse is None else refusals(refuse)
    if not (added or label_rm or availability or role) and refuses is None:
        usage("nothing to change: give --label-add, --label-rm, --availability, --role or --refuse")
    tell_label_problems(added)

    def changed(spec: NodeSpec) -> NodeSpec:
        missing = [key for key in label_rm if key not in spec.labels]
        if missing:
            stop(f"node {name} has no label {missing[0]!r}")
        labels = {key: value for key, value in spec.labels.items() if key not in label_rm} | added
        return evolve(
            spec,
            labels=labels,
            availability=spec.availability if wanted_availability is None else wanted_availability,
            desired_role=spec.desired_role if wanted_role is None else wanted_role,
            refuses=spec.refuses if refuses is None else refuses,
        )

    node = change(context, name, changed)
    context.show(node, [node.node.id], lambda: output.print_lines([_name(node.node)]))


def tell_label_problems(labels: Mapping[str, str]) -> None:
    """Warn about labels that no constraint can match. They are accepted: they may be notes for people."""
    for name, value in labels.items():
        if (problem := label_problem(name, value)) is not None:
            output.note(f"warning: {problem}")


def change(context: Context, name: str, changed: Callable[[NodeSpec], NodeSpec]) -> NodeView:
    """Read a node, change its spec and write it back; retries when the node was changed in between."""
    who = _self(context, name)

    def request() -> UpdateNode:
        node = context.ask(GetNode(who)).node
        return UpdateNode(node.id, node.version, changed(node.spec))

    return context.change(request)


def remove(context: Context, names: Sequence[str], force: bool, now: float) -> None:
    """Remove nodes; their certificates are refused from then on. None is removed when a name is unknown."""
    from swarm.commands.volumes.local import with_copies  # `node ls` starts faster without it

    done: list[Node] = []
    ids = _ids_of(context, names)
    try:
        for id in ids:
            data = with_copies(context, id, now) if force else []
            done.append(context.ask(RemoveNode(id, force=force)))
            for text in data:
                output.note(f"given up: {text}")
    finally:
        _show_written(context, done, done)


def rotate_keys(context: Context, names: Sequence[str]) -> None:
    """Have nodes replace the keys of their encrypted tunnels; all nodes when none is named."""
    nodes = context.ask(RotateTunnelKeys(tuple(_ids_of(context, names))))
    _show_written(context, nodes, nodes)


def fence(context: Context, name: str, is_sure: bool, now: float) -> None:
    """Ask whether the machine is off, and tell the cluster."""
    from swarm.commands.volumes.local import with_copies

    node = context.ask(GetNode(name)).node
    host = _name(node)
    if not is_sure and node.status.state is NodeState.DOWN:
        if not sys.stdin.isatty():
            usage(f"is {host} off? --yes says so without a question")
        for text in with_copies(context, node.id, now):
            output.note(f"its data: {text}")
        if not typer.confirm(f"If {host} still runs, its tasks would run twice. Is the machine off?", err=True):
            stop("nothing was changed")
    node = context.ask(FenceNode(node.id))
    context.show(node, [node.id], lambda: output.print_lines([f"{host} is off: what ran there may start elsewhere"]))
