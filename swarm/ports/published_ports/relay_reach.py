"""Finds the nodes whose hidden ports this node's userspace relay cannot reach. Hidden ports are the routing mesh ports
through which the proxies reach routed services.

A node accepts a relay's connections only over IPv4, and only if no router has decremented the packets' TTL. The routing
table does not show whether that happens, because some gateways in cloud networks leave the TTL unchanged. A node behind
a gateway is therefore probed until it has accepted one connection.
"""

from __future__ import annotations

import socket
from collections.abc import Mapping, Sequence
from contextlib import suppress

import trio

from swarm.ports.published_ports.relay import connect_to_hidden_port

PROBE_TIMEOUT_S = 1.0
"""Seconds that a node has to accept a probe."""


class RelayReachability:
    """The results of the relay's probes of other nodes."""

    def __init__(self) -> None:
        self.unreachable_hosts: set[str] = set()
        self._reachable_hosts: set[str] = set()
        self._rounds = 0

    async def probe_hosts(self, ports_by_host: Mapping[str, Sequence[int]]) -> None:
        """Probe each host that is not yet known to be reachable, at one of its hidden ports."""
        self._rounds += 1
        self._reachable_hosts &= ports_by_host.keys()
        async with trio.open_nursery() as nursery:
            for host in ports_by_host.keys() - self._reachable_hosts:
                # Try the next port in each round, since the task behind any one port may not be listening.
                ports = ports_by_host[host]
                nursery.start_soon(self._probe_host, host, ports[self._rounds % len(ports)])
        self.unreachable_hosts = ports_by_host.keys() - self._reachable_hosts

    async def _probe_host(self, host: str, port: int) -> None:
        if ":" in host:
            return
        with trio.move_on_after(PROBE_TIMEOUT_S), suppress(OSError):
            if not _is_on_link(host, port):
                await (await connect_to_hidden_port(host, port)).aclose()
            self._reachable_hosts.add(host)


def _is_on_link(host: str, port: int) -> bool:
    """Return True if this host reaches the IPv4 address without a gateway. No packet is sent."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_DONTROUTE, True)
        return probe.connect_ex((host, port)) == 0
