"""Measures the parts of the host's own network configuration that cluster networks must fit into. Linux only."""

from __future__ import annotations

import socket
from collections.abc import Collection
from contextlib import suppress
from ipaddress import IPv4Network, collapse_addresses
from typing import Protocol

import trio

from swarm.classes import frozen
from swarm.model.addresses.mtu import compute_node_mtu
from swarm.model.addresses.subnets import BRIDGE_NAME_PREFIX, SPECIAL_PURPOSE_RANGES, SUBNET_PREFIX_LENGTH_MIN
from swarm.model.addresses.tunnels import TUNNEL_OVERHEAD_BYTES
from swarm.ports.network.links import IpRoute, NetworkDevices
from swarm.ports.network.machine_net import EXTERNAL_ADDRESSES
from swarm.ports.network.tools import find_tool

ROUTES_MAX = 64
"""The maximum number of subnets that a node reports, since the size of its description is limited."""
_RTMGRP_IPV4_ROUTE = 0x40
_LOOPBACK_DEVICE = "lo"


@frozen
class HostNetworkFacts:
    """The values of `NodeDescription.network_mtu` and `NodeDescription.routes`."""

    mtu: int = 0
    routes: tuple[str, ...] = ()


class HostNetwork(Protocol):
    """The host's own devices and routes."""

    async def measure(self, node_addresses: Collection[str]) -> HostNetworkFacts:
        """Measure the host. `node_addresses` are IP addresses of this node and of others. May raise `LinkError`."""
        ...

    async def wait_for_change(self) -> None:
        """Wait until a route may have changed since the last measurement began."""
        ...

    def close(self) -> None: ...


class SystemHostNetwork:
    """The `HostNetwork` of the network namespace of `links`. Changes are noticed only in this process's namespace."""

    def __init__(self, links: NetworkDevices) -> None:
        self._links = links
        self._changes: socket.socket | None = None

    async def measure(self, node_addresses: Collection[str]) -> HostNetworkFacts:
        self._subscribe()
        devices = await self._links.list_devices()
        names = {name for name, device in devices.items() if not device.addresses.isdisjoint(node_addresses)}
        names |= {await self._links.get_route_device(address) for address in node_addresses}
        names -= {_LOOPBACK_DEVICE, ""}
        for address in EXTERNAL_ADDRESSES:
            names = names or {await self._links.get_route_device(address)} - {""}
        # Whether the tunnels are up would be the wrong test, because the MTU would change at each start of the daemon.
        encryption_bytes = TUNNEL_OVERHEAD_BYTES if find_tool("wg") else 0
        mtu = compute_node_mtu([devices[name].mtu for name in names if name in devices], encryption_bytes)
        return HostNetworkFacts(mtu, summarize_routes(await self._links.list_routes()))

    async def wait_for_change(self) -> None:
        if self._changes is None:
            await trio.sleep_forever()
        else:
            await trio.lowlevel.wait_readable(self._changes)

    def _subscribe(self) -> None:
        """Subscribe to route changes with a new socket, which discards the earlier notifications."""
        self.close()
        with suppress(OSError):
            self._changes = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)
            self._changes.bind((0, _RTMGRP_IPV4_ROUTE))

    def close(self) -> None:
        if self._changes is not None:
            self._changes.close()
            self._changes = None


def summarize_routes(routes: Collection[IpRoute]) -> tuple[str, ...]:
    """Return at most `ROUTES_MAX` subnets that cover the host's own IPv4 routes. If there are more, neighboring routes
    are merged into wider subnets.
    """
    subnets = [IPv4Network(route.to) for route in routes if not route.device.startswith(BRIDGE_NAME_PREFIX)]
    subnets = [
        subnet
        for subnet in subnets
        if subnet.prefixlen >= SUBNET_PREFIX_LENGTH_MIN and not any(map(subnet.overlaps, SPECIAL_PURPOSE_RANGES))
    ]
    for prefix in (32, 24, 16, 12, SUBNET_PREFIX_LENGTH_MIN):
        subnets = list(collapse_addresses(it.supernet(new_prefix=min(prefix, it.prefixlen)) for it in subnets))
        if len(subnets) <= ROUTES_MAX:
            break
    return tuple(map(str, subnets[:ROUTES_MAX]))
