"""Determines this host's name and the address at which other hosts reach it."""

from __future__ import annotations

import fcntl
import re
import socket
import struct
import sys
from collections.abc import Iterator, Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Address, ip_address

from swarm.ports.network.tools import translate_parse_errors
from swarm.ports.storage.disk import read_bytes

EXTERNAL_ADDRESSES = ("192.0.2.1", "2001:db8:ffff::1")
"""An IPv4 and an IPv6 address that are reserved for documentation (RFC 5737, RFC 3849). No host owns them, so a route
lookup returns the host's outbound interface.
"""
_GUEST_DEVICE_PATTERN = re.compile(r"(docker|swarm|podman|cni|virbr|lxcbr|lxdbr|incusbr).*|br-[0-9a-f]{12}")
"""Matches the devices that lead only to containers and virtual machines on this host."""
_HOST_LOCAL_RANGES = (IPv4Network("169.254.0.0/16"), IPv4Network("192.0.0.0/29"))
"""IPv4 addresses that an IPv6-only server may have for its own use: link-local ones, and those of 464XLAT (RFC 7335)."""
_IPV6_ADDR_PREFERENCES, _IPV6_PREFER_SRC_PUBLIC = 72, 2
"""The Linux socket option that prefers a stable source address to a temporary one (RFC 5014)."""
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
    return bool(_list_ipv6_addresses())


def _list_ipv6_addresses() -> list[tuple[str, str]]:
    """Return the host's global IPv6 addresses as (device, address) pairs."""
    try:
        lines = [line.split() for line in read_bytes("/proc/thread-self/net/if_inet6").splitlines()]
    except FileNotFoundError:  # the kernel has no IPv6
        return []
    return [
        (fields[-1].decode(errors="replace"), str(IPv6Address(int(fields[0], 16))))
        for fields in lines
        if fields[3:4] == [_GLOBAL_SCOPE]
    ]


def detect_outward_address(previous_address: str, peer_addresses: Sequence[str], *, is_ipv6_only: bool = False) -> str:
    """Return the IP address at which other nodes are most likely to reach this host, or the loopback address if the
    host has no other. The address of a container bridge is never chosen.

    `previous_address` is the result of the previous call, or empty on the first call. It is returned again if the host
    still has that address, or if there is no outbound route (for example, before the network is up).

    Otherwise, the result is the source address of the route to the first remote peer in `peer_addresses` (host:port).
    That route is preferred because, on a multihomed host, the default route may not lead to the peers. The fallbacks
    are the source address of the default route, and then the address of the first interface. They try IPv6 only if the
    host has no IPv4 address, and had none before, so that a late DHCP lease does not move a manager to IPv6.
    """
    interfaces = _list_interface_addresses()
    guest_addresses = {address for device, address in interfaces if _GUEST_DEVICE_PATTERN.fullmatch(device)}

    def is_usable(address: str) -> bool:
        is_wrong_family = is_ipv6_only and ":" not in address
        return bool(address) and address not in guest_addresses and _is_routable(address) and not is_wrong_family

    if is_usable(previous_address) and has_address(previous_address):
        return previous_address
    hosts = [address.rpartition(":")[0].strip("[]") for address in peer_addresses]
    candidates = [source for host in hosts for source in _iter_route_source(host) if source != host]
    for external in sorted(EXTERNAL_ADDRESSES, key=lambda it: (":" in it) != (":" in previous_address)):
        same_family = [address for _, address in interfaces if (":" in address) == (":" in external)]
        candidates += [*_iter_route_source(external), previous_address, *same_family]
    return next(filter(is_usable, candidates), previous_address or _LOOPBACK)


def _is_routable(address: str) -> bool:
    """Return True if `address` is an IP address that another host could use."""
    try:
        parsed = ip_address(address)
    except ValueError:
        return False
    return not (parsed.is_loopback or parsed.is_link_local or any(parsed in it for it in _HOST_LOCAL_RANGES))


def has_address(address: str) -> bool:
    """Return True if this IP address is on one of the host's devices."""
    # The route to a secondary IPv4 address has the primary one as its source. Binding alone would not do either,
    # because `ip_nonlocal_bind` allows any address. But only a local address can be the source of a route.
    if ":" in address:
        return any(address == own for _, own in _list_ipv6_addresses())
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
            probe.connect((address, 9))
    except OSError:
        return False
    return True


def _iter_route_source(host: str) -> Iterator[str]:
    """Yield the source address for packets to `host`, if there is a route. The address is found by connecting a UDP
    socket, which sends no packets. Host names are not resolved.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        socket.inet_pton(family, host)
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            if family == socket.AF_INET6:
                probe.setsockopt(socket.IPPROTO_IPV6, _IPV6_ADDR_PREFERENCES, _IPV6_PREFER_SRC_PUBLIC)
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


def _list_interface_addresses() -> list[tuple[str, str]]:
    """Return each device's first IPv4 address and its global IPv6 addresses, as (device, address) pairs."""
    ipv4 = [(name, get_interface_address(name)) for _, name in socket.if_nameindex()]
    return [pair for pair in ipv4 if pair[1]] + _list_ipv6_addresses()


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
