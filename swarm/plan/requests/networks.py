"""Decides what requests about networks change and show: from a view to one atomic group, or an error. Pure.

A subnet must not contain addresses that are in use elsewhere, or the cluster's machines could no longer reach them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from functools import partial
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network

from attrs import evolve

from swarm.model.addresses import networks_ipv6
from swarm.model.addresses.host_port import split_address
from swarm.model.addresses.published_ports import TUNNEL_PLUGIN
from swarm.model.addresses.subnets import (
    CHOSEN_PREFIX,
    MTU_MAX,
    MTU_MIN,
    NETWORK_PLUGIN,
    POOLS,
    ROOMY_MAX,
    ROOMY_PREFIX,
    containers_max,
    free_subnet,
    is_public,
    number_max,
    overlap,
    place_of,
    small_size,
    subnet_problem,
)
from swarm.model.changes import Delete, Group, Kind
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import ClusterId, Instant
from swarm.model.objects import Network, Service, Task, TaskAddress, network_key
from swarm.model.rules.metadata import find_metadata_problem, measure_metadata
from swarm.model.rules.validate import name_problem
from swarm.model.specs import ClusterSettings, NetworkUse, ServiceSpec
from swarm.model.states import NetworkMode
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quoted
from swarm.model.versions import ATTACHABLE_NETWORKS, SMALL_NETWORKS
from swarm.plan.networks.directory import is_attached, is_found
from swarm.plan.networks.virtual_ips import virtual_address_on
from swarm.plan.requests.in_use import needed, possible_users, present_users, refuse_if
from swarm.plan.requests.parameters import CreateNetwork, ListGuard
from swarm.plan.requests.transactions import older_managers
from swarm.plan.requests.views import NetworkDetails, NetworkNode, NetworkService, NetworkView

RESERVED = frozenset({*map(str, NetworkMode), "bridge", "none"})
"""Names that have a meaning of their own in `--network`."""
CONTAINERS_FEW = 100
"""Containers per node below which a chosen subnet causes a warning: a node may well run more."""
ENCRYPTED = "encrypted"
NAMES_SHOWN = 3
"""Most nodes that are named as those without WireGuard."""
ENGINE_SUBNET = "172.17.0.0/16"
"""The subnet that a Docker Engine uses for containers without a network, unless configured otherwise."""


# --- making and removing them --------------------------------------------------------------------------------------
def new_network(view: StoreView, request: CreateNetwork, now: Instant) -> tuple[Network, tuple[str, ...]]:
    """The requested network, and warnings."""
    taken = view.networks.named(request.name)
    if taken is not None:
        hint = f"swarm network inspect {taken.name} shows it"
        raise SwarmError(ErrorCode.EXISTS, f"there is a network {taken.name} already", {"hint": hint})
    wrong = name_problem(request.name, "network") or find_metadata_problem(measure_metadata(request.labels))
    if request.name.casefold() in RESERVED:
        wrong = f"name {quoted(request.name)} is taken: every Docker Engine has a network with that name"
    if request.mtu and not MTU_MIN <= request.mtu <= MTU_MAX:
        wrong = f"MTU {request.mtu} is not between {MTU_MIN} and {MTU_MAX}"
    elif request.has_ipv6 and 0 < request.mtu < networks_ipv6.MTU_MIN:
        wrong = f"MTU {request.mtu} is too short for IPv6, which needs {networks_ipv6.MTU_MIN}"
    if wrong:
        raise SwarmError(ErrorCode.INVALID, wrong)
    subnet, part_prefix = (
        (_chosen(view, request.subnet, subnet_problem(request.subnet)), 0) if request.subnet else _free(view)
    )
    number = _free_number(view)
    subnet_ipv6 = _subnet_ipv6(view, request, number)
    older = older_managers(view, ATTACHABLE_NETWORKS) if request.is_attachable else []
    network = Network(
        request.name,
        number,
        subnet,
        request.labels,
        created_at=now,
        is_internal=request.is_internal,
        mtu=request.mtu,
        port=0 if view.cluster is None else view.cluster.settings.data_path_port,
        is_encrypted=request.is_encrypted,
        is_attachable=request.is_attachable and not older,
        subnet_ipv6=subnet_ipv6,
        part_prefix=part_prefix,
    )
    of_subnet = _warnings(network) if request.subnet else ()
    warnings = (*of_subnet, *_too_small(view, network), *_public(network))
    if older:
        warnings += (f"the network is not attachable, since manager {older[0]} runs an older version of swarm",)
    return network, warnings


def _public(network: Network) -> Iterator[str]:
    """Warn of subnets of others, which many files have by mistake."""
    found = [network.subnet] if is_public(IPv4Network(network.subnet)) else []
    if network.subnet_ipv6 and not IPv6Network(network.subnet_ipv6).subnet_of(networks_ipv6.UNIQUE_LOCAL):
        found.append(network.subnet_ipv6)
    for subnet in found:
        yield f"subnet {subnet} has public addresses, which containers on this network cannot reach elsewhere"


def _free_number(view: StoreView) -> int:
    taken = {network.number for network in view.networks.all()}
    return next(number for number in range(1, len(taken) + 2) if number not in taken)


def _free(view: StoreView) -> tuple[str, int]:
    """An automatic subnet, and the prefix length of its parts if that does not follow from its size."""
    settings = ClusterSettings() if view.cluster is None else view.cluster.settings
    pools, sizes, near = POOLS, _sizes(view), ROOMY_PREFIX
    if settings.address_pools:
        pools, sizes, near = settings.address_pools, [(settings.subnet_prefix or CHOSEN_PREFIX, 0)], 32
    nodes = [IPv4Network((int(it), near), strict=False) for it in _node_addresses(view) if it.version == 4]
    taken = [*(network.subnet for network in view.networks.all()), *map(str, nodes)]
    for prefix, part_prefix in sizes:
        found = free_subnet(taken, prefix, pools)
        if found is not None:
            return found, part_prefix
    hint = "--subnet takes one from elsewhere, as in --subnet 172.20.0.0/16"
    raise SwarmError(ErrorCode.PRECONDITION, f"all subnets of {', '.join(pools)} are taken", {"hint": hint})


def _sizes(view: StoreView) -> list[tuple[int, int]]:
    """The sizes to try. While some nodes could not run tasks on a small network, there is one only if no other is left."""
    small = small_size(max([node.number for node in view.nodes()], default=0))
    versions = [node.description.version for node in view.nodes() if node.description.hostname]
    is_small = len(view.networks.all()) >= ROOMY_MAX and min(versions, default=SMALL_NETWORKS) >= SMALL_NETWORKS
    return [small] if is_small else [(ROOMY_PREFIX, 0), small]


def _chosen(view: StoreView, text: str, problem: str | None) -> str:
    """The subnet that the operator chose. INVALID if it has a `problem`, or another network or a node has addresses of it."""
    if problem:
        raise _refused(problem)
    subnet = ip_network(text)
    for network in view.networks.all():
        for other in filter(None, (network.subnet, network.subnet_ipv6)):
            if overlap(str(subnet), other):
                raise _refused(f"subnet {subnet} has addresses of network {network.name}, which has {other}")
    for address, node in _node_addresses(view).items():
        if address in subnet:
            raise _refused(f"subnet {subnet} has the address of node {node}, {address}, which would become unreachable")
    return str(subnet)


def _subnet_ipv6(view: StoreView, request: CreateNetwork, number: int) -> str:
    """The network's IPv6 subnet; empty when it is to have none. INVALID says what is wrong with a chosen one."""
    if not request.has_ipv6:
        if not request.subnet_ipv6:
            return ""
        hint = "--ipv6 gives the network IPv6 addresses beside its IPv4 addresses"
        text = f"subnet {quoted(request.subnet_ipv6)} is for IPv6, and the network has only IPv4"
        raise SwarmError(ErrorCode.INVALID, text, {"hint": hint})
    if not request.subnet_ipv6:
        cluster_id = ClusterId("") if view.cluster is None else view.cluster.id
        taken = [network.subnet_ipv6 for network in view.networks.all() if network.subnet_ipv6]
        found = networks_ipv6.free_subnet(cluster_id, number, taken)
        if found is None:
            hint = "--subnet takes one from elsewhere, as in --subnet fd00:1:2:3::/64"
            raise SwarmError(ErrorCode.PRECONDITION, "all IPv6 subnets of the cluster are taken", {"hint": hint})
        return found
    return _chosen(view, request.subnet_ipv6, networks_ipv6.subnet_problem(request.subnet_ipv6))


def _refused(text: str) -> SwarmError:
    return SwarmError(ErrorCode.INVALID, text, {"hint": "without --subnet the cluster takes one that is free"})


def _node_addresses(view: StoreView) -> dict[IPv4Address | IPv6Address, str]:
    """The addresses at which nodes reach each other, as far as known, with the nodes' names."""
    found: dict[IPv4Address | IPv6Address, str] = {}
    for node in view.nodes():
        advertised = [] if node.manager is None else [split_address(node.manager.address)[0]]
        for host in (node.status.address, *advertised):
            try:
                found[ip_address(host)] = node_name(view, node.id)
            except ValueError:  # a name, or not known yet
                continue
    return found


def _warnings(network: Network) -> Iterator[str]:
    """What a chosen subnet may lack."""
    subnet = network.subnet
    if overlap(subnet, ENGINE_SUBNET):
        yield (
            f"subnet {subnet} has addresses of {ENGINE_SUBNET}, which Docker Engines use by default; a node whose engine "
            "does cannot run tasks on this network"
        )
    if (containers := containers_max(network)) < CONTAINERS_FEW:
        yield f"subnet {subnet} has addresses for {containers} containers on each of {number_max(network)} nodes"


def _too_small(view: StoreView, network: Network) -> Iterator[str]:
    """Warn of nodes that will take no tasks with the network, also if its subnet comes from pools that the founder chose."""
    subnet, room, nodes = network.subnet, number_max(network), len(view.nodes())
    if room < nodes:
        yield f"subnet {subnet} has addresses for {room} nodes, and the cluster has {nodes}; only {room} can run tasks on it"


def remove_networks(view: StoreView, names: Iterable[str]) -> tuple[tuple[Network, ...], Group]:
    """The networks to remove, and the group that removes them."""
    distinct = {name.casefold(): name for name in names}.values()
    networks = tuple([find_network(view, name) for name in distinct])
    refuse_if([why for network in networks for why in _needed(view, network)])
    return networks, tuple([Delete(Kind.NETWORK, network.id) for network in networks])


def _needed(view: StoreView, network: Network) -> Iterator[tuple[str, str]]:
    """Why the network has to stay, each with a remedy.

    It also stays for tasks that are being stopped: a new network with its number and addresses would be connected to
    them.
    """
    using = [service.spec.name for service in _users(view, network)]
    possible = possible_users(view, view.networks.users(network.name))
    yield from needed("network", network.name, using, possible)
    left = [task for name, task in _tasks_on(view, network) if name not in possible]
    if left:
        nodes = ", ".join(sorted({node_name(view, task.node_id) for task in left}))
        yield (
            f"tasks on network {network.name} are still being stopped, on {nodes}",
            "try again in a moment; if a node is permanently lost, run swarm node rm --force NODE",
        )


# --- services that use them ----------------------------------------------------------------------------------------
def with_networks(view: StoreView, spec: ServiceSpec, who: str = "") -> ServiceSpec:
    """The spec with the names of its networks spelled as they were created.

    NOT_FOUND lists all networks that are missing. `who` names what needs them in the error; empty means the service.
    """
    missing = dict.fromkeys(use.name for use in view.networks.missing(spec.task))
    if missing:
        text = f"{who or f'service {spec.name}'} needs networks that do not exist: {', '.join(missing)}"
        hint = "; ".join(f"swarm network create {name}" for name in missing)
        raise SwarmError(ErrorCode.NOT_FOUND, text, {"hint": hint})
    uses = tuple([evolve(use, name=find_network(view, use.name).name) for use in spec.task.networks])
    return spec if uses == spec.task.networks else evolve(spec, task=evolve(spec.task, networks=uses))


def unpublished_ports(view: StoreView, spec: ServiceSpec) -> Iterator[str]:
    """A warning when the service's ports cannot be reached: engines publish no ports from internal networks."""
    found = [view.networks.named(use.name) for use in spec.task.networks]
    if spec.ports and found and all(network is not None and network.is_internal for network in found):
        names = ", ".join(use.name for use in spec.task.networks)
        yield f"its ports are not published: it is on internal networks only ({names}); --network-add one that is not"


# --- showing them --------------------------------------------------------------------------------------------------
def find_network(view: StoreView, name: str) -> Network:
    """The network with this name. NOT_FOUND when there is none."""
    network = view.networks.named(name)
    if network is None:
        hint = "swarm network ls lists them, swarm network create NAME makes one"
        raise SwarmError(ErrorCode.NOT_FOUND, f"there is no network {quoted(name)}", {"hint": hint})
    return network


def network_views(view: StoreView, shown: ListGuard) -> tuple[NetworkView, ...]:
    """All networks, in order of creation."""
    everywhere = _encryption(view) if view.networks.all() else ""

    def one(network: Network) -> NetworkView:
        users = tuple([service.spec.name for service in _users(view, network)])
        return NetworkView(network, users, ENCRYPTED if network.is_encrypted else everywhere)

    return tuple([shown(it.id, partial(one, it), partial(NetworkView, it, ())) for it in view.networks.all()])


def _encryption(view: StoreView) -> str:
    """Whether packets of ordinary networks are encrypted: between any two nodes that both have WireGuard."""
    able = [node for node in view.nodes() if NETWORK_PLUGIN in node.description.plugins]
    without = sorted(node_name(view, node.id) for node in able if TUNNEL_PLUGIN not in node.description.plugins)
    if not without:
        return ENCRYPTED if able else ""
    if len(without) == len(able):
        return "no"
    more = f" and {len(without) - NAMES_SHOWN} more" if len(without) > NAMES_SHOWN else ""
    return f"partly: {', '.join(without[:NAMES_SHOWN])}{more} {'has' if len(without) == 1 else 'have'} no WireGuard"


def network_details(view: StoreView, name: str) -> NetworkDetails:
    """A network with its services, the addresses of their running tasks, and its nodes."""
    network = find_network(view, name)
    users = _users(view, network)
    aliases = {service.spec.name: _aliases(service, network) for service in users}
    addresses: dict[str, list[TaskAddress]] = {service: [] for service in aliases}
    tasks = list(_tasks_on(view, network))
    for service, task in tasks:
        if is_found(task, view.node(task.node_id)):
            own = [it for it in task.status.addresses if network_key(it.network) == network.id]
            addresses.setdefault(service, []).extend(own)
    numbers = {it.spec.name: it.numbers.get(network.id) for it in users}
    virtual = {name: virtual_address_on(network, number) for name, number in numbers.items() if number}
    nowhere = TaskAddress(network.name, "")
    services = [
        NetworkService(
            it,
            aliases.get(it, ()),
            tuple([own.address for own in addresses[it]]),
            virtual.get(it, nowhere).address,
            tuple([own.address_ipv6 for own in addresses[it] if own.address_ipv6]),
            virtual.get(it, nowhere).address_ipv6,
        )
        for it in sorted(addresses)
    ]
    nodes = _nodes(view, network, [task for _, task in tasks])
    encryption = ENCRYPTED if network.is_encrypted else _encryption(view)
    return NetworkDetails(network, tuple(services), tuple(nodes), encryption)


def _nodes(view: StoreView, network: Network, tasks: Iterable[Task]) -> list[NetworkNode]:
    """The nodes on the network, sorted by name, with the number of these tasks that each runs."""
    found: list[NetworkNode] = []
    counts = Counter(task.node_id for task in tasks)
    counts.update({node.id: 0 for node in view.nodes() if is_attached(network, node)})
    for id, count in counts.items():
        node = view.node(id)
        place = None if node is None else place_of(network, node.number)
        if node is not None and place is not None:
            found.append(NetworkNode(node_name(view, id), place.range, count, place.range_ipv6))
    return sorted(found, key=lambda node: node.name)


def _aliases(service: Service, network: Network) -> tuple[str, ...]:
    return tuple([alias for use in service.spec.task.networks if _is_on(use, network) for alias in use.aliases])


def _users(view: StoreView, network: Network) -> list[Service]:
    """The services whose present spec uses the network, by name."""
    revisions = view.networks.users(network.name)
    return present_users(view, revisions, lambda task: any(_is_on(use, network) for use in task.networks))


def _tasks_on(view: StoreView, network: Network) -> Iterator[tuple[str, Task]]:
    """The tasks that are on the network or will be, with their service's name. Includes tasks that are being
    stopped."""
    revisions = {(it.service_id, it.number): it.spec.name for it in view.networks.users(network.name)}
    for id in dict.fromkeys(service for service, _ in revisions):
        for task in view.tasks_of_service(id):
            name = revisions.get((id, task.revision))
            if name is not None and task.node_id and not task.status.state.is_terminal:
                yield name, task


def _is_on(use: NetworkUse, network: Network) -> bool:
    return network_key(use.name) == network.id
