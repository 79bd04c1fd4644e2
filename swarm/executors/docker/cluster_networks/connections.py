"""Gives the node access to the TCP connections of the containers on a cluster network."""

from __future__ import annotations

import errno
from collections.abc import Callable, Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import TypeVar, TypeVarTuple

from attrs import evolve

from swarm.executors.base import TemporaryError
from swarm.executors.docker.connection.engine import Engine
from swarm.model.addresses import networks_ipv6
from swarm.model.addresses.subnets import NodeNetwork, format_bridge_name
from swarm.plan.networks.lost_peers import TcpConnection
from swarm.ports import threads
from swarm.ports.published_ports.flows import delete_connection_flows, find_translated_peer
from swarm.ports.system.tcp_connections import (
    abort_connections,
    forget_neighbors,
    is_silent,
    list_connections,
    prompt_connections,
)

Ts = TypeVarTuple("Ts")
T = TypeVar("T")


class DockerConnections:
    """The Docker implementation of `ContainerConnections`."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._pids: dict[int, dict[str, int]] = {}
        """For each network number, the PID of each container by its Docker endpoint ID. A restarted container has a new
        endpoint ID, so its old PID is never used.
        """

    async def list_open(self, place: NodeNetwork) -> Sequence[TcpConnection]:
        network = await self._engine.find("network", format_bridge_name(place.number)) or {}
        known, pids = self._pids.get(place.number, {}), {}
        for container, endpoint in (network.get("Containers") or {}).items():
            if pid := known.get(endpoint["EndpointID"]) or await self._find_pid(container):
                pids[endpoint["EndpointID"]] = pid
        self._pids[place.number] = pids
        return await _run_in_thread(_list_with_peers, place, list(pids.values()))

    async def _find_pid(self, container: str) -> int:
        found = await self._engine.find("container", container)
        return 0 if found is None else int(found["State"]["Pid"])

    async def prompt(self, connections: Sequence[TcpConnection]) -> None:
        await _run_in_thread(_prompt, connections)

    async def is_peer_silent(self, connection: TcpConnection) -> bool:
        return await is_silent(connection.pid, connection.peer)

    async def abort(self, connections: Sequence[TcpConnection]) -> None:
        await _run_in_thread(_abort, connections)


def _list_with_peers(place: NodeNetwork, pids: Sequence[int]) -> list[TcpConnection]:
    """Return the connections of these containers. The peer of a connection to a virtual IP is the task behind it."""
    connections: list[TcpConnection] = []
    for pid in pids:
        with suppress(FileNotFoundError, ProcessLookupError):  # the container has just exited
            connections += list_connections(pid)
    ranges = [ip_network(place.virtual_range)]
    if place.subnet_ipv6:
        ranges.append(ip_network(networks_ipv6.get_virtual_range(place.subnet_ipv6)))
    virtual = {peer for peer in {it.peer for it in connections} if any(ip_address(peer) in it for it in ranges)}
    return [evolve(it, peer=find_translated_peer(it)) if it.peer in virtual else it for it in connections]


def _prompt(connections: Sequence[TcpConnection]) -> None:
    # A container that reuses an IP address has a different MAC address, and its announcement may have been lost while
    # its machine was booting. The kernel would use the old MAC address for up to 53 s. For a connection to a virtual
    # IP, the stale neighbor entry is in the host's namespace (PID 0), because the host forwards the packets.
    peers: dict[int, set[str]] = {}
    for it in connections:
        peers.setdefault(it.pid if it.peer == it.remote[0] else 0, set()).add(it.peer)
    for pid, addresses in peers.items():
        with suppress(OSError):  # the container or the entry is gone
            forget_neighbors(pid, addresses)
    prompt_connections(connections)


def _abort(connections: Sequence[TcpConnection]) -> None:
    # Without its conntrack flow, a connection's next packet reaches another task. That task accepts a SYN and resets
    # anything else, so virtual IPs recover even on a kernel that cannot abort sockets.
    delete_connection_flows([it for it in connections if it.peer != it.remote[0]])
    abort_connections([it for it in connections if not it.retries_soon])


async def _run_in_thread(function: Callable[[*Ts], T], *arguments: *Ts) -> T:
    try:
        return await threads.run_sync(function, *arguments)
    except OSError as error:
        if error.errno == errno.EOPNOTSUPP:
            raise TemporaryError("this kernel cannot abort connections: it lacks CONFIG_INET_DIAG_DESTROY") from None
        raise TemporaryError(f"cannot access the connections of containers: {error}") from None
