"""Asks for the hardware addresses of machines on a device, as the kernel does before it sends to them. Linux only.

No firewall rule for IP packets keeps an answer back, so silence means that no frame passes. Needs root.
"""

from __future__ import annotations

import fcntl
import socket
import struct
from collections.abc import Collection
from contextlib import suppress
from ipaddress import IPv4Interface

import trio

from swarm.model.addresses.subnets import bridge_name, place_of
from swarm.model.ids import NodeNumber
from swarm.model.objects import Network

ANSWER_S = 1.0
"""For all answers."""
ROUNDS = 3
"""Unanswered requests are repeated, since a datagram may be lost."""
_ARP = 0x0806
_ETHERNET, _IPV4, _REQUEST, _ANSWER = 1, 0x0800, 1, 2
_PACKET = struct.Struct("!HHBBH6s4s6s4s")
_EVERYONE, _NOBODY = b"\xff" * 6, bytes(6)
_ADDRESS, _MASK = 0x8915, 0x891B
"""Linux: SIOCGIFADDR and SIOCGIFNETMASK."""


def interface_of(device: str) -> IPv4Interface | None:
    """The first IPv4 address of a device, with its network. None if it has none."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            address, mask = (_asked(probe, what, device) for what in (_ADDRESS, _MASK))
        except OSError:
            return None
    return IPv4Interface(f"{address}/{mask}")


def _asked(probe: socket.socket, what: int, device: str) -> str:
    return socket.inet_ntoa(fcntl.ioctl(probe, what, struct.pack("256s", device.encode()))[20:24])


async def answering_gateways(number: int, nodes: Collection[NodeNumber]) -> frozenset[NodeNumber] | None:
    """Those of the nodes whose gateway on the network with this number answers. None when this process cannot ask."""
    device = bridge_name(number)
    own = interface_of(device)
    if own is None:
        return None
    network = Network("", number, str(own.network))
    places = {node: place_of(network, node) for node in nodes}
    gateways = {place.gateway: node for node, place in places.items() if place is not None}
    found = await answering(device, gateways)
    return None if found is None else frozenset(gateways[address] for address in found)


async def answering(device: str, addresses: Collection[str]) -> frozenset[str] | None:
    """Those of the addresses that a machine beyond this device has. None when this process cannot ask."""
    own, found = interface_of(device), set[str]()
    if own is None:
        return None
    try:
        out = trio.socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(_ARP))
    except PermissionError:
        return None
    with out, suppress(OSError):  # the device may just be removed
        await out.bind((device, _ARP))
        mac = out.getsockname()[4]
        for _ in range(ROUNDS):
            for address in set(addresses) - found:
                sender, wanted = own.ip.packed, socket.inet_aton(address)
                packet = _PACKET.pack(_ETHERNET, _IPV4, 6, 4, _REQUEST, mac, sender, _NOBODY, wanted)
                await out.sendto(packet, (device, _ARP, 0, 0, _EVERYONE))
            with trio.move_on_after(ANSWER_S / ROUNDS):
                while not found.issuperset(addresses):
                    answer = await out.recv(_PACKET.size)
                    if len(answer) == _PACKET.size and _PACKET.unpack(answer)[4] == _ANSWER:
                        found.add(socket.inet_ntoa(answer[14:18]))
    return frozenset(found.intersection(addresses))
