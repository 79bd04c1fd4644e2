"""Assigns published ports to services, and refuses those that other services have. Pure.

A spec may leave its ports' mode and number open. Both are decided before it is stored, and stay the same while the
service publishes that target port.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import evolve

from swarm.model.addresses.host_port import split_address
from swarm.model.addresses.published_ports import MESH_PLUGIN, PUBLISHED_FIRST, PUBLISHED_LAST, TUNNEL_PORTS
from swarm.model.addresses.subnets import VXLAN_PORT
from swarm.model.addresses.tunnels import ECHO_PORT
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import ServiceId
from swarm.model.objects import Service
from swarm.model.placement.resources import HostPort
from swarm.model.published_ports import mesh_ports, node_ports, with_known
from swarm.model.specs import Port, ServiceSpec
from swarm.model.states import Availability, NodeState, Protocol, PublishMode, Role
from swarm.model.store.view import StoreView
from swarm.model.versions import PORTS_ON_EVERY_NODE

UNSERVED_SHOWN = 10
"""Nodes that are named; more are only counted."""


def with_modes(view: StoreView, spec: ServiceSpec, former: Service | None = None) -> ServiceSpec:
    """The spec with the mode of each port, and the numbers that the service has already.

    `former` is the service as it is now, when the spec changes one.
    """
    known = () if former is None else former.spec.ports
    ports = tuple([_with_mode(view, port) for port in with_known(spec.ports, known)])
    return spec if ports == spec.ports else evolve(spec, ports=ports)


def with_ports(view: StoreView, spec: ServiceSpec, id: ServiceId | None = None) -> ServiceSpec:
    """The spec with the number of each port on every node. EXISTS names the service that has one already.

    `id` is the service that the spec changes.
    """
    if not spec.ports:
        return spec
    ports = list(spec.ports)
    taken = {_key(port) for port in ports} | set(node_ports(spec))
    for at, port in enumerate(ports):
        if port.mode is PublishMode.INGRESS and not port.published:
            number = _free(view, port, taken)
            taken.add((port.protocol.value, number))
            ports[at] = evolve(port, published=number, is_assigned=True)
    found = evolve(spec, ports=tuple(ports))
    for problem in _conflicts(view, id, found):
        raise SwarmError(
            ErrorCode.EXISTS, problem, {"hint": "publish another port, or --publish TARGET for a free one"}
        )
    return found


def unserved(view: StoreView, spec: ServiceSpec) -> tuple[str, ...]:
    """The nodes that do not answer at the service's published ports, each with the reason."""
    ports = {_words(_key(port)) for port in mesh_ports(spec)}
    found = [
        f"{node.description.hostname} does not answer at port {port}: {why}"
        for node in (view.nodes() if ports else ())
        if node.status.state is NodeState.READY
        for port, why in node.description.refused_ports
        if port in ports
    ]
    more = len(found) - UNSERVED_SHOWN
    return (*sorted(found)[:UNSERVED_SHOWN], *([f"the same holds for {more} more"] if more > 0 else ()))


def check_data_path(view: StoreView, port: int) -> None:
    """Raise EXISTS if a service has this UDP port on every node, so that packets between nodes cannot have it."""
    key = (Protocol.UDP.value, port or VXLAN_PORT)
    holder = view.published.holder(key)
    if holder is not None:
        text = f"port {_words(key)} is published on every node by service {_name(view, holder)}"
        raise SwarmError(ErrorCode.EXISTS, text, {"hint": "choose another --data-path-port"})


def _with_mode(view: StoreView, port: Port) -> Port:
    if not port.is_mode_open:
        return port
    mode = PublishMode.INGRESS if not port.address and _is_supported(view) else PublishMode.HOST
    return evolve(port, mode=mode, is_mode_open=False)


def _is_supported(view: StoreView) -> bool:
    """Whether every manager can store such ports, and some node that takes tasks can serve them."""
    nodes = view.nodes()
    managers = [node for node in nodes if Role.MANAGER in (node.role, node.spec.desired_role)]
    return all(node.description.version >= PORTS_ON_EVERY_NODE for node in managers) and any(
        MESH_PLUGIN in node.description.plugins
        for node in nodes
        if node.spec.availability is Availability.ACTIVE and node.status.state is not NodeState.DOWN
    )


def _free(view: StoreView, port: Port, taken: set[HostPort]) -> int:
    for number in range(PUBLISHED_FIRST, PUBLISHED_LAST + 1):
        key = (port.protocol.value, number)
        if key not in taken and view.published.holder(key) is None and not view.published.users(key):
            return number
    text = f"all ports from {PUBLISHED_FIRST} to {PUBLISHED_LAST} are published; choose another with --publish"
    raise SwarmError(ErrorCode.PRECONDITION, text)


def _conflicts(view: StoreView, id: ServiceId | None, spec: ServiceSpec) -> Iterator[str]:
    """Why a service cannot have a port: one that is open on every node belongs to a single service."""
    for key in node_ports(spec):
        holder = view.published.holder(key)
        if holder not in (None, id):
            yield f"port {_words(key)} is published on every node by service {_name(view, holder)}"
    for port in mesh_ports(spec):
        key = _key(port)
        holder = view.published.holder(key) or _may_return(view, id, key)
        if holder not in (None, id):
            yield f"port {_words(key)} is published on every node by service {_name(view, holder)}"
        others = [user for user in view.published.users(key) if user != id]
        if others:
            yield f"port {_words(key)} is in use on the nodes of service {_name(view, others[0])}"
        if port.protocol is Protocol.TCP and port.published in _managers_ports(view):
            yield f"port {_words(key)} is the one at which managers listen"
        if port.protocol is Protocol.UDP and port.published in _ports_between_nodes(view):
            yield f"port {_words(key)} is for packets between the nodes"


def _may_return(view: StoreView, id: ServiceId | None, key: HostPort) -> ServiceId | None:
    """Another service whose unfinished update may return to a revision with this port."""
    for service_id in view.published.services():
        service = None if service_id == id else view.service(service_id)
        if service is not None and service.previous is not None and service.may_start(service.previous):
            revision = view.revision(service.id, service.previous)
            if revision is not None and key in map(_key, mesh_ports(revision.spec)):
                return service.id
    return None


def _managers_ports(view: StoreView) -> set[int]:
    return {split_address(node.manager.address)[1] for node in view.nodes() if node.manager and node.manager.address}


def _ports_between_nodes(view: StoreView) -> set[int]:
    """The UDP ports of the tunnels. A node that sent these packets to a task would lose all its networks."""
    chosen = 0 if view.cluster is None else view.cluster.settings.data_path_port
    return {
        *TUNNEL_PORTS,
        ECHO_PORT,
        chosen or VXLAN_PORT,
        *(network.port or VXLAN_PORT for network in view.networks.all()),
    }


def _key(port: Port) -> HostPort:
    return port.protocol.value, port.published


def _words(key: HostPort) -> str:
    protocol, number = key
    return f"{number}/{protocol}"


def _name(view: StoreView, id: ServiceId | None) -> str:
    service = None if id is None else view.service(id)
    return str(id) if service is None else service.spec.name
