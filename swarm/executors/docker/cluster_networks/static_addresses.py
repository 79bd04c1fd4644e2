"""Starts a container at addresses that were chosen beforehand and written to its /etc/hosts. See `hosts_file.py`.

The engine remains the only record of which addresses are in use. It refuses to start a container at an address that is
taken, and the start is then repeated with other addresses.
"""

from __future__ import annotations

from collections.abc import Mapping
from operator import methodcaller
from typing import Any

from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.docker.cluster_networks.config import rank_networks
from swarm.executors.docker.cluster_networks.hosts_file import build_hosts_file, choose_free_address
from swarm.executors.docker.connection.engine import Engine, EngineRefused
from swarm.executors.docker.inspection import CREATED_STATE, get_container_root_ids
from swarm.model.addresses.subnets import format_bridge_name
from swarm.model.ids import TaskId
from swarm.model.specs import ContainerSpec
from swarm.ports.storage import disk

ADDRESS_TAKEN_MESSAGE = "Address already in use"
"""The engine's error text for a container address that is taken. Its text for a host port is in lowercase."""
START_ATTEMPTS_MAX = 8
"""The number of addresses to try on each network. An attempt fails only if it loses a race with another container, or
if the engine has leaked the address.
"""
HOSTS_FILE_MODE = 0o644


class StaticAddressStarter:
    """Starts the containers that need an /etc/hosts from this node, and keeps those files in `directory`."""

    def __init__(self, engine: Engine, directory: str) -> None:
        self._engine = engine
        self._directory = directory
        self._claims: dict[str, list[str]] = {}
        """The addresses of the containers that are starting, which the engine may not list yet, by container ID."""

    def get_hosts_path(self, task_id: TaskId) -> str:
        """Return the path of the task's hosts file on this node."""
        return f"{self._directory}/hosts-{task_id}"

    def write_hosts_file(self, task_id: TaskId, text: str) -> None:
        """Create or replace the task's hosts file."""
        disk.make_directory(self._directory)
        disk.replace_bytes(self.get_hosts_path(task_id), text.encode(), mode=HOSTS_FILE_MODE)

    def remove_hosts_file(self, task_id: TaskId) -> None:
        """Remove the task's hosts file, if it has one."""
        if disk.has_entry(self.get_hosts_path(task_id)):
            disk.remove_tree(self.get_hosts_path(task_id))

    async def start(self, workload: Workload, spec: ContainerSpec, container_id: str) -> None:
        """Give a created container its addresses and its hosts file, and start it. Raises the errors of `Engine.call`."""
        root_ids = get_container_root_ids(await self._engine.call(lambda api: api.info(), is_read=True))
        refused: list[str] = []
        try:
            for attempt in range(1, START_ATTEMPTS_MAX + 1):
                container_info = await self._engine.inspect("container", container_id)
                if container_info["State"]["Status"] != CREATED_STATE:
                    return  # an earlier start that timed out has taken effect
                addresses = await self._assign_addresses(workload, container_info, refused)
                self.write_hosts_file(workload.task_id, build_hosts_file(spec, container_id, addresses))
                if root_ids != (0, 0):
                    disk.change_owner(self.get_hosts_path(workload.task_id), *root_ids)
                try:
                    await self._engine.call(methodcaller("start", container_id), failing_is_final=True)
                    return
                except EngineRefused as error:
                    if ADDRESS_TAKEN_MESSAGE not in str(error) or attempt == START_ATTEMPTS_MAX:
                        raise
                    refused += addresses
        finally:
            self._claims.pop(container_id, None)

    async def _assign_addresses(
        self, workload: Workload, container_info: Mapping[str, Any], refused: list[str]
    ) -> list[str]:
        """Configure a free address on each of the container's networks. Return the addresses, with the routing mesh's
        first.

        The engine does not say which address it refused, so one in `refused` is used again if no other is free.
        """
        names = {format_bridge_name(network.number): network.name for network in workload.networks}
        container_id = container_info["Id"]
        addresses = self._claims[container_id] = []
        for bridge in rank_networks(names, workload.networks):
            # Read the claims on both sides of the inspection, since containers begin and finish starting meanwhile.
            claimed = self._list_claims()
            found = await self._engine.find("network", bridge)
            if found is None:
                raise TemporaryError(f"network {names[bridge]} was removed outside of swarm")
            claimed |= self._list_claims()
            untried = choose_free_address(found, claimed.union(refused), container_id)
            address = untried or choose_free_address(found, claimed, container_id)
            if not address:
                raise ExecutorError(
                    f"cannot start the container: network {names[bridge]} has no free address on this node; "
                    "run fewer tasks on the node, or use a network with a larger `--subnet`"
                )
            addresses.append(address)
            if bridge in container_info["NetworkSettings"]["Networks"]:  # the engine would keep the old settings
                await self._engine.call(methodcaller("disconnect_container_from_network", container_id, bridge))
            connect = methodcaller("connect_container_to_network", container_id, bridge, ipv4_address=address)
            await self._engine.call(connect, failing_is_final=True)
        return addresses

    def _list_claims(self) -> set[str]:
        return {address for addresses in self._claims.values() for address in addresses}
