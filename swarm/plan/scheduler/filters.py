"""The filters: the requirements that a node must meet to take a task, and the texts that explain a failure.

Filters run in a fixed order. Those that do not depend on the node's tasks come first (`fixed_failure`), then its free
resources and ports, and last the service's own limit (`room_failure`). So a node that can never take a task is not
reported as full, and the first part runs once for all services with the same requirements.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum
from heapq import nsmallest

from swarm.model.addresses.published_ports import MESH_PLUGIN, NUMBER_MAX, TUNNEL_PLUGIN, has_mesh_address
from swarm.model.addresses.subnets import NETWORK_PLUGIN
from swarm.model.canonical_form import folded_architecture
from swarm.model.objects import Node
from swarm.model.placement import generic_resources
from swarm.model.placement.resources import HostPort
from swarm.model.placement_reasons import Blocked
from swarm.model.specs import NodeDescription, Platform
from swarm.model.states import Availability, NodeState
from swarm.model.versions import REFUSALS
from swarm.plan.formatting import cores, plural, size
from swarm.plan.nodes.offers import why_without
from swarm.plan.scheduler.capacity import Room
from swarm.plan.scheduler.requirements import Demand, Need

EXAMPLES_MAX = 5
"""Node ids stored with an explanation: enough to look into, few enough to keep with every waiting task."""


class Filter(IntEnum):
    """The filters, in the order in which they run."""

    READY = 1
    CONSTRAINTS = 2
    PLATFORM = 3
    RUNTIME = 4
    PLUGINS = 5
    ADDRESSES = 6
    NETWORKS = 7
    MESH = 8
    VERSION = 9
    VOLUMES = 10
    REFUSED = 11
    DEVICES = 12
    RESOURCES = 13
    HOST_PORTS = 14
    MAX_REPLICAS = 15

    @property
    def label(self) -> str:
        """The filter's name in stored reasons."""
        return self.name.lower().replace("_", "-")


# Enum look-ups take longer than the comparison, which runs for every node.
_READY = NodeState.READY
_ACTIVE = Availability.ACTIVE

_SUMMARIES: Mapping[Filter, str] = {
    Filter.READY: "{nodes} not available for new tasks",
    Filter.CONSTRAINTS: "constraints not met on {nodes}",
    Filter.PLATFORM: "platform not supported on {nodes}",
    Filter.RUNTIME: "{tasks} cannot run on {nodes}",
    Filter.PLUGINS: "plugin missing on {nodes}",
    Filter.ADDRESSES: "addresses yet to be assigned to {nodes}",
    Filter.NETWORKS: "networks of the cluster not available on {nodes}",
    Filter.MESH: "published ports of other nodes not supported on {nodes}",
    Filter.VERSION: "an older version of swarm on {nodes}",
    Filter.VOLUMES: "volumes not on {nodes}",
    Filter.REFUSED: "power over the machine refused by {nodes}",
    Filter.DEVICES: "device missing on {nodes}",
    Filter.RESOURCES: "not enough {resources} on {nodes}",
    Filter.HOST_PORTS: "host port taken on {nodes}",
    Filter.MAX_REPLICAS: "limit of replicas per node reached on {nodes}",
}


# --- the questions -------------------------------------------------------------------------------------------------
def is_ready(node: Node) -> bool:
    """Whether the node accepts new tasks at all."""
    return node.status.state is _READY and node.spec.availability is _ACTIVE


def is_available_for(need: Need, node: Node) -> bool:
    """Return whether the node accepts this task. A drained node takes back a task whose volume has failed to move."""
    if is_ready(node):
        return True
    stay, is_drained = need.stay, node.spec.availability is Availability.DRAIN
    return (
        stay is not None
        and stay.allows_drained
        and is_drained
        and node.status.state is _READY
        and node.id in stay.nodes
    )


def is_offer_changed(before: Node, after: Node) -> bool:
    """Whether a node has changed in a way that constraints or reservations can see."""
    return (
        before.spec != after.spec
        or before.description != after.description
        or before.role is not after.role
        or before.status.address != after.status.address
    )


def fixed_failure(need: Need, node: Node) -> Filter | None:
    """The first filter that the node fails regardless of its tasks; None if it passes them all."""
    if (node.status.state is not _READY or node.spec.availability is not _ACTIVE) and not is_available_for(need, node):
        return Filter.READY
    if need.unreadable or not need.matcher.matches(node):
        return Filter.CONSTRAINTS
    description = node.description
    if need.platforms and not any(_has_platform(wanted, description.platform) for wanted in need.platforms):
        return Filter.PLATFORM
    if need.runtime not in description.executors:
        return Filter.RUNTIME
    if (need.volume_drivers or need.log_driver) and missing_plugins(need, description):
        return Filter.PLUGINS
    if not node.number and not has_addresses(need, node):
        return Filter.ADDRESSES
    if need.number_max is not None and not has_networks(need, node):
        return Filter.NETWORKS
    if need.is_published and not is_on_mesh(node):
        return Filter.MESH
    if need.version > description.version:
        return Filter.VERSION
    if need.stay is not None and node.id not in need.stay.nodes:
        return Filter.VOLUMES
    if need.powers and refused(need, node):
        return Filter.REFUSED
    if need.devices and missing_devices(need, description):
        return Filter.DEVICES
    return None


def refused(need: Need, node: Node) -> list[str]:
    """The kinds of power over the machine that the tasks ask for and the node does not give."""
    return sorted(need.powers.intersection((*node.spec.refuses, *node.description.refuses)))


def missing_devices(need: Need, description: NodeDescription) -> list[str]:
    """The devices that the node lacks. One of an older version does not say which it has."""
    if description.version < REFUSALS:
        return []
    return [path for path in need.devices if path not in description.devices]


def has_addresses(need: Need, node: Node) -> bool:
    """False while a node that could serve the task's networks or published ports waits for its number. That takes a
    moment when the first of them is created."""
    plugins = node.description.plugins
    return bool(node.number) or not (
        (need.number_max is not None and NETWORK_PLUGIN in plugins) or (need.is_published and MESH_PLUGIN in plugins)
    )


def has_networks(need: Need, node: Node) -> bool:
    """Whether the node can connect containers to all networks of the task."""
    plugins = node.description.plugins
    return need.number_max is None or (
        0 < node.number <= need.number_max
        and NETWORK_PLUGIN in plugins
        and (not need.needs_tunnels or TUNNEL_PLUGIN in plugins)
    )


def is_on_mesh(node: Node) -> bool:
    """Whether other nodes can reach the node's tasks by published ports."""
    return has_mesh_address(node.number) and MESH_PLUGIN in node.description.plugins


def has_resources(need: Need, room: Room) -> bool:
    """Whether the node has the resources that the task reserves."""
    return (
        (not need.nano_cpus or need.nano_cpus <= room.nano_cpus)
        and (not need.memory_bytes or need.memory_bytes <= room.memory_bytes)
        and (not need.generic or generic_resources.enough(room.generic, need.generic))
    )


def has_ports(ports: Sequence[HostPort], room: Room) -> bool:
    """Whether all these host ports are free on the node."""
    return all(port not in room.ports for port in ports)


def room_failure(demand: Demand, room: Room, replicas: int) -> Filter | None:
    """The first filter that the node fails because of its tasks, `replicas` of which are of the same service."""
    if not has_resources(demand.need, room):
        return Filter.RESOURCES
    if not has_ports(demand.ports, room):
        return Filter.HOST_PORTS
    if demand.max_replicas and replicas >= demand.max_replicas:
        return Filter.MAX_REPLICAS
    return None


def failure(demand: Demand, room: Room, replicas: int) -> Filter | None:
    """The first filter that the node fails."""
    return fixed_failure(demand.need, room.node) or room_failure(demand, room, replicas)


def failures(demand: Demand, room: Room, replicas: int) -> tuple[Filter, ...]:
    """All filters that the node fails, in order."""
    need, node, description = demand.need, room.node, room.node.description
    checks = {
        Filter.READY: is_available_for(need, node),
        Filter.CONSTRAINTS: not need.unreadable and need.matcher.matches(node),
        Filter.PLATFORM: not need.platforms or any(_has_platform(p, description.platform) for p in need.platforms),
        Filter.RUNTIME: need.runtime in description.executors,
        Filter.PLUGINS: not missing_plugins(need, description),
        Filter.ADDRESSES: has_addresses(need, node),
        Filter.NETWORKS: has_networks(need, node) or not has_addresses(need, node),
        Filter.MESH: not need.is_published or is_on_mesh(node) or not has_addresses(need, node),
        Filter.VERSION: need.version <= description.version,
        Filter.VOLUMES: need.stay is None or node.id in need.stay.nodes,
        Filter.REFUSED: not refused(need, node),
        Filter.DEVICES: not missing_devices(need, description),
        Filter.RESOURCES: has_resources(need, room),
        Filter.HOST_PORTS: has_ports(demand.ports, room),
        Filter.MAX_REPLICAS: not demand.max_replicas or replicas < demand.max_replicas,
    }
    return tuple(name for name, passed in checks.items() if not passed)


def _has_platform(wanted: Platform, present: Platform) -> bool:
    """Whether the platforms match.

    Empty parts of `wanted` match anything; a node of unknown platform matches nothing.
    """
    if not present.architecture and not present.os:
        return False
    if wanted.os and wanted.os.lower() != present.os.lower():
        return False
    return not wanted.architecture or folded_architecture(wanted.architecture) == folded_architecture(
        present.architecture
    )


def missing_plugins(need: Need, description: NodeDescription) -> tuple[tuple[str, str], ...]:
    """The (type, name) pairs of plugins that the node lacks.

    A node that reports nothing about its engine passes. So does a node that lists no log plugins, as far as log drivers
    go.
    """
    if not description.engine_version and not description.plugins:
        return ()
    have = {(kind.lower(), name) for kind, name in description.plugins}
    wanted = [("volume", driver) for driver in need.volume_drivers]
    if need.log_driver and any(kind == "log" for kind, _ in have):
        wanted.append(("log", need.log_driver))
    return tuple(pair for pair in wanted if pair not in have and (pair[0], f"{pair[1]}:latest") not in have)


# --- the words for many nodes --------------------------------------------------------------------------------------
def blocked_in_sum(
    need: Need, counts: Mapping[Filter, int], nodes: Mapping[Filter, Iterable[str]]
) -> tuple[Blocked, ...]:
    """The failed filters, most frequent first, each with a few of its `nodes` as examples."""
    ordered = sorted((item for item in counts.items() if item[1]), key=lambda item: (-item[1], item[0]))
    return tuple(
        Blocked(
            filter=name.label,
            nodes=count,
            text=_SUMMARIES[name].format(nodes=plural(count, "node"), resources=_reserved(need), tasks=_kind(need)),
            examples=tuple(nsmallest(EXAMPLES_MAX, nodes.get(name, ()))),
        )
        for name, count in ordered
    )


def _kind(need: Need) -> str:
    """What such tasks are called."""
    return {"docker": "containers", "process": "processes"}.get(need.runtime, f"{need.runtime} tasks")


def _reserved(need: Need) -> str:
    """The kinds of resources that the task reserves, any of which may be short."""
    kinds = [*(["CPU"] if need.nano_cpus else []), *(["memory"] if need.memory_bytes else [])]
    return " or ".join([*kinds, *(request.kind for request in need.generic)])


def no_node_text(blocked: Sequence[Blocked]) -> str:
    """The error of a task that no node takes."""
    return f"no suitable node ({'; '.join(part.text for part in blocked)})" if blocked else "no suitable node"


# --- the words for one node ----------------------------------------------------------------------------------------
def obstacle(name: Filter, demand: Demand, room: Room, replicas: int) -> str:
    """Why this node fails the filter, in a few words."""
    need, node = demand.need, room.node
    match name:
        case Filter.READY:
            return _not_ready(node)
        case Filter.CONSTRAINTS:
            return need.unreadable or "; ".join(f"needs {c.text}" for c in need.matcher.failing(node))
        case Filter.PLATFORM:
            wanted = platforms_text(need)
            present = node.description.platform
            return f"needs platform {wanted}, is {present.os or 'unknown'}/{present.architecture or 'unknown'}"
        case Filter.RUNTIME:
            return f"has no {need.runtime} executor (has {', '.join(node.description.executors) or 'none'})"
        case Filter.PLUGINS:
            missing = missing_plugins(need, node.description)
            return "lacks " + ", ".join(f"{kind} plugin {plugin}" for kind, plugin in missing)
        case Filter.ADDRESSES:
            return "has no addresses of the cluster's networks yet"
        case Filter.NETWORKS:
            return _no_networks(need, node)
        case Filter.MESH:
            return _not_on_mesh(node)
        case Filter.VERSION:
            return "runs an older version of swarm that does not support this service"
        case Filter.VOLUMES:
            return f"{need.stay.elsewhere}: {need.stay.text}" if need.stay is not None else ""
        case Filter.REFUSED:
            return f"refuses {' and '.join(refused(need, node))}"
        case Filter.DEVICES:
            return f"has no {', '.join(missing_devices(need, node.description))}"
        case Filter.RESOURCES:
            return "; ".join(_shortages(need, room))
        case Filter.HOST_PORTS:
            taken = [f"{number}/{protocol}" for protocol, number in demand.ports if (protocol, number) in room.ports]
            return f"has host port {', '.join(taken)} taken"
        case Filter.MAX_REPLICAS:
            return f"has {replicas} of at most {demand.max_replicas} replicas per node"


def platforms_text(need: Need) -> str:
    """`linux/arm64 or linux/any`."""
    return " or ".join(f"{each.os or 'any'}/{each.architecture or 'any'}" for each in need.platforms)


def _not_ready(node: Node) -> str:
    if node.status.state is not NodeState.READY:
        return f"is {node.status.state.name.lower()}"
    return "is paused" if node.spec.availability is Availability.PAUSE else "is drained"


def _no_networks(need: Need, node: Node) -> str:
    if NETWORK_PLUGIN not in node.description.plugins:
        return _with_reason("cannot be on networks of the cluster", node, NETWORK_PLUGIN)
    if need.needs_tunnels and TUNNEL_PLUGIN not in node.description.plugins:
        why = why_without(node.description, TUNNEL_PLUGIN) or "it has no WireGuard"
        return f"cannot encrypt, as a network of the service demands: {why}"
    reached = plural(need.number_max or 0, "node")
    return f"has no addresses on the service's networks, whose subnets are for {reached}"


def _with_reason(text: str, node: Node, plugin: tuple[str, str]) -> str:
    why = why_without(node.description, plugin)
    return f"{text}: {why}" if why else text


def _not_on_mesh(node: Node) -> str:
    if MESH_PLUGIN not in node.description.plugins:
        return _with_reason("cannot serve ports that are published on every node", node, MESH_PLUGIN)
    return f"has no address for published ports, which the first {NUMBER_MAX} nodes have"


def _shortages(need: Need, room: Room) -> list[str]:
    found: list[str] = []
    if need.nano_cpus and need.nano_cpus > room.nano_cpus:
        found.append(f"needs {cores(need.nano_cpus)} CPU, {cores(max(0, room.nano_cpus))} free")
    if need.memory_bytes and need.memory_bytes > room.memory_bytes:
        found.append(f"needs {size(need.memory_bytes)} of memory, {size(max(0, room.memory_bytes))} free")
    for request in need.generic:
        left = generic_resources.amount_left(room.generic, request.kind)
        if request.items:
            found.append(f"asks for named {request.kind} items, only amounts can be asked for")
        elif request.amount > left or request.kind not in room.generic:
            found.append(f"needs {request.amount} {request.kind}, {left} free")
    return found
