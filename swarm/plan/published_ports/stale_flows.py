"""Finds the conntrack flows that must be deleted after the nftables maps change. Pure.

The kernel keeps sending a flow to the task that received its first packet, regardless of later changes to the maps.
"""

from __future__ import annotations

from collections.abc import Set as AbstractSet

from swarm.classes import frozen
from swarm.model.addresses.published_ports import get_mesh_address, has_mesh_address
from swarm.model.ids import NodeNumber
from swarm.model.states import PortProtocol
from swarm.plan.published_ports.elements import NftMap, NftMapContent

ANY_UDP_PORT = -1
LOCAL_ADDRESSES = ""
"""A placeholder for all of the host's own addresses, except its mesh addresses."""


@frozen
class FlowTarget:
    """The destination of a set of conntrack flows, after all NAT."""

    address: str
    """An IPv4 or IPv6 address, or `LOCAL_ADDRESSES`."""
    udp_port: int = 0
    """The UDP port whose flows are matched. `ANY_UDP_PORT` matches all UDP flows, and 0 matches all flows to the
    address, regardless of protocol.
    """
    is_unanswered: bool = False
    """True to match only TCP connections that have not received a reply yet."""
    tcp_port: int = 0
    """The port of the unanswered TCP connections to match, or 0 for all ports.

    All services on another node share that node's address. Matching by address alone would therefore also delete
    connections to other services that were just opened and have not received a reply yet.
    """


def find_stale_flow_targets(
    local_number: NodeNumber,
    old_content: NftMapContent,
    new_content: NftMapContent,
    removed_nodes: AbstractSet[NodeNumber],
) -> set[FlowTarget]:
    """Return the destinations whose conntrack flows the local node must delete after an update.

    The update changed the nftables maps from `old_content` to `new_content`, and removed the nodes in `removed_nodes`.

    UDP flows to a destination that no longer has a task are deleted, because a sender that keeps its source port would
    never reach another task. Established TCP connections close on their own as long as the task's node exists.
    Unreplied connections are deleted: if the task crashed or its node was lost, the client retransmits its SYN, which
    then reaches another task. All flows to a removed node are deleted, so that clients get a reset on their next packet
    instead of waiting for a reply.

    A UDP sender may have started before the port was routed anywhere. Its flow terminates on this host, where nothing
    is listening, and persists for as long as it keeps sending. Such flows are deleted too, unless a local task listens
    on that same port; in that case they are deleted when the task goes away.
    """
    removed = _list_destinations(old_content, PortProtocol.UDP) - _list_destinations(new_content, PortProtocol.UDP)
    targets = {FlowTarget(address, int(port)) for address, port in removed}
    closed = _list_destinations(old_content, PortProtocol.TCP) - _list_destinations(new_content, PortProtocol.TCP)
    targets |= {FlowTarget(address, is_unanswered=True, tcp_port=int(port)) for address, port in closed}
    local_address = get_mesh_address(local_number, local_number) if has_mesh_address(local_number) else ""
    listening, still_listening = (
        {port for address, port in _list_destinations(content, PortProtocol.UDP) if address == local_address}
        for content in (old_content, new_content)
    )
    without_listener = _list_udp_ports(new_content) - still_listening
    targets |= {
        FlowTarget(LOCAL_ADDRESSES, int(port))
        for port in without_listener
        if port in listening or port not in _list_udp_ports(old_content)
    }
    return targets | {FlowTarget(get_mesh_address(node, local_number)) for node in removed_nodes}


def _list_udp_ports(content: NftMapContent) -> set[str]:
    """Return the published UDP ports that the maps redirect."""
    keys = [key.split(" . ") for name, key in content if name is NftMap.PORTS]
    return {port for protocol, port in keys if protocol == PortProtocol.UDP.value}


def _list_destinations(content: NftMapContent, protocol: PortProtocol) -> set[tuple[str, str]]:
    """Return the addresses and ports to which the maps send packets of this protocol."""
    start = f"{protocol.value} . "
    values = [value for (name, key), value in content.items() if name is NftMap.TASKS and key.startswith(start)]
    return {(address, port) for address, _, port in (value.partition(" . ") for value in values)}
