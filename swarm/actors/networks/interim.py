"""Answers the containers' DNS queries from the last known name table while the node's daemon is away.

    python -m swarm.actors.networks.interim STATE_DIR DESCRIPTOR...    # started by `ports/system/dns_handover.py`

The process exits when the next daemon has taken over, or when it is no longer needed. It imports everything before it
reports that it is ready, because the package may be replaced or removed afterward.
"""

from __future__ import annotations

import sys
from collections.abc import Collection
from pathlib import Path

import trio

import swarm.executors.docker.connection.client  # noqa: F401
from swarm.actors.networks.journal import decode_journal
from swarm.actors.networks.resolver import Resolver
from swarm.executors.base import ExecutorError
from swarm.executors.docker.cluster_networks.dns_clients import DnsClientCache
from swarm.executors.docker.connection.engine import Engine
from swarm.model.addresses.subnets import format_bridge_name
from swarm.ports import threads
from swarm.ports.entropy import SystemEntropy
from swarm.ports.network.dns_net import SystemDnsNet
from swarm.ports.network.sockets import get_listener_pid
from swarm.ports.storage import disk
from swarm.ports.storage.paths import NODE_FILE, SOCKET_NAME
from swarm.ports.system.dns_handover import ResolverResources, adopt_descriptors, report_ready, serve_daemon

NODE_CHECK_INTERVAL_S = 1.0
ENGINE_CHECK_INTERVAL_S = 5.0


class InterimResolver:
    """The DNS server of a node whose daemon is away."""

    def __init__(self, state_dir: Path, resources: ResolverResources) -> None:
        self._state_dir = state_dir
        self._resources = resources
        self._settings, self._table = decode_journal(resources.journal.iter_records())
        self._engine = Engine({"DOCKER_HOST": f"unix://{self._settings.engine_socket}"})
        self._connected_daemons = 0
        self._is_done = trio.Event()

    async def run(self, listener: trio.socket.SocketType) -> None:
        """Answer queries until the process should exit."""
        gateways = {gateway.address: gateway for gateway in self._resources.gateways}
        networks = [state.place for state in self._table.all() if state.place.gateway in gateways]
        net = SystemDnsNet(open_gateway=lambda address: gateways[address].duplicate())
        resolver = Resolver(net, SystemEntropy(), forwards=self._settings.forwards)
        clients = DnsClientCache(self._engine)
        async with trio.open_nursery() as nursery:
            for network in networks:
                nursery.start_soon(resolver.serve, network, self._table, clients.find)
            nursery.start_soon(self._accept_daemons, listener, nursery)
            nursery.start_soon(self._watch_node)
            nursery.start_soon(self._watch_containers, [network.number for network in networks])
            report_ready()
            await self._is_done.wait()
            await net.drain()
            nursery.cancel_scope.cancel()

    async def _accept_daemons(self, listener: trio.socket.SocketType, nursery: trio.Nursery) -> None:
        with listener:
            while True:
                connection, _ = await listener.accept()
                nursery.start_soon(self._serve_daemon, connection)

    async def _serve_daemon(self, connection: trio.socket.SocketType) -> None:
        self._connected_daemons += 1
        if await serve_daemon(connection, self._resources):
            self._is_done.set()
        self._connected_daemons -= 1

    async def _watch_node(self) -> None:
        """Finish when the node has been deleted, or is run by a daemon that will not take over.

        A daemon connects to this process before it opens its own socket. One that does not is from an older release, and
        needs the gateways' ports for itself.
        """
        was_ignored = False
        while disk.is_file(str(self._state_dir / NODE_FILE)):
            is_ignored = not self._connected_daemons and await self._has_new_daemon()
            if is_ignored and was_ignored:  # The first time, the daemon's connection may not have been accepted yet.
                break
            was_ignored = is_ignored
            await trio.sleep(NODE_CHECK_INTERVAL_S)
        self._is_done.set()

    async def _has_new_daemon(self) -> bool:
        pid = await threads.run_sync(
            get_listener_pid, f"unix://{self._state_dir / SOCKET_NAME}", abandon_on_cancel=True
        )
        return pid not in (0, self._settings.daemon_pid)

    async def _watch_containers(self, network_numbers: Collection[int]) -> None:
        """Finish when no container is left to ask, unless a daemon is about to take over."""
        is_needed = True
        while is_needed:
            await trio.sleep(ENGINE_CHECK_INTERVAL_S)
            is_needed = await self._may_have_containers(network_numbers) or self._connected_daemons > 0
        self._is_done.set()

    async def _may_have_containers(self, network_numbers: Collection[int]) -> bool:
        try:
            for number in network_numbers:
                network = await self._engine.find("network", format_bridge_name(number))
                if network is not None and network["Containers"]:
                    return True
        except ExecutorError:  # Containers can keep running without their engine.
            return True
        return False


async def _main(state_dir: str, descriptors: list[str]) -> None:
    listener, resources = adopt_descriptors(descriptors)
    await InterimResolver(Path(state_dir), resources).run(listener)


if __name__ == "__main__":
    trio.run(_main, sys.argv[1], sys.argv[2:])
