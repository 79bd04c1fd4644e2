"""Finds the flows that have to be deleted after a change of the packet tables. Pure.

The kernel sends each flow to the task that its first packet went to, whatever the tables say later.
"""

from __future__ import annotations

from collections.abc import Set as AbstractSet

from attrs import frozen

from swarm.model.addresses.published_ports import has_mesh_address, mesh_address
from swarm.model.ids import NodeNumber
from swarm.model.states import Protocol
from swarm.plan.published_ports.elements import Content, Map

ALL_DATAGRAMS = -1
HERE = ""
"""Stands for all of the machine's own addresses, other than those on the mesh."""


@frozen
class Target:
    """Where flows lead, after all translation."""

    address: str
    """IPv4 or IPv6, or `HERE`."""
    udp_port: int = 0
    """Only datagrams to this port, or `ALL_DATAGRAMS`; 0 for all flows to the address."""
    is_unanswered: bool = False
    """Only TCP connections that nobody has answered yet."""


def forgotten_targets(me: NodeNumber, before: Content, after: Content, lost: AbstractSet[NodeNumber]) -> set[Target]:
    """The targets whose flows node `me` has to delete after its tables changed from `before` to `after`, and these
    nodes were removed.

    UDP flows to a place without tasks are deleted, since a sender that keeps its port would never reach another task.
    Connections to a task end by themselves while its node exists. Those that nobody has answered are deleted: if the
    task crashed, or its node was lost, the client repeats its first packet, which then reaches another task. If the node
    was removed, all flows to it are deleted, so that clients get a reset with their next packet instead of waiting for
    an answer.

    A sender of datagrams may have been there before the port led anywhere. Its flow ends at this machine, where nobody
    listens, and lasts as long as it sends. So those flows are deleted as well, unless a task here has the very port;
    then they are deleted when it leaves.
    """
    gone = _places(before, Protocol.UDP) - _places(after, Protocol.UDP)
    targets = {Target(address, int(port)) for address, port in gone}
    closed = _places(before, Protocol.TCP) - _places(after, Protocol.TCP)
    targets |= {Target(address, is_unanswered=True) for address, _ in closed}
    own = mesh_address(me, me) if has_mesh_address(me) else ""
    heard, still_heard = (
        {port for address, port in _places(content, Protocol.UDP) if address == own} for content in (before, after)
    )
    unheard = _datagram_ports(after) - still_heard
    targets |= {Target(HERE, int(port)) for port in unheard if port in heard or port not in _datagram_ports(before)}
    return targets | {Target(mesh_address(node, me)) for node in lost}


def _datagram_ports(content: Content) -> set[str]:
    """The published UDP ports that lead to other places."""
    keys = [key.split(" . ") for name, key in content if name is Map.PORTS]
    return {port for protocol, port in keys if protocol == Protocol.UDP.value}


def _places(content: Content, protocol: Protocol) -> set[tuple[str, str]]:
    """The addresses and ports that these packets are sent to."""
    start = f"{protocol.value} . "
    values = [value for (name, key), value in content.items() if name is Map.TASKS and key.startswith(start)]
    return {(address, port) for address, _, port in (value.partition(" . ") for value in values)}
