"""Deletes flows from the kernel's table, so that their next packet is translated by the present rules. Needs root."""

from __future__ import annotations

import socket
from collections.abc import Set as AbstractSet

from swarm.plan.published_ports.stale_flows import ALL_DATAGRAMS, Target
from swarm.ports.network import netlink
from swarm.ports.network.netlink import CONNTRACK, NetlinkMessage, attributes, nested, number

_GET, _DELETE = CONNTRACK << 8 | 1, CONNTRACK << 8 | 2
_ORIGINAL, _REPLY = 1, 2
"""A flow's two directions, as its sender addressed it and as the answers come."""
_ADDRESSES, _PROTOCOL = 1, 2
_SOURCES = {socket.AF_INET: 1, socket.AF_INET6: 3}
_PROTOCOL_NUMBER, _SOURCE_PORT = 1, 2
_STATUS, _STATUS_MASK = 3, 26
_IS_ANSWERED = 2
_UNANSWERED = number(_STATUS, 0) + number(_STATUS_MASK, _IS_ANSWERED)
"""Lets the kernel list only unanswered flows. Those before Linux 5.15 ignore it and list all."""

_DATAGRAMS = b"any"
"""Stands for the port in the key of all datagrams to an address."""
_CONNECTIONS = b"new"
"""Stands for the port in the key of all unanswered connections to an address."""


def forget(targets: AbstractSet[Target]) -> int:
    """Delete the flows to any of these targets, and return how many there were.

    It reads the table of all flows, which takes a second for a million: call it in a thread. If only unanswered
    connections are wanted, the kernel leaves out all others.
    """
    gone = 0
    for family in _SOURCES:
        keys = {_key(family, target) for target in targets if _family(target.address) == family}
        if keys:
            gone += _forget(family, keys)
    return gone


def _forget(family: int, keys: AbstractSet[tuple[bytes, bytes]]) -> int:
    wanted = _UNANSWERED if all(port == _CONNECTIONS for _, port in keys) else b""
    with netlink.open_socket() as link:
        found = []
        for message in netlink.ask(link, family, NetlinkMessage(_GET, wanted), netlink.DUMP):
            flow = attributes(message.body)
            is_answered = bool(int.from_bytes(flow[_STATUS], "big") & _IS_ANSWERED)
            if not _leads_to(family, flow[_REPLY], is_answered=is_answered).isdisjoint(keys):
                found.append(flow[_ORIGINAL])
        gone = 0
        for original in found:
            try:
                list(netlink.ask(link, family, NetlinkMessage(_DELETE, nested(_ORIGINAL, original)), netlink.ACK))
            except FileNotFoundError:  # it has ended in the meantime
                continue
            gone += 1
    return gone


def _leads_to(family: int, reply: bytes, *, is_answered: bool) -> set[tuple[bytes, bytes]]:
    """The keys that this flow falls under: answers come from where the flow leads."""
    parts = attributes(reply)
    address = attributes(parts[_ADDRESSES]).get(_SOURCES[socket.AddressFamily(family)], b"")
    protocol = attributes(parts[_PROTOCOL])
    keys = {(address, b"")}
    if protocol[_PROTOCOL_NUMBER][0] == socket.IPPROTO_UDP:
        keys.update({(address, protocol[_SOURCE_PORT][:2]), (address, _DATAGRAMS)})
    elif protocol[_PROTOCOL_NUMBER][0] == socket.IPPROTO_TCP and not is_answered:
        keys.add((address, _CONNECTIONS))
    return keys


def _key(family: int, target: Target) -> tuple[bytes, bytes]:
    if target.is_unanswered:
        return socket.inet_pton(family, target.address), _CONNECTIONS
    if target.udp_port == ALL_DATAGRAMS:
        return socket.inet_pton(family, target.address), _DATAGRAMS
    port = target.udp_port.to_bytes(2, "big") if target.udp_port else b""
    return socket.inet_pton(family, target.address), port


def _family(address: str) -> int:
    return socket.AF_INET6 if ":" in address else socket.AF_INET
