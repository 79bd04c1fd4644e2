"""Turns the tasks that a forecast could not place into blockers, with remedies in terms of a Compose file. Pure.

The scheduler's own filters give the reasons (`plan/scheduler/explain.py`). A task is blocked only if every node has an
obstacle that lasts. A node that is reconnecting, a stalled engine and a volume that is moving only delay it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from posixpath import basename

from attrs import evolve

from swarm.model.addresses.subnets import compute_containers_max
from swarm.model.features import Feature
from swarm.model.host_paths import get_host_path
from swarm.model.objects import Node, Task
from swarm.model.published_ports import list_host_ports
from swarm.model.reports.blockers import Blocker
from swarm.model.specs import ContainerSpec, Global, GlobalJob, ServiceSpec
from swarm.model.states import Availability, MountType, NodeState, TaskOrigin, UpdateOrder
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import pluralize
from swarm.model.volumes.mounts import is_data_path
from swarm.plan.blockers.forecast import ServiceForecast
from swarm.plan.formatting import format_list
from swarm.plan.scheduler.explain import FilterObstacle, NodeEvaluation, explain_pending_task, explain_spec_placement
from swarm.plan.scheduler.filters import Filter, list_missing_paths, list_missing_plugins
from swarm.plan.scheduler.requirements import NodeRequirements, build_requirements
from swarm.plan.volumes.placement import compute_volume_affinity, list_slot_volumes

LISTED_REASONS_MAX = 3
LISTED_NODES_MAX = 3

_FILTERS = {member.label: member for member in Filter}
_DELAYS = frozenset({Filter.ADDRESSES, Filter.STALLED})
_CAPACITY_FILTERS = frozenset({Filter.RESOURCES, Filter.HOST_PORTS, Filter.MAX_REPLICAS})
_EXCLUDING_FILTERS = (Filter.VOLUMES, Filter.CONSTRAINTS, Filter.RUNTIME, Filter.READY)
"""The filters that say that a node is not meant for the task. Another node's obstacles are the better explanation."""
_COMPOSE_KEYS = {
    Filter.PLATFORM: "platform",
    Filter.NETWORKS: "networks",
    Filter.MESH: "ports",
    Filter.VOLUMES: "volumes",
    Filter.DEVICES: "devices",
    Filter.GPUS: "deploy.resources.reservations.devices",
    Filter.RESOURCES: "deploy.resources.reservations",
    Filter.MAX_REPLICAS: "deploy.placement.max_replicas_per_node",
}
_COMPOSE_REMEDIES = {
    Filter.RUNTIME: "install and start Docker Engine on a node, or add a node that has it",
    Filter.MESH: "publish the port with `mode: host`, or see `swarm doctor` for what the nodes lack",
    Filter.GPUS: "request a GPU that `swarm node inspect` lists, add a node that has this one, or remove the request",
    Filter.RESOURCES: "lower the `reservations` or `replicas`, or add a node",
    Filter.MAX_REPLICAS: "raise `max_replicas_per_node`, lower `replicas`, or add a node",
}
"""The remedies that replace those of `svc why`, which change the service with flags."""


def find_placement_blockers(view: StoreView, forecast: ServiceForecast) -> list[Blocker]:
    """Return what keeps a service's tasks from being placed. `view` is the state after the simulation."""
    step = next((task for task in forecast.unplaced if task.origin is TaskOrigin.UPDATE), None)
    spec, task = forecast.service.spec, step or next(iter(forecast.unplaced), None)
    if task is not None:
        explanation = explain_pending_task(view, task)
    elif forecast.is_simulated or isinstance(spec.mode, Global | GlobalJob):
        return []
    else:
        explanation = explain_spec_placement(view, spec)
    nodes = [_keep_lasting_obstacles(view, forecast, task, it) for it in (explanation.nodes if explanation else ())]
    if not nodes or any(node.fits for node in nodes):
        return []
    nodes.sort(key=lambda node: [_has_failed(node, it) for it in _EXCLUDING_FILTERS])
    closest = view.node(nodes[0].node_id)
    assert closest is not None, "the explanation was computed from this view"
    is_partial = bool(forecast.placed or spec.members) and task is not None and not task.node_id
    subject = f"{pluralize(len(forecast.unplaced), 'replica')} of {spec.name}" if is_partial else spec.name
    summary = f"{subject} cannot run on every node" if task and task.node_id else f"no node can run {subject}"
    # A shortage that the deploy does not cause must not keep a fix from the other tasks and services.
    is_worse = task is None or len(forecast.unplaced) > forecast.already_unplaced
    text = f"{summary} ({_describe_nodes(nodes)})"
    if step is not None and not is_worse and forecast.is_changed:
        text += "; the update will wait for this replica, so the deploy cannot finish until it has a node"
    template = Blocker(spec.name, "", text, may_clear=True, stops_deploy=is_worse)
    return [
        blocker
        for obstacle in nodes[0].obstacles
        for blocker in _suggest_remedies(view, spec, task, closest, obstacle, template)
    ]


def find_undetected_gpu(view: StoreView, spec: ServiceSpec) -> Iterator[Blocker]:
    """Yield a blocker if the service asks for any GPU, and no node has found one.

    The scheduler places such a task, and the deploy goes on, in case an engine knows a GPU that its node does not.
    """
    gpu = build_requirements(spec, view.networks, gpus=view.gpus).gpu
    is_known = all(node.description.version >= Feature.GPU_VENDORS for node in view.nodes())
    if gpu is not None and not (gpu.is_reserved or gpu.vendor or view.gpus.default_vendor) and is_known:
        key, remedy = _COMPOSE_KEYS[Filter.GPUS], _COMPOSE_REMEDIES[Filter.GPUS]
        yield Blocker(spec.name, key, f"{spec.name} needs a GPU, but no node has found one", remedy, stops_deploy=False)


def find_full_networks(view: StoreView, forecast: ServiceForecast) -> Iterator[Blocker]:
    """Yield a blocker for each network that has too few addresses on a node of the service's new tasks.

    The scheduler does not count addresses. The deploy goes on, because tasks that complete give theirs back.
    """
    spec = forecast.service.spec
    for network in filter(None, (view.networks.get_by_name(use.name) for use in spec.task.networks)):
        limit = compute_containers_max(network)
        for node_id in sorted({task.node_id for task in forecast.placed}):
            others = filter(None, (view.spec_of(task) for task in view.tasks_of_node(node_id) if task.is_live))
            if (count := sum(any(use.name == network.name for use in it.task.networks) for it in others)) > limit:
                text = (
                    f"{spec.name} may get no address: {format_node_name(view, node_id)} would run {count} containers "
                    f"on network {network.name}, which has {limit} addresses for each node"
                )
                remedy = "remove the network's `subnet`, or choose a larger one"
                yield Blocker(spec.name, "networks", text, remedy, stops_deploy=False)
                break


def _has_failed(evaluation: NodeEvaluation, failed: Filter) -> bool:
    return any(obstacle.filter == failed.label for obstacle in evaluation.obstacles)


def _keep_lasting_obstacles(
    view: StoreView, forecast: ServiceForecast, task: Task | None, evaluation: NodeEvaluation
) -> NodeEvaluation:
    node = view.node(evaluation.node_id)
    assert node is not None, "the explanation was computed from this view"
    ignored = set(_DELAYS if task is not None else _DELAYS | _CAPACITY_FILTERS)
    if node.status.state is not NodeState.DOWN and node.spec.availability is Availability.ACTIVE:
        ignored.add(Filter.READY)
    if task is None or not _is_held_by_data(view, forecast, task):
        ignored.add(Filter.VOLUMES)
    obstacles = [obstacle for obstacle in evaluation.obstacles if _FILTERS[obstacle.filter] not in ignored]
    # Whatever else a node without an engine lacks follows from that.
    without_engine = [obstacle for obstacle in obstacles if obstacle.filter == Filter.RUNTIME.label]
    return evolve(evaluation, obstacles=tuple(without_engine or obstacles))


def _is_held_by_data(view: StoreView, forecast: ServiceForecast, task: Task) -> bool:
    """Return whether local data restricts the task's nodes, and is not on its way to another node."""
    service = forecast.service
    stored = (view.volumes.get_by_name(it.name) for it in list_slot_volumes(service.spec, service.id, task.slot))
    if any(volume.move is not None or volume.copies.recovery is not None for volume in filter(None, stored)):
        return False
    affinity = compute_volume_affinity(view, service, service.spec, task.slot, {})
    if affinity is None:
        return bool(forecast.data_nodes)
    return bool(affinity.names or affinity.remedy) and (not affinity.nodes or not _is_volume_busy(view, task))


def _is_volume_busy(view: StoreView, task: Task) -> bool:
    """Return whether an earlier task of the slot is still stopping."""
    others = view.slots_of_service(task.service_id).get(task.slot, ())
    return any(other.is_on_node and not other.is_live for other in others)


def _describe_nodes(nodes: Sequence[NodeEvaluation]) -> str:
    """Describe the nodes' obstacles, as in `m1, w1: has no /srv/data; w2: is down`."""
    by_reason: dict[str, list[str]] = {}
    for node in nodes:
        by_reason.setdefault(", ".join(obstacle.text for obstacle in node.obstacles), []).append(node.hostname)
    parts = [f"{format_node_list(names)}: {reason}" for reason, names in by_reason.items()]
    return "; ".join([*parts[:LISTED_REASONS_MAX], *["..."] * (len(parts) > LISTED_REASONS_MAX)])


def format_node_list(names: Sequence[str]) -> str:
    """Name a few nodes, or count many."""
    return format_list(sorted(names)) if len(names) <= LISTED_NODES_MAX else pluralize(len(names), "node")


def _suggest_remedies(
    view: StoreView, spec: ServiceSpec, task: Task | None, node: Node, obstacle: FilterObstacle, template: Blocker
) -> Iterator[Blocker]:
    """Yield a blocker for each line of the file that causes one of the node's obstacles."""
    failed, host = _FILTERS[obstacle.filter], node.description.hostname
    need = build_requirements(spec, view.networks, view.images, view.files, view.gpus)
    if failed is Filter.PATHS:
        yield from (_describe_missing_path(spec, path, host, template) for path in list_missing_paths(need, node))
    elif failed is Filter.CONSTRAINTS:
        yield from _describe_constraints(need, node, obstacle, template)
    elif failed is Filter.HOST_PORTS:
        yield _describe_port_clash(view, spec, task, node, template)
    elif failed is Filter.PLUGINS:
        for kind, name in list_missing_plugins(need, node.description):
            remedy = f"choose another `driver`, or install the {kind} plugin {name} on {host}"
            yield evolve(template, key="logging.driver" if kind == "log" else "volumes", remedy=remedy, may_clear=False)
    else:
        remedy = _COMPOSE_REMEDIES.get(failed, obstacle.remedy)
        if failed in (Filter.RESOURCES, Filter.MAX_REPLICAS) and _waits_for_old_task(view, task):
            remedy += "; or set `update_config: {order: stop-first}`"
        is_lasting = failed is Filter.VOLUMES
        yield evolve(template, key=_COMPOSE_KEYS.get(failed, ""), remedy=remedy, may_clear=not is_lasting)


def _waits_for_old_task(view: StoreView, task: Task | None) -> bool:
    spec = None if task is None else view.spec_of(task)
    if task is None or spec is None or spec.update is None or spec.update.order is not UpdateOrder.START_FIRST:
        return False
    return any(other.is_up for other in view.slots_of_service(task.service_id).get(task.slot, ()))


def _describe_constraints(
    need: NodeRequirements, node: Node, obstacle: FilterObstacle, template: Blocker
) -> Iterator[Blocker]:
    unmet = need.matcher.find_unsatisfied_constraints(node)
    for constraint in unmet:
        labels = f", or {obstacle.remedy}" if all(it.node_label is not None for it in unmet) else ""
        remedy = f"correct or remove this constraint{labels}"
        yield evolve(template, key="deploy.placement.constraints", entry=constraint.key, remedy=remedy)


def _describe_missing_path(spec: ServiceSpec, path: str, host: str, template: Blocker) -> Blocker:
    mounts = spec.task.runtime.mounts if type(spec.task.runtime) is ContainerSpec else ()
    mount = next((mount for mount in mounts if get_host_path(mount) == path), None)
    if mount is None:
        remedy = f"provide the device {path} on {host}, or remove this line"
        return evolve(template, key="devices", entry=path, remedy=remedy, may_clear=False)
    remedy = f"create {path} on {host}, or correct or remove this mount"
    if mount.type is MountType.BIND and is_data_path(path) and not mount.read_only:
        bind = f"{{type: bind, source: {path}, target: {mount.target}, bind: {{create_host_path: true}}}}"
        name = basename(path).lstrip("._-") or "data"
        remedy = (
            f"to start empty, write `- {name}:{mount.target}` and add `{name}:` to the top-level `volumes`, or write "
            f"`- {bind}`; otherwise create {path} on {host}"
        )
    return evolve(template, key="volumes", entry=mount.target, remedy=remedy, may_clear=False)


def _describe_port_clash(
    view: StoreView, spec: ServiceSpec, task: Task | None, node: Node, template: Blocker
) -> Blocker:
    wanted, holders = set(list_host_ports(spec)), dict[str, int]()
    for other in view.tasks_of_node(node.id):
        if other.is_on_node and (other_spec := view.spec_of(other)) is not None:
            holders.update((other_spec.name, port[1]) for port in list_host_ports(other_spec) if port in wanted)
    if others := sorted(holders.keys() - {spec.name}):
        remedy, number = f"publish another port, or remove it from {format_list(others)}", holders[others[0]]
    elif _waits_for_old_task(view, task):
        remedy, number = "set `update_config: {order: stop-first}`", holders.get(spec.name, 0)
    else:
        remedy = "each replica needs a node of its own for this port: lower `replicas`, add a node, or use `x-routes`"
        number = holders.get(spec.name, 0)
    return evolve(template, key="ports", entry=str(number or ""), remedy=remedy)
