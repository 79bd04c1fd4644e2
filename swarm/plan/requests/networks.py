"""Computes the transactions and replies for network requests. Pure.

A subnet must not contain addresses that are in use elsewhere, or the cluster's nodes could no longer reach them.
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
    CUSTOM_POOL_PREFIX,
    DEFAULT_ADDRESS_POOLS,
    LARGE_SUBNET_PREFIX_LENGTH,
    LARGE_SUBNETS_MAX,
    MTU_MAX,
    MTU_MIN,
    NETWORK_PLUGIN,
    compute_containers_max,
    compute_node_network,
    compute_node_number_max,
    compute_small_subnet_prefix_lengths,
    find_free_subnet,
    find_subnet_problem,
    is_public_subnet,
    subnets_overlap,
)
from swarm.model.changes import Delete, Kind, Transaction
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.ids import ClusterId, Instant
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Network, Service, Task, TaskAddress, make_network_key
from swarm.model.reports.views import NetworkDetails, NetworkNode, NetworkService, NetworkView
from swarm.model.rules.metadata import find_metadata_problem, measure_metadata
from swarm.model.rules.validate import find_name_problem
from swarm.model.specs import ClusterSettings, NetworkAttachment, ServiceSpec
from swarm.model.states import NetworkMode
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import pluralize
from swarm.model.text.quote import quote_input
from swarm.plan.networks.directory import is_node_attached
from swarm.plan.networks.endpoints import StrandedTasks, is_discoverable
from swarm.plan.networks.virtual_ips import compute_virtual_address
from swarm.plan.nodes.manager_addresses import map_manager_addresses
from swarm.plan.requests.in_use import (
    find_current_consumers,
    find_potential_consumers,
    find_removal_blockers,
    refuse_if_blocked,
)
from swarm.plan.requests.parameters import CreateNetworkParameters, ListItemGuard

RESERVED_NETWORK_NAMES = frozenset({*map(str, NetworkMode), "bridge", "none"})
"""Names that have a special meaning in `--network`."""
CONTAINERS_PER_NODE_WARNING_THRESHOLD = 100
"""The minimum number of container addresses that a user-specified subnet should provide per node. Fewer addresses cause
a warning, because a node may run out.
"""
ENCRYPTED_STATUS = "encrypted"
LISTED_NODES_MAX = 3
"""The maximum number of nodes without WireGuard to list by name."""
DOCKER_DEFAULT_BRIDGE_SUBNET = "172.17.0.0/16"
"""The subnet of the Docker Engine's default bridge network, unless configured otherwise."""


# --- creating and removing networks ---------------------------------------------------------------------------------
def build_network(view: StoreView, request: CreateNetworkParameters, now: Instant) -> tuple[Network, tuple[str, ...]]:
    """Validate the request and allocate a subnet. Return the new network, and warnings for the operator."""
    existing = view.networks.get_by_name(request.name)
    if existing is not None:
        hint = f"run `swarm network inspect {existing.name}` to see the existing network"
        raise SwarmError(ErrorCode.EXISTS, f"network {existing.name} already exists", {"hint": hint})
    problem = find_name_problem(request.name, "network") or find_metadata_problem(measure_metadata(request.labels))
    if request.name.casefold() in RESERVED_NETWORK_NAMES:
        problem = f"name {quote_input(request.name)} is reserved: every Docker Engine has a network with that name"
    if request.mtu and not MTU_MIN <= request.mtu <= MTU_MAX:
        problem = f"MTU {request.mtu} is not between {MTU_MIN} and {MTU_MAX}"
    elif request.has_ipv6 and 0 < request.mtu < networks_ipv6.MTU_MIN:
        problem = f"MTU {request.mtu} is too small for IPv6, which needs {networks_ipv6.MTU_MIN}"
    if problem:
        raise SwarmError(ErrorCode.INVALID, problem)
    subnet, part_prefix = (
        (_validate_chosen_subnet(view, request, request.subnet, find_subnet_problem(request.subnet)), 0)
        if request.subnet
        else _allocate_subnet(view, request)
    )
    number = _allocate_network_number(view)
    subnet_ipv6 = _choose_ipv6_subnet(view, request, number)
    older = view.versions.list_older_managers(Feature.ATTACHABLE_NETWORKS) if request.is_attachable else []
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
    of_subnet = _warn_about_chosen_subnet(network) if request.subnet else ()
    warnings = (*of_subnet, *_warn_if_too_few_nodes_fit(view, network), *_warn_about_public_subnets(network))
    if older:
        warnings += (f"the network is not attachable, since manager {older[0]} runs an older version of swarm",)
    return network, warnings


def _warn_about_public_subnets(network: Network) -> Iterator[str]:
    """Yield a warning for each subnet with public addresses, which is a common mistake in Compose files."""
    subnets = [network.subnet] if is_public_subnet(IPv4Network(network.subnet)) else []
    if network.subnet_ipv6 and not IPv6Network(network.subnet_ipv6).subnet_of(networks_ipv6.UNIQUE_LOCAL_RANGE):
        subnets.append(network.subnet_ipv6)
    for subnet in subnets:
        yield (
            f"subnet {subnet} contains public addresses; containers on this network cannot reach the real "
            "hosts at those addresses"
        )


def _allocate_network_number(view: StoreView) -> int:
    used = {network.number for network in view.networks.all()}
    return next(number for number in range(1, len(used) + 2) if number not in used)


def _allocate_subnet(view: StoreView, request: CreateNetworkParameters) -> tuple[str, int]:
    """Pick a free subnet. Return the subnet and the prefix length of its per-node address ranges.

    The prefix length is 0 if it should be derived from the size of the subnet.
    """
    settings = ClusterSettings() if view.cluster is None else view.cluster.settings
    pools, sizes, node_prefix = DEFAULT_ADDRESS_POOLS, _list_subnet_sizes(view), LARGE_SUBNET_PREFIX_LENGTH
    if settings.address_pools:
        pools, sizes, node_prefix = settings.address_pools, [(settings.subnet_prefix or CUSTOM_POOL_PREFIX, 0)], 32
    # Avoid the nodes' own addresses and, with the default pools, the ranges around them.
    nodes = [
        IPv4Network((int(address), node_prefix), strict=False)
        for address in _collect_node_addresses(view)
        if address.version == 4
    ]
    used = [*(network.subnet for network in view.networks.all()), *map(str, nodes)]
    routes = sorted({route for node in view.nodes() for route in node.description.routes if _is_ipv4_subnet(route)})
    # A route that covers all pools, such as a VPN's 10.0.0.0/8, cannot be avoided, but usually does no harm. If the
    # other routes leave no room either, the network may still work on the nodes that do not have them.
    narrow = [it for it in routes if not any(IPv4Network(pool).subnet_of(IPv4Network(it)) for pool in pools)]
    for avoided in (routes, narrow, []):
        for prefix, part_prefix in sizes:
            subnet = find_free_subnet([*used, *avoided], prefix, pools)
            if subnet is not None:
                return subnet, part_prefix
    hint = (
        "add a pool with `swarm cluster update --default-addr-pool`, or choose a subnet outside the address pools with "
        f"{_name_subnet_option(request)}, for example 172.20.0.0/16"
    )
    raise SwarmError(ErrorCode.PRECONDITION, f"all subnets in {', '.join(pools)} are in use", {"hint": hint})


def _is_ipv4_subnet(text: str) -> bool:
    """Return True if a node's report is well-formed. One node must not be able to stop the creation of networks."""
    try:
        IPv4Network(text)
    except ValueError:
        return False
    return True


def _name_subnet_option(request: CreateNetworkParameters) -> str:
    """Return the name under which the author of the request sets a subnet."""
    return "`ipam.config.subnet` in the Compose file" if STACK_LABEL in request.labels else "--subnet"


def _list_subnet_sizes(view: StoreView) -> list[tuple[int, int]]:
    """Return the sizes to try for a new subnet, in order, as (subnet prefix length, per-node prefix length) pairs.

    If any node runs a version that cannot run tasks on a small network, the small size is tried last.
    """
    small = compute_small_subnet_prefix_lengths(max([node.number for node in view.nodes()], default=0))
    versions = [node.description.version for node in view.nodes() if node.description.hostname]
    is_small = (
        len(view.networks.all()) >= LARGE_SUBNETS_MAX
        and min(versions, default=Feature.SMALL_NETWORKS) >= Feature.SMALL_NETWORKS
    )
    return [small] if is_small else [(LARGE_SUBNET_PREFIX_LENGTH, 0), small]


def _validate_chosen_subnet(
    view: StoreView, request: CreateNetworkParameters, subnet_text: str, validation_error: str | None
) -> str:
    """Return the operator's subnet in canonical form.

    Raises INVALID if `validation_error` is set, or if the subnet overlaps another network or contains a node's address.
    """
    if validation_error:
        raise _make_subnet_error(request, validation_error)
    subnet = ip_network(subnet_text)
    for network in view.networks.all():
        for other in filter(None, (network.subnet, network.subnet_ipv6)):
            if subnets_overlap(str(subnet), other):
                raise _make_subnet_error(
                    request, f"subnet {subnet} overlaps network {network.name}, which uses {other}"
                )
    for address, node in _collect_node_addresses(view).items():
        if address in subnet:
            raise _make_subnet_error(
                request,
                f"subnet {subnet} contains the address of node {node}, {address}, which would become unreachable",
            )
    return str(subnet)


def _choose_ipv6_subnet(view: StoreView, request: CreateNetworkParameters, number: int) -> str:
    """Return the network's IPv6 subnet, or "" if IPv6 is disabled. Raises INVALID if the requested subnet is unusable."""
    if not request.has_ipv6:
        if not request.subnet_ipv6:
            return ""
        hint = "add --ipv6 to give the network IPv6 addresses in addition to IPv4"
        text = f"subnet {quote_input(request.subnet_ipv6)} is an IPv6 subnet, but the network is IPv4-only"
        raise SwarmError(ErrorCode.INVALID, text, {"hint": hint})
    if not request.subnet_ipv6:
        cluster_id = ClusterId("") if view.cluster is None else view.cluster.id
        used = [network.subnet_ipv6 for network in view.networks.all() if network.subnet_ipv6]
        free_subnet = networks_ipv6.find_free_subnet(cluster_id, number, used)
        if free_subnet is None:
            hint = f"choose a subnet with {_name_subnet_option(request)}, for example fd00:1:2:3::/64"
            raise SwarmError(ErrorCode.PRECONDITION, "all of the cluster's IPv6 subnets are in use", {"hint": hint})
        return free_subnet
    return _validate_chosen_subnet(
        view, request, request.subnet_ipv6, networks_ipv6.find_subnet_problem(request.subnet_ipv6)
    )


def _make_subnet_error(request: CreateNetworkParameters, text: str) -> SwarmError:
    return SwarmError(
        ErrorCode.INVALID, text, {"hint": f"omit {_name_subnet_option(request)} to have the cluster pick a free subnet"}
    )


def _collect_node_addresses(view: StoreView) -> dict[IPv4Address | IPv6Address, str]:
    """Return a mapping from each known node address to the node's name. These are the addresses that nodes use to reach
    each other.
    """
    addresses: dict[IPv4Address | IPv6Address, str] = {}
    managers = map_manager_addresses(view.nodes())
    for node in view.nodes():
        advertised = [split_address(managers[node.id])[0]] if node.id in managers else []
        for host in (node.status.address, *advertised):
            try:
                addresses[ip_address(host)] = format_node_name(view, node.id)
            except ValueError:  # a hostname, or not known yet
                continue
    return addresses


def _warn_about_chosen_subnet(network: Network) -> Iterator[str]:
    """Yield warnings if an explicit subnet overlaps Docker's default bridge or has few addresses per node."""
    subnet = network.subnet
    if subnets_overlap(subnet, DOCKER_DEFAULT_BRIDGE_SUBNET):
        yield (
            f"subnet {subnet} overlaps {DOCKER_DEFAULT_BRIDGE_SUBNET}, which Docker Engines use by default; a node whose "
            "engine uses it cannot run tasks on this network"
        )
    if (containers := compute_containers_max(network)) < CONTAINERS_PER_NODE_WARNING_THRESHOLD:
        yield (
            f"subnet {subnet} has addresses for only {pluralize(containers, 'container')} per node, on up to "
            f"{pluralize(compute_node_number_max(network), 'node')}"
        )


def _warn_if_too_few_nodes_fit(view: StoreView, network: Network) -> Iterator[str]:
    """Yield a warning if the subnet cannot hold all nodes, even if it came from the cluster's configured address pools."""
    subnet, nodes_max, node_count = network.subnet, compute_node_number_max(network), len(view.nodes())
    if nodes_max < node_count:
        yield (
            f"subnet {subnet} has addresses for {pluralize(nodes_max, 'node')}, but the cluster has {node_count}; "
            f"only {nodes_max} can run tasks on this network"
        )


def remove_networks(view: StoreView, names: Iterable[str]) -> tuple[tuple[Network, ...], Transaction]:
    """Return the networks to remove, and the transaction that removes them."""
    distinct = {name.casefold(): name for name in names}.values()
    networks = tuple([find_network(view, name) for name in distinct])
    refuse_if_blocked([blocker for network in networks for blocker in _find_network_blockers(view, network)])
    return networks, tuple([Delete(Kind.NETWORK, network.id) for network in networks])


def _find_network_blockers(view: StoreView, network: Network) -> Iterator[tuple[str, str]]:
    """Yield a (reason, hint) pair for each reason why the network cannot be removed.

    Tasks that are still stopping also block removal: a new network that reuses the number and addresses would be
    connected to them.
    """
    using = [service.spec.name for service in _find_consumers(view, network)]
    possible = find_potential_consumers(view, view.networks.get_consumers(network.name))
    yield from find_removal_blockers("network", network.name, using, possible)
    stopping: list[Task] = []
    for name, task in _iter_network_tasks(view, network):
        if name in possible:
            continue
        if task.one_off is not None and task.is_live:  # it keeps its revision's networks through any update
            yield (
                f"network {network.name} is used by one-off task {task.id} of service {name}",
                f"wait for the task to finish, or stop it with `swarm task rm {task.id}`",
            )
        else:
            stopping.append(task)
    if stopping:
        nodes = ", ".join(sorted({format_node_name(view, task.node_id) for task in stopping}))
        yield (
            f"tasks on network {network.name} are still being stopped on {nodes}",
            "try again in a moment; if a node is permanently lost, run `swarm node rm --force NODE`",
        )


# --- services that use networks -------------------------------------------------------------------------------------
def resolve_network_names(view: StoreView, spec: ServiceSpec, subject: str = "") -> ServiceSpec:
    """Return the spec with each network name in the letter case that the network was created with.

    Raises NOT_FOUND listing all missing networks. `subject` is the subject of that error message, and defaults to the
    service.
    """
    missing = dict.fromkeys(use.name for use in view.networks.find_missing(spec.task))
    if missing:
        text = f"{subject or f'service {spec.name}'} needs networks that do not exist: {', '.join(missing)}"
        hint = "; ".join(f"swarm network create {name}" for name in missing)
        raise SwarmError(ErrorCode.NOT_FOUND, text, {"hint": hint})
    uses = tuple([evolve(use, name=find_network(view, use.name).name) for use in spec.task.networks])
    return spec if uses == spec.task.networks else evolve(spec, task=evolve(spec.task, networks=uses))


def warn_about_unpublished_ports(view: StoreView, spec: ServiceSpec) -> Iterator[str]:
    """Yield a warning if the service is only on internal networks, from which the Docker Engine publishes no ports."""
    networks = [view.networks.get_by_name(use.name) for use in spec.task.networks]
    is_reached = bool(spec.ports) or any(route.port for route in spec.routes)
    if is_reached and networks and all(network is not None and network.is_internal for network in networks):
        names = ", ".join(use.name for use in spec.task.networks)
        problem = "ports are not published" if spec.ports else "routes may not reach its tasks"
        yield (
            f"the service's {problem}: the service is on internal networks only ({names}); add "
            "another network with `--network-add`"
        )


# --- describing networks --------------------------------------------------------------------------------------------
def find_network(view: StoreView, name: str) -> Network:
    """Return the network with this name. Raises NOT_FOUND if there is none."""
    network = view.networks.get_by_name(name)
    if network is None:
        hint = "list networks with `swarm network ls`, or create one with `swarm network create NAME`"
        raise SwarmError(ErrorCode.NOT_FOUND, f"there is no network {quote_input(name)}", {"hint": hint})
    return network


def list_network_views(view: StoreView, guard: ListItemGuard) -> tuple[NetworkView, ...]:
    """Return a view of every network, in order of creation."""
    encryption = _describe_encryption(view) if view.networks.all() else ""

    def build_view(network: Network) -> NetworkView:
        users = tuple([service.spec.name for service in _find_consumers(view, network)])
        return NetworkView(network, users, ENCRYPTED_STATUS if network.is_encrypted else encryption)

    return tuple(
        [
            guard(network.id, partial(build_view, network), partial(NetworkView, network, ()))
            for network in view.networks.all()
        ]
    )


def _describe_encryption(view: StoreView) -> str:
    """Describe whether traffic on ordinary networks is encrypted. Traffic between two nodes is encrypted if both have
    WireGuard.
    """
    able = [node for node in view.nodes() if NETWORK_PLUGIN in node.description.plugins]
    unencrypted_nodes = sorted(
        format_node_name(view, node.id) for node in able if TUNNEL_PLUGIN not in node.description.plugins
    )
    if not unencrypted_nodes:
        return ENCRYPTED_STATUS if able else ""
    if len(unencrypted_nodes) == len(able):
        return "no"
    more = f" and {len(unencrypted_nodes) - LISTED_NODES_MAX} more" if len(unencrypted_nodes) > LISTED_NODES_MAX else ""
    return (
        f"partly: {', '.join(unencrypted_nodes[:LISTED_NODES_MAX])}{more} "
        f"{'has' if len(unencrypted_nodes) == 1 else 'have'} no WireGuard"
    )


def build_network_details(view: StoreView, name: str) -> NetworkDetails:
    """Describe a network with its services, the addresses of their running tasks, and its nodes."""
    network = find_network(view, name)
    users = _find_consumers(view, network)
    aliases = {service.spec.name: _list_aliases(service, network) for service in users}
    addresses: dict[str, list[TaskAddress]] = {service: [] for service in aliases}
    tasks = list(_iter_network_tasks(view, network))
    stranded = StrandedTasks()
    for service, task in tasks:
        stranded.update(view, task.id)
        if task.one_off is None and (is_discoverable(task, view.node(task.node_id)) or stranded.is_endpoint(task)):
            task_addresses = [
                address for address in task.status.addresses if make_network_key(address.network) == network.id
            ]
            addresses.setdefault(service, []).extend(task_addresses)
    numbers = {service.spec.name: service.numbers.get(network.id) for service in users}
    virtual = {name: compute_virtual_address(network, number) for name, number in numbers.items() if number}
    nowhere = TaskAddress(network.name, "")
    services = [
        NetworkService(
            service,
            aliases.get(service, ()),
            tuple([address.address for address in addresses[service]]),
            virtual.get(service, nowhere).address,
            tuple([address.address_ipv6 for address in addresses[service] if address.address_ipv6]),
            virtual.get(service, nowhere).address_ipv6,
        )
        for service in sorted(addresses)
    ]
    nodes = _list_network_nodes(view, network, [task for _, task in tasks])
    encryption = ENCRYPTED_STATUS if network.is_encrypted else _describe_encryption(view)
    return NetworkDetails(network, tuple(services), tuple(nodes), encryption)


def _list_network_nodes(view: StoreView, network: Network, tasks: Iterable[Task]) -> list[NetworkNode]:
    """Return the nodes on the network, sorted by name, with the number of the given tasks that each one runs."""
    nodes: list[NetworkNode] = []
    counts = Counter(task.node_id for task in tasks)
    counts.update({node.id: 0 for node in view.nodes() if is_node_attached(network, node)})
    for id, count in counts.items():
        node = view.node(id)
        node_network = None if node is None else compute_node_network(network, node.number)
        if node is not None and node_network is not None:
            nodes.append(NetworkNode(format_node_name(view, id), node_network.range, count, node_network.range_ipv6))
    return sorted(nodes, key=lambda node: node.name)


def _list_aliases(service: Service, network: Network) -> tuple[str, ...]:
    return tuple(
        [alias for use in service.spec.task.networks if _refers_to_network(use, network) for alias in use.aliases]
    )


def _find_consumers(view: StoreView, network: Network) -> list[Service]:
    """Return the services whose current spec uses the network, sorted by name."""
    revisions = view.networks.get_consumers(network.name)
    return find_current_consumers(
        view, revisions, lambda spec: any(_refers_to_network(use, network) for use in spec.task.networks)
    )


def _iter_network_tasks(view: StoreView, network: Network) -> Iterator[tuple[str, Task]]:
    """Yield (service name, task) for each task that is or will be on the network, including tasks that are stopping."""
    revisions = {
        (revision.service_id, revision.number): revision.spec.name
        for revision in view.networks.get_consumers(network.name)
    }
    for id in dict.fromkeys(service for service, _ in revisions):
        for task in (*view.tasks_of_service(id), *view.one_off_tasks_of(id)):
            name = revisions.get((id, task.revision))
            if name is not None and task.node_id and not (task.status.state.is_terminal or task.is_verification):
                yield name, task


def _refers_to_network(attachment: NetworkAttachment, network: Network) -> bool:
    return make_network_key(attachment.name) == network.id
