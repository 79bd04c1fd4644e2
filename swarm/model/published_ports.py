"""Determines which ports a service occupies, either cluster-wide or on each node that runs one of its tasks.

With `mode=host`, a task occupies the published port on its node. With `mode=ingress`, the service occupies that port on
all nodes, and a container needs no other port. A plain process, or a container on the host network, also occupies the
target port on its node, because it listens there. The same applies to the target ports of a service's routes.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from attrs import evolve

from swarm.model.placement.resources import HostPort
from swarm.model.specs import ContainerSpec, Port, ServiceSpec
from swarm.model.states import NetworkMode, PortProtocol, PublishMode


def list_ingress_ports(spec: ServiceSpec) -> tuple[Port, ...]:
    """Return the service's ports that the routing mesh publishes on every node."""
    return tuple([port for port in spec.ports if port.mode is PublishMode.INGRESS]) if spec.ports else ()


def list_hidden_ports(spec: ServiceSpec) -> tuple[Port, ...]:
    """Return the service's hidden ports, sorted by number.

    A hidden port is a routing mesh port through which only the ingress proxies reach the tasks behind a route.
    """
    if not spec.routes:
        return ()
    targets = {route.hidden_port: route.port for route in spec.routes if route.hidden_port}
    return tuple([Port(target, number, mode=PublishMode.INGRESS) for number, target in sorted(targets.items())])


def list_mesh_ports(spec: ServiceSpec) -> tuple[Port, ...]:
    """Return all of the service's ports on the routing mesh: its published ports, followed by `list_hidden_ports(spec)`."""
    return list_ingress_ports(spec) + list_hidden_ports(spec)


def listens_on_node(spec: ServiceSpec) -> bool:
    """Return True if the tasks listen on their node's own addresses. Containers usually have separate addresses."""
    runtime = spec.task.runtime
    return type(runtime) is not ContainerSpec or runtime.network is NetworkMode.HOST


def list_host_ports(spec: ServiceSpec) -> tuple[HostPort, ...]:
    """Return the host ports that each task occupies on its node. Ports without a fixed port number are omitted."""
    if not spec.ports and not spec.routes:
        return ()
    is_local = listens_on_node(spec)
    host_ports = [
        (port.protocol.value, port.published if port.mode is PublishMode.HOST else port.target)
        for port in spec.ports
        if (port.published if port.mode is PublishMode.HOST else is_local)
    ]
    if is_local:
        host_ports += [(PortProtocol.TCP.value, route.port) for route in spec.routes if route.port]
    return tuple(dict.fromkeys(host_ports))


def inherit_port_assignments(ports: Sequence[Port], previous_ports: Iterable[Port]) -> tuple[Port, ...]:
    """Return `ports` with any unspecified mode or number filled in from the service's previous ports."""
    unmatched, resolved = [*previous_ports], [*ports]
    for index, port in sorted(
        enumerate(ports), key=lambda item: not item[1].published
    ):  # ports with an explicit number are matched first
        other = next((other for other in unmatched if _matches_previous_port(port, other)), None)
        if other is not None:
            unmatched.remove(other)
            number = other.published if other.mode is PublishMode.INGRESS else port.published
            is_assigned = other.is_assigned and (port.is_assigned or not port.published)
            resolved[index] = evolve(
                port, mode=other.mode, published=number, is_mode_open=False, is_assigned=is_assigned
            )
    return tuple(resolved)


def _matches_previous_port(port: Port, previous_port: Port) -> bool:
    """Return True if a previous port is compatible with everything that the author specified for `port`."""
    is_same = (previous_port.target, previous_port.protocol, previous_port.address) == (
        port.target,
        port.protocol,
        port.address,
    )
    return (
        is_same
        and port.published in (0, previous_port.published)
        and (port.is_mode_open or port.mode is previous_port.mode)
    )
