"""Reserves the host ports that are redirected to tasks, so that no other program can use them.

A reserved port is bound but not listened on. Other programs therefore get "address in use", and clients are refused
unless a rule redirects them.

Port 53 is not bound, because the DNS servers for the host and its containers use it on their own addresses, where no
published port is served.
"""

from __future__ import annotations

import errno
import os
import socket
import sys
from collections.abc import Iterator
from collections.abc import Set as AbstractSet
from ipaddress import ip_address
from typing import TypeAlias

from swarm.ports.network.machine_net import get_interface_address
from swarm.ports.network.sockets import close_on_error
from swarm.ports.network.tools import LinkError, translate_parse_errors
from swarm.ports.storage import disk

ProtocolPort: TypeAlias = tuple[str, int]
"""A protocol name and a port number, such as `("tcp", 80)` or `("udp", 53)`."""
_SOCKET_TYPES = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}


DNS_PORT = 53
_LISTENING_STATES = {"tcp": "0A", "udp": "07"}
"""The state of a listening socket in /proc/net, by protocol."""


class HostPortReservations:
    """The ports that this process has reserved. They are released by `reserve(frozenset())`, or when the process exits."""

    def __init__(self) -> None:
        self._sockets: dict[ProtocolPort, socket.socket] = {}
        self._bound_with_reuse: set[ProtocolPort] = set()
        """The ports that were bound with SO_REUSEADDR because earlier connections still used them. Other programs can
        bind such a port too, so each call rebinds it until those connections are gone.
        """

    def reserve(self, ports: AbstractSet[ProtocolPort]) -> dict[ProtocolPort, str]:
        """Reserve exactly these ports. Return the error for each one that failed, usually because another program is
        using it.
        """
        for protocol_port in self._sockets.keys() - ports | self._bound_with_reuse:
            self._sockets.pop(protocol_port).close()
        self._bound_with_reuse.clear()
        refused = {
            protocol_port: self._reserve_port(protocol_port) for protocol_port in sorted(ports - self._sockets.keys())
        }
        return {protocol_port: reason for protocol_port, reason in refused.items() if reason}

    def _reserve_port(self, protocol_port: ProtocolPort) -> str:
        protocol, port = protocol_port
        if port == DNS_PORT:
            try:
                with translate_parse_errors(f"the kernel's list of {protocol} sockets"):
                    return os.strerror(errno.EADDRINUSE) if _has_other_dns_server(protocol) else ""
            except LinkError as error:
                return str(error)
        try:
            self._sockets[protocol_port] = _bind_port(protocol_port, reuse_address=False)
        except OSError as error:
            if protocol != "tcp" or error.errno != errno.EADDRINUSE:
                return str(error.strerror)
        else:
            return ""
        # The port may be held only by lingering connections, which SO_REUSEADDR ignores.
        try:
            self._sockets[protocol_port] = _bind_port(protocol_port, reuse_address=True)
        except OSError as error:
            return str(error.strerror)
        self._bound_with_reuse.add(protocol_port)
        return ""


def is_mesh_port_taken(protocol_port: ProtocolPort) -> bool:
    """Return True if the routing mesh could not reserve the port, because another program is using it."""
    reservations = HostPortReservations()
    refusal = reservations.reserve({protocol_port}).get(protocol_port)
    reservations.reserve(frozenset())
    return refusal == os.strerror(errno.EADDRINUSE)


def _bind_port(protocol_port: ProtocolPort, reuse_address: bool) -> socket.socket:
    """Return a socket bound to the port on all IPv4 addresses, which also blocks dual-stack listeners."""
    protocol, port = protocol_port
    with close_on_error(socket.socket(socket.AF_INET, _SOCKET_TYPES[protocol])) as bound:
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, reuse_address)
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 0)  # incoming datagrams are never read
        bound.bind(("0.0.0.0", port))
    return bound


def _has_other_dns_server(protocol: str) -> bool:
    """Return True if another DNS server is listening on this host's port 53. The systemd resolver and the cluster's own
    DNS servers for containers are not counted.
    """
    names = [name for _, name in socket.if_nameindex() if name.startswith("swarm-")]
    own_addresses = {get_interface_address(name) for name in names}
    return any(
        address not in own_addresses and (address == "127.0.0.1" or not address.startswith("127."))
        for address in _iter_dns_listeners(protocol)
    )


def _iter_dns_listeners(protocol: str) -> Iterator[str]:
    """Yield the addresses on which port 53 is open. The kernel prints them as 32-bit words in host byte order."""
    for name in (protocol, f"{protocol}6"):
        path = f"/proc/thread-self/net/{name}"
        for line in disk.read_bytes(path).decode().splitlines()[1:] if disk.is_file(path) else ():
            _, local, _, state = line.split()[:4]
            address, _, port = local.partition(":")
            if int(port, 16) == DNS_PORT and state == _LISTENING_STATES[protocol]:
                words = [
                    int(address[offset : offset + 8], 16).to_bytes(4, sys.byteorder)
                    for offset in range(0, len(address), 8)
                ]
                yield str(ip_address(b"".join(words)))
