"""Looks up flows in the conntrack table, and deletes them so that their next packet is translated anew. Needs root."""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from contextlib import suppress

from swarm.plan.networks.lost_peers import TcpConnection
from swarm.plan.published_ports.entries import PortMapping
from swarm.plan.published_ports.stale_flows import ANY_UDP_PORT, FlowTarget
from swarm.ports.network import netlink
from swarm.ports.network.netlink import (
    CONNTRACK,
    NetlinkMessage,
    pack_attribute,
    pack_nested,
    pack_u32,
    parse_attributes,
)

_GET, _DELETE = CONNTRACK << 8 | 1, CONNTRACK << 8 | 2
_ORIGINAL, _REPLY = 1, 2
"""The attributes for a flow's original and reply directions."""
_ADDRESSES, _PROTOCOL = 1, 2
_SOURCE_ATTRIBUTE_BY_FAMILY = {socket.AF_INET: 1, socket.AF_INET6: 3}
_PROTOCOL_NUMBER, _SOURCE_PORT, _DESTINATION_PORT = 1, 2, 3
_PROTOCOL_INFO, _TCP_INFO, _TCP_STATE = 4, 1, 1
_TCP_ESTABLISHED = b"\x03"
_FILTER, _FILTER_REPLY_FIELDS = 25, 2
_MATCH_SOURCE, _MATCH_PROTOCOL, _MATCH_SOURCE_PORT = 1 << 0, 1 << 3, 1 << 4
_STATUS, _STATUS_MASK = 3, 26
_SEEN_REPLY_FLAG = 2
_UNREPLIED_FILTER = pack_u32(_STATUS, 0) + pack_u32(_STATUS_MASK, _SEEN_REPLY_FLAG)
"""The filter that makes the kernel list only flows that have not seen a reply. Kernels before 5.15 ignore the filter
and list all flows.
"""

_ANY_UDP_PORT = b"any"
"""The placeholder for the port in a key that matches all UDP flows to an address."""
_UNREPLIED_TCP = b"new"
"""The value that takes the place of the port in an (address, port) lookup key to match TCP connections that have
received no reply. If a port number is appended, the key matches only that port; otherwise it matches all ports.
"""


def has_established_flow(address: str, ports: Iterable[PortMapping]) -> bool:
    """Return True if a TCP connection to one of the mesh ports is established, and was translated to its target port at
    the IPv4 `address`. An empty address matches any. This scans the conntrack table, so call it in a thread.
    """
    source = socket.inet_aton(address) if address else b""
    for port in ports:
        published, target = port.published.to_bytes(2, "big"), port.target.to_bytes(2, "big")
        request = NetlinkMessage(_GET, _build_reply_filter(source, target))
        with netlink.open_socket() as link:
            listing = netlink.send_request(link, socket.AF_INET, request, netlink.DUMP)
            if any(_is_established(parse_attributes(flow.body), published, source, target) for flow in listing):
                return True
    return False


def _build_reply_filter(source: bytes, source_port: bytes) -> bytes:
    """Return a filter for the TCP flows whose replies come from this address and port. An empty address or port matches
    any. Kernels before 5.8 ignore the filter and list all flows.
    """
    port = pack_attribute(_SOURCE_PORT, source_port) if source_port else b""
    protocol = pack_attribute(_PROTOCOL_NUMBER, bytes([socket.IPPROTO_TCP])), port
    addresses = (
        pack_nested(_ADDRESSES, pack_attribute(_SOURCE_ATTRIBUTE_BY_FAMILY[socket.AF_INET], source)) if source else b""
    )
    fields = _MATCH_PROTOCOL | (_MATCH_SOURCE_PORT if source_port else 0) | (_MATCH_SOURCE if source else 0)
    return pack_nested(_REPLY, addresses, pack_nested(_PROTOCOL, *protocol)) + pack_nested(
        _FILTER, pack_attribute(_FILTER_REPLY_FIELDS, struct.pack("=I", fields))
    )


def _parse_tcp_state(flow: dict[int, bytes]) -> bytes | None:
    return parse_attributes(parse_attributes(flow.get(_PROTOCOL_INFO, b"")).get(_TCP_INFO, b"")).get(_TCP_STATE)


def _is_established(flow: dict[int, bytes], destination_port: bytes, source: bytes, source_port: bytes) -> bool:
    if _parse_tcp_state(flow) != _TCP_ESTABLISHED:
        return False
    original, reply = parse_attributes(flow[_ORIGINAL]), parse_attributes(flow[_REPLY])
    return (
        parse_attributes(original[_PROTOCOL])[_DESTINATION_PORT] == destination_port
        and parse_attributes(reply[_PROTOCOL])[_SOURCE_PORT] == source_port
        and source in (b"", parse_attributes(reply[_ADDRESSES])[_SOURCE_ATTRIBUTE_BY_FAMILY[socket.AF_INET]])
    )


def find_translated_peer(connection: TcpConnection) -> str:
    """Return a connection's destination address after NAT, or its original destination if it has no conntrack flow."""
    family, request = _get_address_family(connection.peer), NetlinkMessage(_GET, _pack_original_tuple(connection))
    try:
        with netlink.open_socket() as link:
            (flow,) = netlink.send_request(link, family, request, netlink.ACK)
    except FileNotFoundError:
        return connection.remote[0]
    (address, _), _ = _parse_tuple(family, parse_attributes(flow.body)[_REPLY])
    return address


def list_forwarded_connections(targets: AbstractSet[tuple[str, int]]) -> list[TcpConnection]:
    """Return the established connections that this host forwards by NAT to these IPv4 addresses and ports.

    Each connection is described from the client's side, so `local` is the client's address.
    """
    connections = []
    with netlink.open_socket() as link:
        # Each request scans the whole table, and a cluster may publish thousands of ports.
        for address in sorted({address for address, _ in targets}):
            request = NetlinkMessage(_GET, _build_reply_filter(socket.inet_aton(address), b""))
            for message in netlink.send_request(link, socket.AF_INET, request, netlink.DUMP):
                if _parse_tcp_state(flow := parse_attributes(message.body)) == _TCP_ESTABLISHED:
                    client, published = _parse_tuple(socket.AF_INET, flow[_ORIGINAL])
                    target, _ = _parse_tuple(socket.AF_INET, flow[_REPLY])
                    if target == (address, published[1]) and target in targets:
                        connections.append(TcpConnection(client, published, address))
    return connections


def delete_connection_flows(connections: Iterable[TcpConnection]) -> None:
    """Delete the flows of these clients' connections."""
    with netlink.open_socket() as link:
        for connection in connections:
            # Since the connection was listed, the client may have connected from the same port to another task.
            if find_translated_peer(connection) != connection.peer:
                continue
            request = NetlinkMessage(_DELETE, _pack_original_tuple(connection))
            with suppress(FileNotFoundError):
                list(netlink.send_request(link, _get_address_family(connection.peer), request, netlink.ACK))


def _pack_original_tuple(connection: TcpConnection) -> bytes:
    family, ends = socket.AddressFamily(_get_address_family(connection.peer)), (connection.local, connection.remote)
    # A destination's attribute number follows that of the source.
    addresses = [
        pack_attribute(kind, socket.inet_pton(family, address))
        for kind, (address, _) in enumerate(ends, _SOURCE_ATTRIBUTE_BY_FAMILY[family])
    ]
    ports = [pack_attribute(kind, port.to_bytes(2, "big")) for kind, (_, port) in enumerate(ends, _SOURCE_PORT)]
    protocol = pack_nested(_PROTOCOL, pack_attribute(_PROTOCOL_NUMBER, bytes([socket.IPPROTO_TCP])), *ports)
    return pack_nested(_ORIGINAL, pack_nested(_ADDRESSES, *addresses), protocol)


def _parse_tuple(family: int, data: bytes) -> list[tuple[str, int]]:
    """Return the address and port of the source and of the destination of one direction of a TCP flow."""
    parts, source = parse_attributes(data), _SOURCE_ATTRIBUTE_BY_FAMILY[socket.AddressFamily(family)]
    addresses, ports = parse_attributes(parts[_ADDRESSES]), parse_attributes(parts[_PROTOCOL])
    return [
        (socket.inet_ntop(family, addresses[source + end]), int.from_bytes(ports[_SOURCE_PORT + end], "big"))
        for end in (0, 1)
    ]


def delete_conntrack_flows(targets: AbstractSet[FlowTarget]) -> int:
    """Delete the flows to any of these targets, and return how many were deleted.

    This scans the whole conntrack table, which takes a second per million flows, so call it in a thread. If all targets
    are unreplied connections, the kernel filters out the other flows.
    """
    deleted = 0
    for family in _SOURCE_ATTRIBUTE_BY_FAMILY:
        keys = {
            _build_target_key(family, target) for target in targets if _get_address_family(target.address) == family
        }
        if keys:
            deleted += _delete_matching_flows(family, keys)
    return deleted


def _delete_matching_flows(family: int, keys: AbstractSet[tuple[bytes, bytes]]) -> int:
    dump_filter = _UNREPLIED_FILTER if all(port.startswith(_UNREPLIED_TCP) for _, port in keys) else b""
    with netlink.open_socket() as link:
        # Finish the dump before deleting, since both use the same socket.
        listing = netlink.send_request(link, family, NetlinkMessage(_GET, dump_filter), netlink.DUMP)
        original_tuples = [
            parse_attributes(flow.body)[_ORIGINAL] for flow in listing if _matches_flow(family, flow, keys)
        ]
        deleted = 0
        for original in original_tuples:
            body = pack_nested(_ORIGINAL, original)
            try:
                # Since the dump, the flow may have received its reply, or a new flow may have taken its tuple.
                (flow,) = netlink.send_request(link, family, NetlinkMessage(_GET, body), netlink.ACK)
                if not _matches_flow(family, flow, keys):
                    continue
                list(netlink.send_request(link, family, NetlinkMessage(_DELETE, body), netlink.ACK))
            except FileNotFoundError:  # the flow has expired in the meantime
                continue
            deleted += 1
    return deleted


def _matches_flow(family: int, message: NetlinkMessage, keys: AbstractSet[tuple[bytes, bytes]]) -> bool:
    flow = parse_attributes(message.body)
    is_answered = bool(int.from_bytes(flow[_STATUS], "big") & _SEEN_REPLY_FLAG)
    return not _build_flow_keys(family, flow[_REPLY], is_answered=is_answered).isdisjoint(keys)


def _build_flow_keys(family: int, reply: bytes, *, is_answered: bool) -> set[tuple[bytes, bytes]]:
    """Return the lookup keys that match a conntrack flow. The keys use the source of the flow's reply direction,
    because that is the flow's real destination after NAT.
    """
    parts = parse_attributes(reply)
    address = parse_attributes(parts[_ADDRESSES]).get(_SOURCE_ATTRIBUTE_BY_FAMILY[socket.AddressFamily(family)], b"")
    protocol = parse_attributes(parts[_PROTOCOL])
    keys = {(address, b"")}
    if protocol[_PROTOCOL_NUMBER][0] == socket.IPPROTO_UDP:
        keys.update({(address, protocol[_SOURCE_PORT][:2]), (address, _ANY_UDP_PORT)})
    elif protocol[_PROTOCOL_NUMBER][0] == socket.IPPROTO_TCP and not is_answered:
        keys.update({(address, _UNREPLIED_TCP), (address, _UNREPLIED_TCP + protocol[_SOURCE_PORT][:2])})
    return keys


def _build_target_key(family: int, target: FlowTarget) -> tuple[bytes, bytes]:
    if target.is_unanswered:
        tcp_port = target.tcp_port.to_bytes(2, "big") if target.tcp_port else b""
        return socket.inet_pton(family, target.address), _UNREPLIED_TCP + tcp_port
    if target.udp_port == ANY_UDP_PORT:
        return socket.inet_pton(family, target.address), _ANY_UDP_PORT
    port = target.udp_port.to_bytes(2, "big") if target.udp_port else b""
    return socket.inet_pton(family, target.address), port


def _get_address_family(address: str) -> int:
    return socket.AF_INET6 if ":" in address else socket.AF_INET
