"""What a service's published ports occupy: a port of the whole cluster, or one of each node with a task. Pure.

With `mode=host`, a task occupies the published port of its node. With `mode=ingress`, the service has that port on all
nodes. A container then needs no other. A plain process, or a container on its machine's own network, also occupies the
target port of its node, where it listens.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from attrs import evolve

from swarm.model.placement.resources import HostPort
from swarm.model.specs import ContainerSpec, Port, ServiceSpec
from swarm.model.states import NetworkMode, PublishMode


def mesh_ports(spec: ServiceSpec) -> tuple[Port, ...]:
    """The ports that are open on every node."""
    return tuple([port for port in spec.ports if port.mode is PublishMode.INGRESS]) if spec.ports else ()


def listens_on_node(spec: ServiceSpec) -> bool:
    """Whether the tasks listen at their node's own addresses. Containers mostly have some of their own."""
    runtime = spec.task.runtime
    return type(runtime) is not ContainerSpec or runtime.network is NetworkMode.HOST


def node_ports(spec: ServiceSpec) -> tuple[HostPort, ...]:
    """The ports that each task occupies on its node, as far as their numbers are fixed."""
    if not spec.ports:
        return ()
    is_local = listens_on_node(spec)
    found = [
        (port.protocol.value, port.published if port.mode is PublishMode.HOST else port.target)
        for port in spec.ports
        if (port.published if port.mode is PublishMode.HOST else is_local)
    ]
    return tuple(dict.fromkeys(found))


def with_known(ports: Sequence[Port], known: Iterable[Port]) -> tuple[Port, ...]:
    """The ports with the modes and numbers that the service gave them before, as far as the author leaves them open."""
    left, found = [*known], [*ports]
    for at, port in sorted(
        enumerate(ports), key=lambda item: not item[1].published
    ):  # those with a number take theirs first
        other = next((other for other in left if _is_same(port, other)), None)
        if other is not None:
            left.remove(other)
            number = other.published if other.mode is PublishMode.INGRESS else port.published
            is_assigned = other.is_assigned and (port.is_assigned or not port.published)
            found[at] = evolve(port, mode=other.mode, published=number, is_mode_open=False, is_assigned=is_assigned)
    return tuple(found)


def _is_same(port: Port, known: Port) -> bool:
    """Whether a known port fits what the author says of one."""
    is_same = (known.target, known.protocol, known.address) == (port.target, port.protocol, port.address)
    return is_same and port.published in (0, known.published) and (port.is_mode_open or port.mode is known.mode)
