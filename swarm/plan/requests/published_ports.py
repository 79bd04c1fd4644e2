"""Assigns published ports to services, and rejects ports that other services already use. Pure.

A spec may leave the publish mode and published port unset. Both are resolved before the spec is stored, and stay the
same for as long as the service publishes that target port.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import evolve

from swarm.model.addresses.published_ports import MESH_PLUGIN, PUBLISHED_FIRST, PUBLISHED_LAST, TUNNEL_PORTS
from swarm.model.addresses.subnets import VXLAN_PORT
from swarm.model.addresses.tunnels import TUNNEL_PROBE_PORT
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.ids import ServiceId
from swarm.model.objects import Service
from swarm.model.placement.resources import HostPort
from swarm.model.published_ports import inherit_port_assignments, list_host_ports, list_ingress_ports
from swarm.model.specs import Port, ServiceSpec
from swarm.model.states import Availability, NodeState, PortProtocol, PublishMode
from swarm.model.store.view import StoreView
from swarm.plan.nodes.manager_addresses import list_manager_ports

LISTED_NODES_MAX = 10
"""The maximum number of nodes to list by name. Any further nodes are only counted."""


def resolve_publish_modes(view: StoreView, spec: ServiceSpec, old_service: Service | None = None) -> ServiceSpec:
    """Return the spec with each port's publish mode resolved, keeping the published ports that the service already has.

    `old_service` is the service being updated, or None for a new service.
    """
    old_ports = () if old_service is None else old_service.spec.ports
    ports = tuple([_resolve_publish_mode(view, port) for port in inherit_port_assignments(spec.ports, old_ports)])
    return spec if ports == spec.ports else evolve(spec, ports=ports)


def assign_published_ports(view: StoreView, spec: ServiceSpec, id: ServiceId | None = None) -> ServiceSpec:
    """Return the spec with a published port assigned to each ingress port. Raises EXISTS if a port is already in use.

    `id` is the service being updated, or None for a new service.
    """
    if not spec.ports and not list_host_ports(spec):
        return spec
    ports = list(spec.ports)
    used = {_to_host_port(port) for port in ports} | set(list_host_ports(spec))
    for index, port in enumerate(ports):
        if port.mode is PublishMode.INGRESS and not port.published:
            number = _find_free_port(view, port, used)
            used.add((port.protocol.value, number))
            ports[index] = evolve(port, published=number, is_assigned=True)
    assigned = evolve(spec, ports=tuple(ports))
    for problem in _find_port_conflicts(view, id, assigned):
        raise SwarmError(
            ErrorCode.EXISTS,
            problem,
            {"hint": "publish another port, or use `--publish TARGET` to have a free port assigned"},
        )
    return assigned


def describe_unserved_ports(view: StoreView, spec: ServiceSpec) -> tuple[str, ...]:
    """Return a message, with the reason, for each node that cannot serve one of the service's published ports."""
    ports = {_format_port(_to_host_port(port)) for port in list_ingress_ports(spec)}
    messages = [
        f"{node.description.hostname} is not serving port {port}: {reason}"
        for node in (view.nodes() if ports else ())
        if node.status.state is NodeState.READY
        for port, reason in node.description.refused_ports
        if port in ports
    ]
    more = len(messages) - LISTED_NODES_MAX
    return (*sorted(messages)[:LISTED_NODES_MAX], *([f"and {more} more"] if more > 0 else ()))


def check_data_path_port(view: StoreView, port: int) -> None:
    """Raise EXISTS if `port` cannot be the data path port because a service publishes that UDP port on every node."""
    key = (PortProtocol.UDP.value, port or VXLAN_PORT)
    holder = view.published.get_ingress_owner(key)
    if holder is not None:
        text = f"port {_format_port(key)} is published on every node by service {_get_service_name(view, holder)}"
        raise SwarmError(ErrorCode.EXISTS, text, {"hint": "choose another --data-path-port"})


def _resolve_publish_mode(view: StoreView, port: Port) -> Port:
    if not port.is_mode_open:
        return port
    mode = PublishMode.INGRESS if not port.address and _is_ingress_supported(view) else PublishMode.HOST
    return evolve(port, mode=mode, is_mode_open=False)


def _is_ingress_supported(view: StoreView) -> bool:
    """Return True if every manager can store ingress ports and at least one schedulable node can serve them."""
    return view.versions.supports(Feature.INGRESS_PORTS) and any(
        MESH_PLUGIN in node.description.plugins
        for node in view.nodes()
        if node.spec.availability is Availability.ACTIVE and node.status.state is not NodeState.DOWN
    )


def _find_free_port(view: StoreView, port: Port, used_ports: set[HostPort]) -> int:
    for number in range(PUBLISHED_FIRST, PUBLISHED_LAST + 1):
        key = (port.protocol.value, number)
        if (
            key not in used_ports
            and view.published.get_ingress_owner(key) is None
            and not view.published.get_host_port_consumers(key)
        ):
            return number
    text = f"all ports from {PUBLISHED_FIRST} to {PUBLISHED_LAST} are published; choose another port with --publish"
    raise SwarmError(ErrorCode.PRECONDITION, text)


def _find_port_conflicts(view: StoreView, id: ServiceId | None, spec: ServiceSpec) -> Iterator[str]:
    """Yield a message for each port conflict. A port that is open on every node can belong to only one service."""
    for key in list_host_ports(spec):
        holder = view.published.get_ingress_owner(key)
        if holder not in (None, id):
            yield f"port {_format_port(key)} is published on every node by service {_get_service_name(view, holder)}"
    for port in list_ingress_ports(spec):
        key = _to_host_port(port)
        holder = view.published.get_ingress_owner(key) or _find_rollback_port_owner(view, id, key)
        if holder not in (None, id):
            yield f"port {_format_port(key)} is published on every node by service {_get_service_name(view, holder)}"
        others = [user for user in view.published.get_host_port_consumers(key) if user != id]
        if others:
            yield f"port {_format_port(key)} is in use on the nodes that run service {_get_service_name(view, others[0])}"
        if port.protocol is PortProtocol.TCP and port.published in list_manager_ports(view):
            yield f"port {_format_port(key)} is reserved: the managers listen on it"
        if port.protocol is PortProtocol.UDP and port.published in _list_tunnel_ports(view):
            yield f"port {_format_port(key)} is reserved for traffic between nodes"


def _find_rollback_port_owner(view: StoreView, id: ServiceId | None, key: HostPort) -> ServiceId | None:
    """Return the ID of another service that may need this published port again, or None.

    A service may need the port if its unfinished update could be rolled back to a revision that publishes it.
    """
    for service_id in view.published.get_ingress_services():
        service = None if service_id == id else view.service(service_id)
        if service is not None and service.previous is not None and service.can_create_tasks(service.previous):
            revision = view.revision(service.id, service.previous)
            if revision is not None and key in map(_to_host_port, list_ingress_ports(revision.spec)):
                return service.id
    return None


def _list_tunnel_ports(view: StoreView) -> set[int]:
    """Return the UDP ports used by the tunnels between nodes.

    These ports must not be published, because a node that routed them to a task would lose connectivity on all its
    networks.
    """
    chosen = 0 if view.cluster is None else view.cluster.settings.data_path_port
    return {
        *TUNNEL_PORTS,
        TUNNEL_PROBE_PORT,
        chosen or VXLAN_PORT,
        *(network.port or VXLAN_PORT for network in view.networks.all()),
    }


def _to_host_port(port: Port) -> HostPort:
    return port.protocol.value, port.published


def _format_port(key: HostPort) -> str:
    protocol, number = key
    return f"{number}/{protocol}"


def _get_service_name(view: StoreView, id: ServiceId | None) -> str:
    service = None if id is None else view.service(id)
    return str(id) if service is None else service.spec.name
