"""Implements the `swarm node` commands, which manage the cluster's nodes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from attrs import evolve

from swarm.commands.common import listing, output, parse
from swarm.commands.common.confirmation import ScriptPolicy, confirm
from swarm.commands.common.context import (
    Context,
    exit_with_error,
    exit_with_usage_error,
    parse_choice_flag,
    report_usage_errors,
)
from swarm.commands.common.daemon_version import note_pending_restart
from swarm.commands.common.listing import Listing
from swarm.commands.common.losses import fetch_effects, fetch_preview
from swarm.commands.services.tasks import print_tasks
from swarm.commands.tables import (
    NODES_HEADER,
    format_manager_status,
    format_node_notes,
    format_node_row,
    format_node_version,
)
from swarm.model.host_privileges import parse_refused_privileges
from swarm.model.node_offers import iter_missing_features
from swarm.model.objects import Node
from swarm.model.placement.constraints import find_label_problem
from swarm.model.specs import NodeSpec
from swarm.model.states import Availability, NodeState, Role
from swarm.model.text.list_flags import describe_removed_items
from swarm.model.text.quantities import format_size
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
from swarm.wire.messages.losses import PreviewNodeRemoval, PreviewNodeUpdate
from swarm.wire.messages.node import GetNodeStatus
from swarm.wire.messages.what_if import PreviewNodeLoss

if TYPE_CHECKING:
    from swarm.commands.common.progress import WaitOptions


def list_nodes(context: Context, stale: bool) -> None:
    """List all nodes, marking the one that serves the request."""
    views = context.ask(ListNodes(stale=stale))
    status = context.ask(GetNodeStatus()) if context.format == "table" and not context.quiet else None

    def build_rows(node_views: Sequence[NodeView]) -> list[tuple[str, ...]]:
        return [format_node_row(view, status.node_id if status else "") for view in node_views]

    listing.show_list(context, views, Listing(NODES_HEADER, build_rows, lambda view: view.node.id, NODE_FILTER_KEYS))
    if status is not None:
        for text in format_node_notes(views):
            output.note(text)
        note_pending_restart(context, status)


NODE_FILTER_KEYS: dict[str, Callable[[NodeView], list[str]]] = {
    "id": lambda view: [view.node.id],
    "name": lambda view: [view.node.description.hostname],
    "role": lambda view: [view.node.role.name.capitalize()],
    "availability": lambda view: [view.node.spec.availability.name.capitalize()],
    "state": lambda view: [view.node.status.state.name.capitalize()],
    "node.label": lambda view: listing.format_labels(view.node.spec.labels),
    "label": lambda view: listing.format_labels({**view.node.description.engine_labels, **view.node.spec.labels}),
}


def inspect(context: Context, names: Sequence[str], now: float) -> None:
    """Show the details of nodes, followed by their tasks."""
    views = [context.ask(GetNode(_resolve_self_alias(context, name))) for name in names]
    context.show(views, (view.node.id for view in views), lambda: _print_details(context, views, now))


def list_node_tasks(context: Context, names: Sequence[str], all: bool, now: float) -> None:
    """List the tasks on the given nodes. With `all`, include past tasks."""
    requests = [
        ListTasks(node=context.ask(GetNode(_resolve_self_alias(context, name))).node.id, all=all) for name in names
    ]
    print_tasks(context, [view for request in requests for view in context.ask(request)], now)


def _print_details(context: Context, views: Iterable[NodeView], now: float) -> None:
    for view in views:
        output.print_fields(_build_fields(view, now))
        output.print_lines([""])
        tasks = context.ask(ListTasks(node=view.node.id, all=False))
        print_tasks(context, tasks, now)


def _build_fields(view: NodeView, now: float) -> Iterable[tuple[str, str]]:
    node = view.node
    description = node.description
    yield "ID", node.id
    yield "Hostname", description.hostname
    yield "Labels", ", ".join(listing.format_labels(node.spec.labels))
    yield "Role", node.role.name.lower()
    yield "Availability", node.spec.availability.name.lower()
    since = output.format_age(now, node.status.since)
    yield "Status", f"{node.status.state.name.lower()}{f' for {since}' if since else ''} {node.status.message}".rstrip()
    yield "Address", node.status.address
    yield "Manager", format_manager_status(view)
    if node.manager is not None:
        yield "Manager address", node.manager.address
        yield "Raft member", f"{node.manager.raft_id:x}"
    yield "Platform", f"{description.platform.os}/{description.platform.architecture}".strip("/")
    resources = description.resources
    yield "CPUs", f"{resources.nano_cpus / 1e9:g}" if resources.nano_cpus else ""
    yield "Memory", format_size(resources.memory_bytes) if resources.memory_bytes else ""
    yield "Resources", ", ".join(f"{generic.kind}={generic.amount}" for generic in resources.generic)
    yield "GPUs", ", ".join(f"{gpu.name} ({gpu.vendor})" for gpu in description.gpus)
    yield "Devices", ", ".join((*description.devices, *description.cdi_devices))
    yield "Refuses", ", ".join(sorted({*node.spec.refuses, *description.refuses}))
    yield "Runs", ", ".join(description.executors)
    yield (
        "Cannot run tasks with",
        "; ".join(f"{features}: {reason}" for features, reason in iter_missing_features(description)),
    )
    yield "Version", format_node_version(node)
    yield "Engine", description.engine_version
    yield "Engine labels", ", ".join(listing.format_labels(description.engine_labels))


def _get_display_name(node: Node) -> str:
    return node.description.hostname or node.id


def _resolve_self_alias(context: Context, name: str) -> str:
    return context.ask(GetNodeStatus()).node_id if name == "self" else name


def set_availability(
    context: Context,
    names: Sequence[str],
    availability: Availability,
    wait: WaitOptions,
    stop_pinned_tasks: bool = False,
    *,
    is_confirmed: bool = False,
    stops_members: bool = False,
) -> None:
    """Activate, pause or drain nodes. When draining, wait until the nodes' tasks have moved to nodes that are not in
    `names`.
    """
    if availability is Availability.DRAIN:
        effects = [it for id in _resolve_node_ids(context, names) for it in _fetch_left_files(context, id, _drain)]
        confirm(effects, "Drain anyway?", is_confirmed=is_confirmed)
    if availability is Availability.DRAIN and len(names) > 1:
        # Pause all the nodes first, or tasks would move from one draining node to the next.
        for id in _resolve_node_ids(context, names):
            update_node_spec(context, id, _pause_if_active)
    drained = _update_node_specs(
        context,
        names,
        lambda spec: evolve(
            spec, availability=availability, stops_stuck=stop_pinned_tasks, stops_members=stops_members
        ),
    )
    if availability is Availability.DRAIN and not wait.detach:
        from swarm.commands.cluster.drain import wait_for_drain

        wait = wait.start_timer()
        for view in drained:
            wait_for_drain(context, view.node, wait)


def _fetch_left_files(context: Context, name: str, change_spec: Callable[[NodeSpec], NodeSpec]) -> list[str]:
    """Describe the files that services would leave on a node after this change to its spec."""
    node = context.ask(GetNode(_resolve_self_alias(context, name))).node
    return fetch_effects(context, PreviewNodeUpdate(node.id, change_spec(node.spec)))


def _drain(spec: NodeSpec) -> NodeSpec:
    return evolve(spec, availability=Availability.DRAIN)


def _pause_if_active(spec: NodeSpec) -> NodeSpec:
    """Return the node spec with its availability changed from active to paused, so that the node accepts no new tasks.
    Running tasks are not affected.
    """
    return evolve(spec, availability=Availability.PAUSE) if spec.availability is Availability.ACTIVE else spec


def set_role(context: Context, names: Sequence[str], role: Role) -> None:
    """Promote nodes to managers or demote them to workers.

    The local node is demoted last, because as a worker it could not forward the remaining requests.
    """
    if role is Role.WORKER and len(names) > 1:
        local_node_id = context.ask(GetNodeStatus()).node_id
        names = sorted(_resolve_node_ids(context, names), key=lambda id: id == local_node_id)
    _update_node_specs(context, names, lambda spec: evolve(spec, desired_role=role))


def _update_node_specs(
    context: Context, names: Sequence[str], change_spec: Callable[[NodeSpec], NodeSpec]
) -> list[NodeView]:
    """Update the specs of the named nodes. If any name is unknown, no node is updated. If an update is rejected, the
    nodes that were already updated are still printed.
    """
    done: list[NodeView] = []
    ids = _resolve_node_ids(context, names)
    try:
        for id in ids:
            done.append(update_node_spec(context, id, change_spec))
    finally:
        _show_updated_nodes(context, done, [view.node for view in done])
    return done


def _resolve_node_ids(context: Context, names: Sequence[str]) -> list[str]:
    """Resolve node names to unique IDs. Exit with an error if a name is unknown."""
    return list(dict.fromkeys(context.ask(GetNode(_resolve_self_alias(context, name))).node.id for name in names))


def _show_updated_nodes(context: Context, objects: Sequence[Any], nodes: Sequence[Node]) -> None:
    if objects:
        context.show(objects, [node.id for node in nodes], lambda: output.print_lines(map(_get_display_name, nodes)))
        output.flush_stdout()  # Print the result before any waiting starts.


def update(
    context: Context,
    name: str,
    label_add: Sequence[str],
    label_rm: Sequence[str],
    availability: str | None,
    role: str | None,
    refuse: str | None = None,
    *,
    is_confirmed: bool = False,
) -> None:
    """Update a node's labels, availability, role, or the list of host privileges that its tasks may not use."""
    with report_usage_errors():
        added = parse.parse_pairs(label_add, "--label-add")
        wanted_availability = (
            None
            if availability is None
            else parse_choice_flag("--availability", Availability, availability, any_case=True)
        )
        wanted_role = None if role is None else parse_choice_flag("--role", Role, role, any_case=True)
        refuses = None if refuse is None else parse_refused_privileges(refuse)
    if not (added or label_rm or availability or role) and refuses is None:
        exit_with_usage_error("nothing to change: specify --label-add, --label-rm, --availability, --role or --refuse")
    warn_about_labels(added)
    warnings: list[str] = []

    def change_spec(spec: NodeSpec) -> NodeSpec:
        missing = [key for key in label_rm if key not in spec.labels]
        if missing:
            exit_with_error(f"node {name} has no label {missing[0]!r}")
        labels = {key: value for key, value in spec.labels.items() if key not in label_rm} | added
        warnings[:] = [] if refuses is None else describe_removed_items("--refuse", spec.refuses, refuses)
        return evolve(
            spec,
            labels=labels,
            availability=spec.availability if wanted_availability is None else wanted_availability,
            desired_role=spec.desired_role if wanted_role is None else wanted_role,
            refuses=spec.refuses if refuses is None else refuses,
        )

    confirm(_fetch_left_files(context, name, change_spec), "Update anyway?", is_confirmed=is_confirmed)
    node = update_node_spec(context, name, change_spec)
    output.warn(warnings)
    context.show(node, [node.node.id], lambda: output.print_lines([_get_display_name(node.node)]))


def warn_about_labels(labels: Mapping[str, str]) -> None:
    """Warn about node labels that no placement constraint can match. Such labels are still accepted, because they may
    be purely informational.
    """
    for name, value in labels.items():
        if (problem := find_label_problem(name, value)) is not None:
            output.note(f"warning: {problem}")


def update_node_spec(context: Context, name: str, change_spec: Callable[[NodeSpec], NodeSpec]) -> NodeView:
    """Apply `change_spec` to a node's spec and write it back, retrying if the node was modified concurrently."""
    name_or_id = _resolve_self_alias(context, name)

    def build_request() -> UpdateNode:
        node = context.ask(GetNode(name_or_id)).node
        return UpdateNode(node.id, node.version, change_spec(node.spec))

    return context.update_with_retry(build_request)


def remove(context: Context, names: Sequence[str], force: bool, now: float, *, is_confirmed: bool = False) -> None:
    """Remove nodes from the cluster. The cluster rejects their certificates from then on. If any name is unknown, no
    node is removed.
    """
    from swarm.commands.volumes.local import describe_node_volumes  # `node ls` starts faster without it

    done: list[Node] = []
    ids = _resolve_node_ids(context, names)
    effects: list[str] = []
    for id in ids:
        # The other members may be on the nodes that are removed next.
        node, volumes = (
            context.ask(GetNode(id)).node,
            describe_node_volumes(context, id, now, trusts_members=len(ids) == 1),
        )
        if force or (node.status.state is NodeState.DOWN and not volumes):  # otherwise the leader refuses the removal
            effects += [f"removing {_get_display_name(node)} abandons the data of {text}" for text in volumes]
            effects += fetch_effects(context, PreviewNodeRemoval(id))
    confirm(effects, "Remove anyway?", is_confirmed=is_confirmed)
    try:
        for id in ids:
            done.append(context.ask(RemoveNode(id, force=force)))
    finally:
        _show_updated_nodes(context, done, done)


def rotate_keys(context: Context, names: Sequence[str]) -> None:
    """Rotate the tunnel encryption keys of the named nodes, or of all nodes if `names` is empty."""
    nodes = context.ask(RotateTunnelKeys(tuple(_resolve_node_ids(context, names))))
    _show_updated_nodes(context, nodes, nodes)


def fence(context: Context, name: str, is_confirmed: bool, now: float, restore_wait: WaitOptions | None = None) -> None:
    """Ask the user to confirm that the node is powered off, then fence it. With `restore_wait`, also restore its volumes."""
    from swarm.commands.cluster import lost_volumes

    node = context.ask(GetNode(name)).node
    host, restores = _get_display_name(node), restore_wait is not None
    volumes = fetch_preview(context, PreviewNodeLoss(node.id))
    if node.status.state is NodeState.DOWN and not (is_confirmed and context.quiet):
        effects = lost_volumes.describe_volumes(context, node, volumes, now, restores=restores)
        if not is_confirmed:
            effects += _fetch_left_files(context, node.id, _drain)
            effects.append(f"Unless {host} is powered off, its tasks will run concurrently with their replacements.")
        confirm(effects, "Is the machine off?", is_confirmed=is_confirmed, in_script=ScriptPolicy.REFUSE)
    node = context.ask(FenceNode(node.id))
    document = output.to_json(node) | {"volumes": output.to_json(volumes or ())}
    context.show(document, [node.id], lambda: output.print_lines([f"{host} is off: its tasks may start elsewhere"]))
    output.flush_stdout()
    if restore_wait is None:
        lost_volumes.print_next_steps(name, volumes or ())
    elif volumes is None:
        hint = "run `swarm volume restore NAME` for each volume that has no copy"
        exit_with_error("nothing was restored: --restore needs a newer version of swarm on the managers", hint=hint)
    else:
        lost_volumes.recover_volumes(context, node, name, volumes, restore_wait.start_timer(), now)
