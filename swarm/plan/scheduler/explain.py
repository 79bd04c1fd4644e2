"""Why a task waits, node by node, and the smallest change that would place it, for `svc why`.

Both are computed from a view and a spec with the scheduler's own filters, so they always agree with what the
scheduler does. Each remedy has a cost: one command for a node is cheaper than a change of the service, which is cheaper
than a new machine. The node with the lowest total cost is the closest fit, and its remedies are the smallest change.
"""

from __future__ import annotations

from collections.abc import Iterable
from shlex import quote

from attrs import evolve, frozen

from swarm.model.addresses.published_ports import MESH_PLUGIN, TUNNEL_PLUGIN
from swarm.model.addresses.subnets import NETWORK_PLUGIN
from swarm.model.ids import NO_NODE, NodeId, ServiceId
from swarm.model.objects import Node, Task
from swarm.model.placement import generic_resources
from swarm.model.placement.constraints import Constraint
from swarm.model.specs import ServiceSpec
from swarm.model.states import NodeState, Origin, Role, UpdateState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.plan.formatting import cores, plural, size
from swarm.plan.nodes.offers import why_without
from swarm.plan.scheduler.by_volume import by_stay
from swarm.plan.scheduler.capacity import Room
from swarm.plan.scheduler.filters import (
    Filter,
    failures,
    missing_devices,
    missing_plugins,
    obstacle,
    platforms_text,
    refused,
)
from swarm.plan.scheduler.requirements import Demand, Need, demand_of
from swarm.plan.volumes.placement import Stay

MIB = 1 << 20
NANO_CPUS_STEP = 10_000_000
"""A hundredth of a core. Suggested reservations are rounded down to this step, and memory to MiB, so that they fit."""
COST_OF_A_MACHINE = 1000
"""More than any change of existing nodes and services: a new machine is the last suggestion."""


@frozen
class Obstacle:
    """A filter that a node fails, in words, and its remedy."""

    filter: str
    text: str
    remedy: str
    cost: int


@frozen
class NodeVerdict:
    """The obstacles for a task on one node. Without any, the node would take it."""

    node_id: NodeId
    hostname: str
    obstacles: tuple[Obstacle, ...] = ()

    @property
    def fits(self) -> bool:
        return not self.obstacles


@frozen
class Explanation:
    """Why a task waits."""

    nodes: tuple[NodeVerdict, ...]
    """All nodes, closest fit first, or only the node that the task was made for."""
    change: str
    """The smallest change that would place the task, in one sentence. Empty when a node would take it now."""


def explain(view: StoreView, task: Task) -> Explanation | None:
    """Why this task waits; None when its spec is gone. Examines every node, so use it only for a user's request."""
    spec = view.spec_of(task)
    if spec is None:
        return None
    service = view.service(task.service_id)
    stay = None
    if service is not None and not task.node_id:
        ((_, stay),) = by_stay(view, service, spec, [task], {})
    found = explain_spec(view, spec, task.service_id, task.node_id, stay)
    stands_in_the_way = found.change and _what_stop_first_would_do(view, task, spec)
    return evolve(found, change=stands_in_the_way) if stands_in_the_way else found


def _what_stop_first_would_do(view: StoreView, task: Task, spec: ServiceSpec) -> str:
    """Advice for a start-first update whose new task lacks only what the old one holds: use stop-first. Else empty."""
    service = view.service(task.service_id)
    if service is None or task.origin is not Origin.UPDATE:
        return ""
    demand = demand_of(spec, view.networks)
    for old in view.slots_of_service(task.service_id).get(task.slot, ()):
        if old.id == task.id or not old.is_live or task.node_id not in ("", old.node_id):
            continue
        node, held = view.node(old.node_id), view.spec_of(old)
        if node is None or held is None:
            continue
        usage = view.usage(node.id)
        room, before = Room(0, node, usage), demand_of(held, view.networks)
        room.release(before.need, before.ports, old.generic)
        if not failures(demand, room, usage.active_by_service.get(service.id, 1) - 1):
            status = service.update_status
            back = status is not None and status.state is UpdateState.ROLLBACK_STARTED
            flag = f"--{'rollback' if back else 'update'}-order stop-first"
            where = node_name(view, node.id)
            return f"the task that it replaces holds it on node {where}: run `swarm svc update {spec.name} {flag}`"
    return ""


def explain_spec(
    view: StoreView,
    spec: ServiceSpec,
    service_id: ServiceId | None = None,
    node_id: NodeId = NO_NODE,
    stay: Stay | None = None,
) -> Explanation:
    """Where one more task of such a service could go, or whether it could go to `node_id` if given.

    `service_id` names the service whose tasks count towards the replica limit; None for a service that does not exist
    yet. `stay` says where the task's volumes are, or the one whose network it has.
    """
    demand = demand_of(spec, view.networks)
    demand = evolve(demand, need=evolve(demand.need, stay=stay))
    nodes: Iterable[Node] = view.nodes()
    if node_id:
        only = view.node(node_id)
        nodes = () if only is None else (only,)
    verdicts: list[NodeVerdict] = []
    for order, node in enumerate(nodes):
        usage = view.usage(node.id)
        room = Room(order, node, usage)
        replicas = 0 if service_id is None else usage.active_by_service.get(service_id, 0)
        host = node_name(view, node.id)
        failed = failures(demand, room, replicas)
        obstacles = tuple(
            Obstacle(name.label, obstacle(name, demand, room, replicas), *_remedy(name, demand, spec, room, host))
            for name in failed
        )
        verdicts.append(NodeVerdict(node.id, host, obstacles))
    verdicts.sort(key=_cost)
    return Explanation(tuple(verdicts), _change(verdicts, demand, node_id))


def _cost(verdict: NodeVerdict) -> int:
    return sum(each.cost for each in verdict.obstacles)


def _change(verdicts: list[NodeVerdict], demand: Demand, node_id: NodeId) -> str:
    if not verdicts:
        return f"the node {node_id}, which the task was made for, is gone" if node_id else _machine(demand)
    nearest = verdicts[0]
    if nearest.fits:
        return ""
    if _cost(nearest) >= COST_OF_A_MACHINE and not node_id:
        return _machine(demand)
    remedies = " and ".join(dict.fromkeys(each.remedy for each in nearest.obstacles))
    equal = sum(1 for each in verdicts if [o.text for o in each.obstacles] == [o.text for o in nearest.obstacles])
    others = f" (and {plural(equal - 1, 'more node')})" if equal > 1 else ""
    return f"node {nearest.hostname} {'; '.join(each.text for each in nearest.obstacles)}: {remedies}{others}"


def _machine(demand: Demand) -> str:
    """The machine to add, in words."""
    need, wants = demand.need, []
    if need.platforms:
        wants.append(f"platform {platforms_text(need)}")
    wants.append(f"a {need.runtime} executor")
    if need.nano_cpus:
        wants.append(f"{cores(need.nano_cpus)} CPU free")
    if need.memory_bytes:
        wants.append(f"{size(need.memory_bytes)} of memory free")
    if need.generic:
        wants.append(generic_resources.to_text(need.generic))
    if need.number_max is not None:
        wants.append("networks of the cluster")
    if need.is_published:
        wants.append("nftables")
    wants += [constraint.text for constraint in need.matcher.constraints]
    return f"add a node with {', '.join(wants)}"


# --- remedies ------------------------------------------------------------------------------------------------------
def _remedy(name: Filter, demand: Demand, spec: ServiceSpec, room: Room, host: str) -> tuple[str, int]:
    """A filter's remedy and its cost. The more work the remedy is for an operator, the higher the cost."""
    node = room.node
    match name:
        case Filter.READY:
            if node.status.state is not NodeState.READY:
                return f"bring node {host} back", 5
            return f"run `swarm node activate {host}`", 1
        case Filter.CONSTRAINTS:
            if demand.need.unreadable:
                return "correct the constraint", 4
            fixes = [_constraint_remedy(each, spec, host) for each in demand.need.matcher.failing(node)]
            return " and ".join(text for text, _ in fixes), sum(cost for _, cost in fixes)
        case Filter.PLATFORM:
            return f"add a node with platform {platforms_text(demand.need)}", COST_OF_A_MACHINE
        case Filter.RUNTIME:
            return f"start node {host} with a {demand.need.runtime} executor", 10
        case Filter.PLUGINS:
            missing = missing_plugins(demand.need, node.description)
            return f"install {', '.join(f'the {kind} plugin {plugin}' for kind, plugin in missing)} on node {host}", 10
        case Filter.ADDRESSES:
            return "it is about to get them", 1
        case Filter.NETWORKS:
            return _network_remedy(demand.need, node, host)
        case Filter.MESH:
            return _mesh_remedy(node, host)
        case Filter.VERSION:
            return f"upgrade node {host}", 5
        case Filter.VOLUMES:
            return _volume_remedy(demand.need.stay, host), 50
        case Filter.REFUSED:
            if set(refused(demand.need, node)) & set(node.description.refuses):
                return f"start node {host} again with `swarm up --refuse none`", 10
            return f"run `swarm node update {host} --refuse none`", 10
        case Filter.DEVICES:
            return f"connect {', '.join(missing_devices(demand.need, node.description))} to node {host}", 10
        case Filter.RESOURCES:
            return _resource_remedy(demand, spec, room)
        case Filter.HOST_PORTS:
            return "publish another port, or free it on the node", 4
        case Filter.MAX_REPLICAS:
            limit = spec.task.placement.max_replicas
            return f"{_update(spec, f'--replicas-max-per-node {limit + 1}')}, or add a node", 3


def _volume_remedy(stay: Stay | None, host: str) -> str:
    """How the service's volumes come to the node."""
    if stay is not None and stay.remedy:
        return stay.remedy
    if stay is None or not stay.names:
        return "wait for that"
    if stay.nodes:
        return f"run `swarm volume move {stay.names[0]} {host}`"
    return " and ".join(f"run `swarm volume update {name} --home {host}` if it has the data" for name in stay.names)


def _network_remedy(need: Need, node: Node, host: str) -> tuple[str, int]:
    if why_without(node.description, NETWORK_PLUGIN):
        return f"remove that obstacle on node {host}", 9
    if NETWORK_PLUGIN not in node.description.plugins:
        return f"run its daemon as root on Linux, beside the Docker Engine of node {host}", 10
    if need.needs_tunnels and TUNNEL_PLUGIN not in node.description.plugins:
        return f"install wireguard-tools and nftables on node {host}, as root, and start its daemon again", 8
    return "make a larger network with `swarm network create --subnet SUBNET NAME`, and have the service use that", 6


def _mesh_remedy(node: Node, host: str) -> tuple[str, int]:
    if why_without(node.description, MESH_PLUGIN):
        return f"remove that obstacle on node {host}", 9
    if MESH_PLUGIN not in node.description.plugins:
        return f"install nftables and iproute2 on node {host}, and run its daemon as root on Linux", 10
    return "publish the port with mode=host", 6


def _constraint_remedy(constraint: Constraint, spec: ServiceSpec, host: str) -> tuple[str, int]:
    label = constraint.node_label
    if label is not None and not constraint.negated:
        return f"run `swarm node update {host} --label-add {quote(f'{label}={constraint.value}')}`", 2
    if label is not None:
        return f"run `swarm node update {host} --label-rm {quote(label)}`", 2
    without = _update(spec, f"--constraint-rm {quote(constraint.text)}")
    if constraint.key.lower() == "node.role" and constraint.value.lower() in (role.name.lower() for role in Role):
        return f"{without}, or change the node's role", 6
    return without, 6


def _resource_remedy(demand: Demand, spec: ServiceSpec, room: Room) -> tuple[str, int]:
    """What to free on the node, and the command that reduces the service's reservations to what is left there."""
    need, fixes, flags, cost = demand.need, list[str](), list[str](), 0
    if need.nano_cpus > room.nano_cpus:
        if room.nano_cpus >= NANO_CPUS_STEP:
            flags.append(f"--reserve-cpu {room.nano_cpus // NANO_CPUS_STEP / 100:g}")
            cost += 2 + _share(need.nano_cpus - room.nano_cpus, need.nano_cpus)
        else:
            fixes.append("free some CPU there or add a node")
            cost += 100
    if need.memory_bytes > room.memory_bytes:
        if room.memory_bytes >= MIB:
            flags.append(f"--reserve-memory {room.memory_bytes // MIB}m")
            cost += 2 + _share(need.memory_bytes - room.memory_bytes, need.memory_bytes)
        else:
            fixes.append("free some memory there or add a node")
            cost += 100
    for request in need.generic:
        if not generic_resources.enough(room.generic, (request,)):
            left = generic_resources.amount_left(room.generic, request.kind)
            if request.items or left == 0:
                fixes.append(f"free {request.kind} there or add a node with {request.kind}={request.amount}")
                cost += 100
            else:
                flags.append(f"--generic-resource-add {quote(f'{request.kind}={left}')}")
                cost += 3
    if flags:
        fixes.append(_update(spec, *flags))
    return " and ".join(fixes), cost


def _update(spec: ServiceSpec, *flags: str) -> str:
    """The command that changes the service."""
    return f"run `swarm svc update {spec.name} {' '.join(flags)}`"


def _share(short: int, wanted: int) -> int:
    """The missing share of a reservation, in tenths, so that the node that lacks least is the closest fit."""
    return short * 10 // wanted
