"""Reserves ports of this machine whose packets are redirected to tasks, so that no other program uses them.

A reserved port is bound, but no socket listens on it. So other programs get "address in use", and clients are refused
if no rule redirects them.

Port 53 is not bound: name servers for the machine itself and for its containers have it at addresses of their own, where
no published port is served.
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

from swarm.ports.network.machine_net import interface_address
from swarm.ports.network.sockets import closed_on_error
from swarm.ports.network.tools import LinkError, understood
from swarm.ports.storage import disk

Place: TypeAlias = tuple[str, int]
"""`("tcp", 80)` or `("udp", 53)`."""
_KINDS = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}


DNS_PORT = 53
_RECEIVING = {"tcp": "0A", "udp": "07"}
"""States of sockets that clients can reach, in the kernel's lists."""


class Reservations:
    """The ports that this process has reserved. They are free again after `keep(frozenset())`, or when it ends."""

    def __init__(self) -> None:
        self._held: dict[Place, socket.socket] = {}
        self._loose: set[Place] = set()
        """Ports that were bound while earlier connections still used them. Until these have ended, other programs may
        bind the port too, so each call binds it again."""

    def keep(self, wanted: AbstractSet[Place]) -> dict[Place, str]:
        """Reserve these ports and no others. Returns the error for each one that failed, usually because another
        program has it."""
        for place in self._held.keys() - wanted | self._loose:
            self._held.pop(place).close()
        self._loose.clear()
        refused = {place: self._take(place) for place in sorted(wanted - self._held.keys())}
        return {place: why for place, why in refused.items() if why}

    def _take(self, place: Place) -> str:
        protocol, port = place
        if port == DNS_PORT:
            try:
                with understood(f"the kernel's list of {protocol} sockets"):
                    return os.strerror(errno.EADDRINUSE) if _has_name_server(protocol) else ""
            except LinkError as error:
                return str(error)
        try:
            self._held[place] = _bound(place, is_loose=False)
        except OSError as error:
            if protocol != "tcp" or error.errno != errno.EADDRINUSE:
                return str(error.strerror)
        else:
            return ""
        try:
            self._held[place] = _bound(place, is_loose=True)
        except OSError as error:
            return str(error.strerror)
        self._loose.add(place)
        return ""


def _bound(place: Place, is_loose: bool) -> socket.socket:
    """A socket that is bound to all IPv4 addresses. Programs that want the port for both IPv4 and IPv6 are refused
    too."""
    protocol, port = place
    with closed_on_error(socket.socket(socket.AF_INET, _KINDS[protocol])) as bound:
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, is_loose)
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 0)  # arriving datagrams are never read
        bound.bind(("0.0.0.0", port))
    return bound


def _has_name_server(protocol: str) -> bool:
    """Whether a program answers at this machine's port 53, other than systemd's resolver and those for containers."""
    names = [name for _, name in socket.if_nameindex() if name.startswith("swarm-")]
    apart = {interface_address(name) for name in names}
    return any(
        address not in apart and (address == "127.0.0.1" or not address.startswith("127."))
        for address in _name_servers(protocol)
    )


def _name_servers(protocol: str) -> Iterator[str]:
    """The addresses at which port 53 is open. The kernel prints them in words of the machine's byte order."""
    for name in (protocol, f"{protocol}6"):
        path = f"/proc/thread-self/net/{name}"
        for line in disk.read_bytes(path).decode().splitlines()[1:] if disk.is_file(path) else ():
            _, local, _, state = line.split()[:4]
            address, _, port = local.partition(":")
            if int(port, 16) == DNS_PORT and state == _RECEIVING[protocol]:
                words = [int(address[at : at + 8], 16).to_bytes(4, sys.byteorder) for at in range(0, len(address), 8)]
                yield str(ip_address(b"".join(words)))
