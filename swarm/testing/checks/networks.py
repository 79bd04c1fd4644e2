"""Checks the cluster's networks: for each task that starts, and on every machine once the faults are healed.

The expected state is computed from all stored tasks each time.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import evolve

from swarm.model.addresses.networks_ipv6 import is_ipv6
from swarm.model.addresses.subnets import NETWORK_PLUGIN, NetworkPlace, place_of
from swarm.model.addresses.tunnels import tunnel_addresses
from swarm.model.ids import NodeId
from swarm.model.objects import Network, Task
from swarm.model.specs import NetworkUse, ServiceSpec
from swarm.model.states import TaskState
from swarm.model.store.store import Store
from swarm.plan.networks.stacks import find_stack
from swarm.plan.networks.virtual_ips import virtual_address_on
from swarm.testing.doubles.bridges import Bridge, Bridges
from swarm.testing.executor import SimulatedMachine, SimulatedTask


def wrong_places(store: Store, machine: SimulatedMachine, task: SimulatedTask) -> str:
    """Why a task that starts lacks the right networks; empty if it has them."""
    workload = task.workload
    for use, place in zip(workload.spec.task.networks, workload.networks, strict=False):
        network, node = store.networks.named(use.name), store.node(workload.node_id)
        if network is not None and node is not None and place != place_of(network, node.number):
            return f"task {workload.task_id} began as {place} on network {use.name}, where node {node.number} is not"
    numbers = [place.number for place in workload.networks]
    if len(numbers) != len(workload.spec.task.networks) or not machine.bridges.by_number.keys() >= set(numbers):
        return f"task {workload.task_id} began without one of its networks: the machine has {machine.bridges.by_number}"
    return ""


def wrong_names(store: Store, machines: dict[str, SimulatedMachine]) -> str:
    """The first wrong name or peer on these machines (by node id); empty if all are right."""
    for network in store.networks.all():
        nodes = {task.node_id for task, _ in _tasks(store, network) if _stands(task)}
        if network.is_attachable:
            nodes |= {node.id for node in store.nodes() if NETWORK_PLUGIN in node.description.plugins}
        for node_id in sorted(nodes & machines.keys()):
            node, bridges = store.node(node_id), machines[node_id].bridges
            place = None if node is None else place_of(network, node.number)
            problem = "it has no place"
            if place is not None:
                there = evolve(place, host=_host(store, node_id))
                problem = _problem(store, network, there, nodes - {node_id}, bridges)
            if problem:
                return f"node {node_id} on network {network.name}: {problem}"
    return ""


def _problem(store: Store, network: Network, place: NetworkPlace, others: set[NodeId], bridges: Bridges) -> str:
    peers = frozenset(_host(store, node_id) for node_id in others)
    bridge, names = bridges.by_number.get(place.number), bridges.answering.get(place.gateway)
    if bridge is None or _connection(store, bridge) != (place, peers):
        return f"it is {bridge}, and to be {place} with {sorted(peers)}"
    if names is None:
        return "nobody answers for names"
    expected = names_on(store, network)
    if wrong := _wrong_services(store, network, bridge, expected):
        return wrong
    for name, addresses in expected.items():
        found = names.lookup(network.name, name)
        if found is None or set(found) != addresses or len(found) != len(addresses):
            return f"{name} is {found}, and to be {sorted(addresses)}"
    for service in store.services():
        for alias in _list_restricted_aliases(service.spec, network):
            if names.lookup(network.name, alias, find_stack(service.spec)) is None:
                return f"the alias {alias} of {service.spec.name} does not resolve for its own stack"
    known = names.get(network.name)
    entries = () if known is None else known.whole().entries
    public = {name for entry in entries for name in entry.names() if not entry.make_claim(name, 0).is_restricted}
    surplus = public - expected.keys()
    return f"{sorted(surplus)} are names of nothing" if surplus else ""


def _list_restricted_aliases(spec: ServiceSpec, network: Network) -> list[str]:
    """Return the aliases on the network that only the service's own stack can rely on."""
    uses = () if spec.confinement is None else spec.task.networks
    return [alias for use in uses if use.name == network.name for alias in use.aliases]


def _connection(store: Store, bridge: Bridge) -> tuple[NetworkPlace, frozenset[str] | None]:
    """This node's part of the network, and the other hosts, whether packets to them are encrypted or not."""
    inside = {address: _host(store, node.id) for node in store.nodes() for address in tunnel_addresses(node.number)}
    peers = None if bridge.peers is None else frozenset([inside.get(peer, peer) for peer in bridge.peers])
    return evolve(bridge.place, spare=0, plain=()), peers


def _wrong_services(store: Store, network: Network, bridge: Bridge, names: dict[str, set[str]]) -> str:
    """Whether a virtual address leads elsewhere than to its service's tasks. Without tasks it leads nowhere."""
    tasks = {
        address: tuple(sorted(task for task in names[f"tasks.{service}"] if is_ipv6(task) is is_ipv6(address)))
        for service, virtual in _virtual(store, network).items()
        for address in virtual
    }
    wanted = {address: found for address, found in tasks.items() if found}
    present = {address: found for address, found in bridge.services.items() if found}
    return "" if present == wanted else f"virtual addresses lead to {present}, and are to lead to {wanted}"


def _virtual(store: Store, network: Network) -> dict[str, tuple[str, ...]]:
    """The virtual addresses of each service that has a number on the network, one of each family."""
    numbers = {service.spec.name: service.numbers.get(network.id, 0) for service in store.services()}
    return {service: virtual_address_on(network, number).addresses for service, number in numbers.items() if number}


def names_on(store: Store, network: Network) -> dict[str, set[str]]:
    """Every name on the network and its addresses, assuming that all nodes answer and serve virtual addresses."""
    names: dict[str, set[str]] = {}
    virtual = _virtual(store, network)
    for service in store.services():
        for use in service.spec.task.networks:
            if use.name == network.name:
                own = service.spec.name
                names.setdefault(f"tasks.{own}", set())
                for name in (own, *(() if service.spec.confinement else use.aliases)):
                    names.setdefault(name, set()).update(virtual.get(own, ()))
    for task, use in _tasks(store, network):
        spec = store.spec_of(task)
        if spec is None or not task.is_live:
            continue
        own_addresses = [one.addresses for one in task.status.addresses if one.network == network.name]
        found = {address for addresses in own_addresses for address in addresses}
        if task.status.state is not TaskState.RUNNING:
            found = set()
        names.setdefault(f"tasks.{spec.name}", set()).update(found)
        for name in (spec.name, *(() if spec.confinement else use.aliases)):
            names.setdefault(name, set()).update(virtual.get(spec.name, found))
        if task.slot and found:
            names.setdefault(f"{spec.name}.{task.slot}", set()).update(found)
    return names


def _tasks(store: Store, network: Network) -> Iterator[tuple[Task, NetworkUse]]:
    for task in store.tasks():
        spec = store.spec_of(task)
        for use in () if spec is None else spec.task.networks:
            if use.name == network.name:
                yield task, use


def _stands(task: Task) -> bool:
    return bool(task.node_id) and TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING


def _host(store: Store, node_id: NodeId) -> str:
    node = store.node(node_id)
    if node is None:
        return ""
    return node.status.address if node.manager is None else node.manager.address.split(":")[0]
