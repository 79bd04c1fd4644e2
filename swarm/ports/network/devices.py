"""Lists the host's network devices through rtnetlink (see rtnetlink(7) and linux/if_link.h). Linux only.

Running `ip` would cost a process each time, and on some distributions it prints invalid JSON as soon as a tunnel
exists.
"""

from __future__ import annotations

import errno
import socket
import struct
import sys
from collections import defaultdict
from collections.abc import Iterable, Mapping
from ipaddress import ip_address

from swarm.classes import frozen
from swarm.ports.network import netlink
from swarm.ports.network.netlink import NetlinkMessage, parse_attributes

BRIDGE, TUNNEL = "bridge", "vxlan"
"""The link kinds of bridges and VXLAN devices."""
_NEW_LINK, _GET_LINKS, _SET_LINK, _GET_ADDRESSES = 16, 18, 19, 22
_LINK_HEAD, _ADDRESS_HEAD = struct.Struct("=iII"), struct.Struct("=I")
"""The fields after the common message header: the device index, and for link messages also the flags and change mask."""
_RTM_GETNEIGH = 30
_NEIGHBOR_HEADER = struct.Struct("=i4x")
_NEIGHBOUR_ADDRESS, _NEIGHBOUR_MAC = 1, 2
_IFF_UP = 1
_MAC, _NAME, _MTU, _LINK, _MASTER, _INFO, _ALIAS = 1, 3, 4, 5, 10, 18, 20
_KIND, _DATA, _PORT_DATA = 1, 2, 5
_FILTERS_4, _FILTERS_6, _HAIRPIN = 36, 37, 4
_SOURCE_4, _TOS, _PORT, _SOURCE_6 = 4, 6, 15, 17
_ADDRESS, _LOCAL = 1, 2


@frozen
class NetworkDevice:
    """A network device on this host."""

    name: str
    mtu: int
    is_up: bool
    bridge: str
    """The bridge to which the device is attached, or empty if there is none."""
    addresses: frozenset[str]
    """The device's IPv4 and IPv6 addresses, without prefix lengths."""
    source: str = ""
    """The source address of a VXLAN device's packets, or empty if the kernel chooses it."""
    port: int = 0
    """The destination UDP port of a VXLAN device."""
    is_filtered: bool = False
    """True if this is a bridge whose bridged traffic passes through the host's IPv4 firewall rules."""
    is_filtered_ipv6: bool = False
    """True if this is a bridge whose bridged traffic passes through the host's IPv6 firewall rules."""
    is_hairpin: bool = False
    """True if this is a bridge port in hairpin mode, in which packets may leave through the port that they arrived on."""
    kind: str = ""
    """The link kind, such as `bridge`, `vxlan` or `veth`. Empty for physical devices."""
    mac: str = ""
    alias: str = ""
    """The interface alias, a free-form note that programs can attach to a device."""
    index: int = 0
    peer_index: int = 0
    """For a veth device, the index of its other end, in the network namespace of that end."""
    tos: int = 0
    """A VXLAN device's setting for the TOS field of the outer IP header."""


def read_devices(netlink_socket: socket.socket) -> dict[str, NetworkDevice]:
    """Return all network devices by name. `netlink_socket` is an AF_NETLINK socket. May raise `OSError`."""
    addresses: defaultdict[int, set[str]] = defaultdict(set)
    for message in netlink.send_request(
        netlink_socket, 0, NetlinkMessage(_GET_ADDRESSES, bytes(_ADDRESS_HEAD.size)), netlink.DUMP
    ):
        fields = parse_attributes(message.body[_ADDRESS_HEAD.size :])
        addresses[_ADDRESS_HEAD.unpack_from(message.body)[0]].add(
            _parse_address(fields.get(_LOCAL) or fields.get(_ADDRESS))
        )
    links = {}
    for message in netlink.send_request(
        netlink_socket, 0, NetlinkMessage(_GET_LINKS, bytes(_LINK_HEAD.size)), netlink.DUMP
    ):
        index, flags, _ = _LINK_HEAD.unpack_from(message.body)
        links[index] = flags, parse_attributes(message.body[_LINK_HEAD.size :])
    names = {index: _parse_text(fields[_NAME]) for index, (_, fields) in links.items()}
    devices = [_parse_device(index, flags, fields, names, addresses[index]) for index, (flags, fields) in links.items()]
    return {device.name: device for device in devices}


def write_mtu(netlink_socket: socket.socket, index: int, mtu: int) -> None:
    """Set the MTU of the device with this index, unless the device has been removed. May raise `OSError`."""
    _change_device(netlink_socket, _SET_LINK, index, netlink.pack_attribute(_MTU, mtu.to_bytes(4, sys.byteorder)))


def write_tunnel_tos(netlink_socket: socket.socket, index: int, tos: int) -> None:
    """Set the IP TOS of the VXLAN device with this index, unless it has been removed. May raise `OSError`."""
    data = netlink.pack_nested(_DATA, netlink.pack_attribute(_TOS, bytes([tos])))
    _change_device(
        netlink_socket, _NEW_LINK, index, netlink.pack_nested(_INFO, netlink.pack_string(_KIND, TUNNEL), data)
    )


def _change_device(netlink_socket: socket.socket, request_kind: int, index: int, attribute: bytes) -> None:
    request = NetlinkMessage(request_kind, _LINK_HEAD.pack(index, 0, 0) + attribute)
    try:
        list(netlink.send_request(netlink_socket, 0, request, netlink.ACK))
    except OSError as error:
        if error.errno != errno.ENODEV:
            raise


def read_neighbors(netlink_socket: socket.socket, family: int, device: str) -> frozenset[tuple[str, str]]:
    """Return the `(MAC address, IP address)` pairs in a device's neighbor table for this address family.

    For AF_BRIDGE, the table maps MAC addresses to the hosts to which a VXLAN device sends their frames. The result is
    empty if the device does not exist. May raise `OSError`.
    """
    index = _get_device_index(netlink_socket, device)
    if not index:
        return frozenset()
    is_bridge = family == socket.AF_BRIDGE  # for AF_BRIDGE, the kernel can filter by device
    head = _LINK_HEAD.pack(index, 0, 0) if is_bridge else bytes(_NEIGHBOR_HEADER.size)
    neighbors = []
    for message in netlink.send_request(netlink_socket, family, NetlinkMessage(_RTM_GETNEIGH, head), netlink.DUMP):
        if _NEIGHBOR_HEADER.unpack_from(message.body)[0] == index:
            fields = parse_attributes(message.body[_NEIGHBOR_HEADER.size :])
            neighbors.append((fields.get(_NEIGHBOUR_MAC, b"").hex(":"), _parse_address(fields.get(_NEIGHBOUR_ADDRESS))))
    return frozenset(pair for pair in neighbors if pair[1])


def _get_device_index(netlink_socket: socket.socket, device: str) -> int:
    """Return the interface index of a device, or 0 if it does not exist."""
    request = NetlinkMessage(_GET_LINKS, bytes(_LINK_HEAD.size) + netlink.pack_string(_NAME, device))
    try:
        (answer,) = netlink.send_request(netlink_socket, 0, request, netlink.ACK)
    except OSError as error:
        if error.errno == errno.ENODEV:
            return 0
        raise
    return int(_LINK_HEAD.unpack_from(answer.body)[0])


def _parse_device(
    index: int, flags: int, fields: Mapping[int, bytes], names: Mapping[int, str], addresses: Iterable[str]
) -> NetworkDevice:
    info = parse_attributes(fields.get(_INFO, b""))
    kind, port_of = _parse_text(info.get(_KIND, b"")), parse_attributes(info.get(_PORT_DATA, b""))
    tunnel, bridge = [
        parse_attributes(info.get(_DATA, b"")) if kind == device_kind else {} for device_kind in (TUNNEL, BRIDGE)
    ]
    return NetworkDevice(
        _parse_text(fields[_NAME]),
        _parse_number(fields.get(_MTU)),
        bool(flags & _IFF_UP),
        names.get(_parse_number(fields.get(_MASTER)), ""),
        frozenset(addresses),
        source=_parse_address(tunnel.get(_SOURCE_4) or tunnel.get(_SOURCE_6)),
        port=int.from_bytes(tunnel.get(_PORT, b""), "big"),
        is_filtered=any(bridge.get(_FILTERS_4, b"")),
        is_filtered_ipv6=any(bridge.get(_FILTERS_6, b"")),
        is_hairpin=any(port_of.get(_HAIRPIN, b"")),
        kind=kind,
        mac=fields.get(_MAC, b"").hex(":"),
        alias=_parse_text(fields.get(_ALIAS, b"")),
        index=index,
        peer_index=_parse_number(fields.get(_LINK)),
        tos=_parse_number(tunnel.get(_TOS)),
    )


def _parse_text(data: bytes) -> str:
    return data.rstrip(b"\0").decode("utf-8", "replace")


def _parse_number(data: bytes | None) -> int:
    return int.from_bytes(data or b"", sys.byteorder)


def _parse_address(data: bytes | None) -> str:
    return str(ip_address(data)) if data else ""
