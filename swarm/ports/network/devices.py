"""The machine's network devices, as the kernel lists them (rtnetlink(7), linux/if_link.h). Linux only.

The command `ip` would take a process each time, and that of some distributions prints broken JSON as soon as there is a
tunnel.
"""

from __future__ import annotations

import errno
import socket
import struct
import sys
from collections import defaultdict
from collections.abc import Iterable, Mapping
from ipaddress import ip_address

from attrs import frozen

from swarm.ports.network import netlink
from swarm.ports.network.netlink import NetlinkMessage, attributes

BRIDGE, TUNNEL = "bridge", "vxlan"
"""Kinds of devices."""
_GET_LINKS, _GET_ADDRESSES = 18, 22
_LINK_HEAD, _ADDRESS_HEAD = struct.Struct("=iII"), struct.Struct("=I")
"""What follows the part that all messages begin with: the device's index, for a device also flags and a mask."""
_GET_NEIGHBOURS = 30
_NEIGHBOUR_HEAD = struct.Struct("=i4x")
_NEIGHBOUR_ADDRESS, _NEIGHBOUR_MAC = 1, 2
_IS_UP = 1
_MAC, _NAME, _MTU, _MASTER, _INFO, _ALIAS = 1, 3, 4, 10, 18, 20
_KIND, _DATA, _PORT_DATA = 1, 2, 5
_FILTERS_4, _FILTERS_6, _HAIRPIN = 36, 37, 4
_SOURCE_4, _PORT, _SOURCE_6 = 4, 15, 17
_ADDRESS, _LOCAL = 1, 2


@frozen
class Device:
    """A network device of this machine."""

    name: str
    mtu: int
    is_up: bool
    bridge: str
    """The bridge that the device is a port of; empty for none."""
    addresses: frozenset[str]
    """IPv4 and IPv6, without prefix lengths."""
    source: str = ""
    """Tunnels only: the source address of their packets; empty when the machine chooses."""
    port: int = 0
    """Tunnels only: the UDP port at the hosts that they lead to."""
    is_filtered: bool = False
    """Bridges only: packets between its ports pass the machine's IPv4 rules."""
    is_filtered_ipv6: bool = False
    """The same for IPv6."""
    is_hairpin: bool = False
    """Ports of bridges only: packets may leave by the port that they came from."""
    kind: str = ""
    """`bridge`, `vxlan`, `veth` and others; empty for hardware."""
    mac: str = ""
    alias: str = ""
    """A note that programs can attach to a device."""


def read_devices(route: socket.socket) -> dict[str, Device]:
    """All devices by name. `route` is a socket of the family AF_NETLINK. Raises `OSError`."""
    addresses: defaultdict[int, set[str]] = defaultdict(set)
    for message in netlink.ask(route, 0, NetlinkMessage(_GET_ADDRESSES, bytes(_ADDRESS_HEAD.size)), netlink.DUMP):
        fields = attributes(message.body[_ADDRESS_HEAD.size :])
        addresses[_ADDRESS_HEAD.unpack_from(message.body)[0]].add(_address(fields.get(_LOCAL) or fields.get(_ADDRESS)))
    links = {}
    for message in netlink.ask(route, 0, NetlinkMessage(_GET_LINKS, bytes(_LINK_HEAD.size)), netlink.DUMP):
        index, flags, _ = _LINK_HEAD.unpack_from(message.body)
        links[index] = flags, attributes(message.body[_LINK_HEAD.size :])
    names = {index: _text(fields[_NAME]) for index, (_, fields) in links.items()}
    found = [_device(flags, fields, names, addresses[index]) for index, (flags, fields) in links.items()]
    return {device.name: device for device in found}


def read_neighbours(route: socket.socket, family: int, device: str) -> frozenset[tuple[str, str]]:
    """Hardware addresses and IP addresses that belong together on a device, in the table for this address family. That
    of the family AF_BRIDGE says to which host a tunnel sends frames. Empty for a device that does not exist. Raises
    `OSError`."""
    index = _index_of(route, device)
    if not index:
        return frozenset()
    is_bridge = family == socket.AF_BRIDGE  # then the kernel can list one device alone
    head = _LINK_HEAD.pack(index, 0, 0) if is_bridge else bytes(_NEIGHBOUR_HEAD.size)
    found = []
    for message in netlink.ask(route, family, NetlinkMessage(_GET_NEIGHBOURS, head), netlink.DUMP):
        if _NEIGHBOUR_HEAD.unpack_from(message.body)[0] == index:
            fields = attributes(message.body[_NEIGHBOUR_HEAD.size :])
            found.append((fields.get(_NEIGHBOUR_MAC, b"").hex(":"), _address(fields.get(_NEIGHBOUR_ADDRESS))))
    return frozenset(pair for pair in found if pair[1])


def _index_of(route: socket.socket, device: str) -> int:
    """The kernel's number of a device; 0 if there is none."""
    asked = NetlinkMessage(_GET_LINKS, bytes(_LINK_HEAD.size) + netlink.text(_NAME, device))
    try:
        (answer,) = netlink.ask(route, 0, asked, netlink.ACK)
    except OSError as error:
        if error.errno == errno.ENODEV:
            return 0
        raise
    return int(_LINK_HEAD.unpack_from(answer.body)[0])


def _device(flags: int, fields: Mapping[int, bytes], names: Mapping[int, str], addresses: Iterable[str]) -> Device:
    info = attributes(fields.get(_INFO, b""))
    kind, port_of = _text(info.get(_KIND, b"")), attributes(info.get(_PORT_DATA, b""))
    tunnel, bridge = [attributes(info.get(_DATA, b"")) if kind == each else {} for each in (TUNNEL, BRIDGE)]
    return Device(
        _text(fields[_NAME]),
        _number(fields.get(_MTU)),
        bool(flags & _IS_UP),
        names.get(_number(fields.get(_MASTER)), ""),
        frozenset(addresses),
        source=_address(tunnel.get(_SOURCE_4) or tunnel.get(_SOURCE_6)),
        port=int.from_bytes(tunnel.get(_PORT, b""), "big"),
        is_filtered=any(bridge.get(_FILTERS_4, b"")),
        is_filtered_ipv6=any(bridge.get(_FILTERS_6, b"")),
        is_hairpin=any(port_of.get(_HAIRPIN, b"")),
        kind=kind,
        mac=fields.get(_MAC, b"").hex(":"),
        alias=_text(fields.get(_ALIAS, b"")),
    )


def _text(data: bytes) -> str:
    return data.rstrip(b"\0").decode("utf-8", "replace")


def _number(data: bytes | None) -> int:
    return int.from_bytes(data or b"", sys.byteorder)


def _address(data: bytes | None) -> str:
    return str(ip_address(data)) if data else ""
