"""Probes hosts on a network device with ARP requests, as the kernel does before sending to them. Linux only; needs root.

IP firewall rules cannot block ARP replies, so silence means that no frames get through.
"""

from __future__ import annotations

import fcntl
import socket
import struct
from collections.abc import Collection
from contextlib import suppress
from ipaddress import IPv4Interface

import trio

from swarm.model.addresses.subnets import compute_node_network, format_bridge_name
from swarm.model.ids import NodeNumber
from swarm.model.objects import Network

ARP_REPLY_TIMEOUT_S = 1.0
"""The total time to wait for all replies, in seconds."""
PROBE_ATTEMPTS = 3
"""The number of attempts per address, since a packet may be lost."""
_ETH_P_ARP = 0x0806
_ETHERNET, _IPV4, _REQUEST, _ANSWER = 1, 0x0800, 1, 2
_ARP_PACKET = struct.Struct("!HHBBH6s4s6s4s")
_EVERYONE, _NOBODY = b"\xff" * 6, bytes(6)
_ADDRESS, _MASK = 0x8915, 0x891B
"""The Linux ioctls that return a device's IPv4 address and netmask."""


def get_ipv4_interface(device: str) -> IPv4Interface | None:
    """Return a device's first IPv4 address and its network, or None if it has none."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            address, mask = (
                _query_interface_address(probe, request_code, device) for request_code in (_ADDRESS, _MASK)
            )
        except OSError:
            return None
    return IPv4Interface(f"{address}/{mask}")


def _query_interface_address(probe: socket.socket, request_code: int, device: str) -> str:
    return socket.inet_ntoa(fcntl.ioctl(probe, request_code, struct.pack("256s", device.encode()))[20:24])


async def probe_gateways(network_number: int, nodes: Collection[NodeNumber]) -> frozenset[NodeNumber] | None:
    """Send an ARP request to each node's gateway on the given network, and return the nodes that reply. Return None if
    this process cannot send ARP requests.
    """
    device = format_bridge_name(network_number)
    interface = get_ipv4_interface(device)
    if interface is None:
        return None
    network = Network("", network_number, str(interface.network))
    node_networks = {node: compute_node_network(network, node) for node in nodes}
    gateways = {node_network.gateway: node for node, node_network in node_networks.items() if node_network is not None}
    responders = await probe_addresses(device, gateways)
    return None if responders is None else frozenset(gateways[address] for address in responders)


async def probe_addresses(device: str, addresses: Collection[str]) -> frozenset[str] | None:
    """Return the addresses that reply to ARP on this device, or None if this process cannot send ARP requests."""
    interface, responders = get_ipv4_interface(device), set[str]()
    if interface is None:
        return None
    try:
        out = trio.socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(_ETH_P_ARP))
    except PermissionError:
        return None
    with out, suppress(OSError):  # the device may be removed at any moment
        await out.bind((device, _ETH_P_ARP))
        mac = out.getsockname()[4]
        for _ in range(PROBE_ATTEMPTS):
            for address in set(addresses) - responders:
                sender, target = interface.ip.packed, socket.inet_aton(address)
                packet = _ARP_PACKET.pack(_ETHERNET, _IPV4, 6, 4, _REQUEST, mac, sender, _NOBODY, target)
                await out.sendto(packet, (device, _ETH_P_ARP, 0, 0, _EVERYONE))
            with trio.move_on_after(ARP_REPLY_TIMEOUT_S / PROBE_ATTEMPTS):
                while not responders.issuperset(addresses):
                    answer = await out.recv(_ARP_PACKET.size)
                    if len(answer) == _ARP_PACKET.size and _ARP_PACKET.unpack(answer)[4] == _ANSWER:
                        responders.add(socket.inet_ntoa(answer[14:18]))
    return frozenset(responders.intersection(addresses))
