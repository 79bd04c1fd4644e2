"""Determines this host's name and the address at which other hosts reach it."""

from __future__ import annotations

import fcntl
import socket
import struct
import sys
from collections.abc import Iterator, Sequence
from ipaddress import IPv4Address, IPv4Network

from swarm.model.addresses.host_port import is_loopback
from swarm.ports.network.tools import translate_parse_errors
from swarm.ports.storage.disk import read_bytes

_EXTERNAL_ADDRESS = "192.0.2.1"
"""An address that is reserved for documentation (RFC 5737). No host owns this address, so a route lookup for it returns
the host's outbound interface.
"""
_LOOPBACK = "127.0.0.1"
_GLOBAL_SCOPE = b"00"
"""The scope value of a global address in /proc/net/if_inet6."""
_INTERFACE_NAME_BYTES_MAX = 15
_SIOCGIFADDR = 0x8915
"""The Linux ioctl that returns an interface's IPv4 address. The call fails if the interface has no address, and it
fails in the same way on other operating systems.
"""


def get_machine_hostname() -> str:
    return socket.gethostname()


def has_ipv6() -> bool:
    """Return True if any device has a global IPv6 address, so that other hosts may reach this one over IPv6."""
    try:
        addresses = read_bytes("/proc/net/if_inet6").splitlines()
    except FileNotFoundError:  # the kernel has no IPv6
        return False
    return any(address.split()[3:4] == [_GLOBAL_SCOPE] for address in addresses)


def detect_outward_address(previous_address: str, peer_addresses: Sequence[str]) -> str:
    """Return the IPv4 address at which other nodes are most likely to reach this host, or the loopback address if the
    host has no other.

    `previous_address` is the result of the previous call, or empty on the first call. It is returned again if the host
    still has that address, or if there is no outbound route (for example, before the network is up).

    Otherwise, the result is the source address of the route to the first remote peer in `peer_addresses` (host:port).
    That route is preferred because, on a multihomed host, the default route may not lead to the peers. The fallbacks
    are the source address of the default route, and then the address of the first interface.
    """
    if previous_address in _iter_route_source(previous_address) and not is_loopback(previous_address):
        return previous_address
    hosts = [address.rpartition(":")[0] for address in peer_addresses]
    sources = [source for host in (*hosts, _EXTERNAL_ADDRESS) for source in _iter_route_source(host) if source != host]
    candidates = [*sources, previous_address] if previous_address else [*sources, *_iter_interface_addresses()]
    return next((address for address in candidates if not is_loopback(address)), _LOOPBACK)


def _iter_route_source(host: str) -> Iterator[str]:
    """Yield the source address for packets to `host`, if there is a route. The address is found by connecting a UDP
    socket, which sends no packets. Host names are not resolved.
    """
    try:
        socket.inet_pton(socket.AF_INET, host)
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.connect((host, 9))
            yield probe.getsockname()[0]
    except OSError:
        return


def get_interface_address(name: str) -> str:
    """Return the IPv4 address of a network interface, or "" if the interface does not exist or has none."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            answer = fcntl.ioctl(probe, _SIOCGIFADDR, struct.pack("256s", name.encode()[:_INTERFACE_NAME_BYTES_MAX]))
        except OSError:
            return ""
        return socket.inet_ntoa(answer[20:24])


def _iter_interface_addresses() -> Iterator[str]:
    yield from filter(None, (get_interface_address(name) for _, name in socket.if_nameindex()))


def host_uses_subnet(subnet: IPv4Network, ignored_device_prefix: str) -> bool:
    """Return True if the host has an address in this subnet, or a route to part of it.

    Devices whose names start with `ignored_device_prefix` are ignored, as are wider routes. May raise `LinkError`.
    """
    names = [name for _, name in socket.if_nameindex() if not name.startswith(ignored_device_prefix)]
    addresses = filter(None, map(get_interface_address, names))
    return any(IPv4Address(address) in subnet for address in addresses) or any(
        target.subnet_of(subnet) for device, target in _read_routes() if not device.startswith(ignored_device_prefix)
    )


def _read_routes() -> Iterator[tuple[str, IPv4Network]]:
    """Yield the device and destination of each route in the main routing table. Routes that block traffic, such as the
    ones installed for the cluster's tunnels, are skipped.
    """
    with translate_parse_errors("the kernel's list of routes"):
        for line in read_bytes("/proc/thread-self/net/route").decode().splitlines()[1:]:
            device, target, *_, mask = line.split()[:8]
            # The kernel prints these numbers in host byte order.
            numbers = [int.from_bytes(int(text, 16).to_bytes(4, sys.byteorder)) for text in (target, mask)]
            if device != "*":
                yield device, IPv4Network((numbers[0], numbers[1].bit_count()))
