"""This machine's host name and the address at which others reach it."""

from __future__ import annotations

import fcntl
import socket
import struct
import sys
from collections.abc import Iterator, Sequence
from ipaddress import IPv4Address, IPv4Network

from swarm.ports.network.tools import understood
from swarm.ports.storage.disk import read_bytes

_FAR_AWAY = "192.0.2.1"
"""An address reserved for documentation. A route to it leads out of this machine."""
_LOOPBACK = "127.0.0.1"
_GLOBAL_SCOPE = b"00"
"""In /proc/net/if_inet6."""
_NAME_BYTES_MAX = 15
_SIOCGIFADDR = 0x8915
"""Linux: get an interface's IPv4 address. Elsewhere the call fails, as for an interface without one."""


def machine_hostname() -> str:
    return socket.gethostname()


def has_ipv6() -> bool:
    """Whether other machines may reach this one by IPv6: a device has an address that is valid beyond its own network."""
    try:
        addresses = read_bytes("/proc/net/if_inet6").splitlines()
    except FileNotFoundError:  # the kernel has no IPv6
        return False
    return any(address.split()[3:4] == [_GLOBAL_SCOPE] for address in addresses)


def outward_host(former: str, others: Sequence[str]) -> str:
    """The IPv4 address at which other nodes most likely reach this machine. Loopback when it has no other.

    `former` is the last result, at first empty. It is kept while the machine has that address, and while there is no
    route out, as before the network is up. Otherwise the result is the source address towards the first of `others`
    (host:port) that is not on this machine: on a machine with several networks, the default route need not lead to
    them. The next choices are the source address of the default route and the address of the first interface.
    """
    if former in _source_towards(former) and not is_loopback(former):
        return former
    hosts = [address.rpartition(":")[0] for address in others]
    ways = [source for host in (*hosts, _FAR_AWAY) for source in _source_towards(host) if source != host]
    candidates = [*ways, former] if former else [*ways, *_interfaces()]
    return next((address for address in candidates if not is_loopback(address)), _LOOPBACK)


def is_loopback(host: str) -> bool:
    """Whether this is an address that no other machine reaches."""
    return host.startswith("127.") or host in ("localhost", "::1")


def _source_towards(host: str) -> Iterator[str]:
    """The source address of packets to `host`, if there is a route. 'Connecting' a UDP socket sends nothing. Names are
    not resolved."""
    try:
        socket.inet_pton(socket.AF_INET, host)
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.connect((host, 9))
            yield probe.getsockname()[0]
    except OSError:
        return


def interface_address(name: str) -> str:
    """The IPv4 address of a network interface; empty when there is no such interface, or it has none."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            answer = fcntl.ioctl(probe, _SIOCGIFADDR, struct.pack("256s", name.encode()[:_NAME_BYTES_MAX]))
        except OSError:
            return ""
        return socket.inet_ntoa(answer[20:24])


def _interfaces() -> Iterator[str]:
    yield from filter(None, (interface_address(name) for _, name in socket.if_nameindex()))


def uses_range(subnet: IPv4Network, own_devices: str) -> bool:
    """Whether the machine has addresses of this range, or routes to parts of it. Devices whose names begin with
    `own_devices` do not count, nor do wider routes. Raises `LinkError`."""
    names = [name for _, name in socket.if_nameindex() if not name.startswith(own_devices)]
    addresses = filter(None, map(interface_address, names))
    return any(IPv4Address(address) in subnet for address in addresses) or any(
        target.subnet_of(subnet) for device, target in _routes() if not device.startswith(own_devices)
    )


def _routes() -> Iterator[tuple[str, IPv4Network]]:
    """Device and target of the main table's routes, except those that refuse packets, as the tunnels' own ones do. The
    kernel prints numbers in the machine's byte order."""
    with understood("the kernel's list of routes"):
        for line in read_bytes("/proc/thread-self/net/route").decode().splitlines()[1:]:
            device, target, *_, mask = line.split()[:8]
            numbers = [int.from_bytes(int(text, 16).to_bytes(4, sys.byteorder)) for text in (target, mask)]
            if device != "*":
                yield device, IPv4Network((numbers[0], numbers[1].bit_count()))
