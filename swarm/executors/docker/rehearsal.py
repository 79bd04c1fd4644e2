"""Confines the containers of a rehearsal to their machine. A container that cannot be confined does not start.

The spec is checked before anything is created, because creating a volume may already call a plugin. The firewall is
checked before each start, because a reboot removes it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Any

import trio

from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.docker.cluster_networks.config import BRIDGE_NAME_OPTION
from swarm.executors.docker.cluster_networks.networks import REPAIR_INTERVAL_S
from swarm.executors.docker.config import LABEL_NODE_ID, JsonObject
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.log_limits import DEFAULT_LOG_OPTIONS, UNBOUNDED_DRIVER
from swarm.executors.docker.sidecars import CONTAINER_MODE_PREFIX
from swarm.model.access.values import ALLOWED_LOG_DRIVERS
from swarm.model.rehearsals import describe_held_task, is_local_volume, list_ways_out
from swarm.model.specs import ContainerSpec
from swarm.model.states import MountType
from swarm.model.volumes.prune_guard import strip_prune_guard
from swarm.ports.network.links import NetworkDevices
from swarm.ports.network.rehearsal_firewall import TABLE, RehearsalFirewall
from swarm.ports.network.tools import LinkError
from swarm.ports.published_ports.table_watcher import NftTableWatcher
from swarm.ports.storage import disk
from swarm.runtime.scope import run_shielded

LOOPBACK_ADDRESS = "127.0.0.1"

log = logging.getLogger("swarm.docker")


def confine_config(config: JsonObject) -> JsonObject:
    """Return a container configuration with which the engine itself exchanges nothing with other machines.

    The engine would send logs to its default log driver, relay published ports, and forward DNS queries to a resolver
    on the host's loopback address. A resolver that the container names is looked for inside the container.
    """
    assert isinstance(config["HostConfig"], dict), "the container configuration must have a HostConfig object"
    host: dict[str, Any] = dict(config["HostConfig"])
    if host.get("LogConfig", {}).get("Type") not in ALLOWED_LOG_DRIVERS:
        host["LogConfig"] = {"Type": UNBOUNDED_DRIVER, "Config": {**DEFAULT_LOG_OPTIONS}}
    if not host["NetworkMode"].startswith((CONTAINER_MODE_PREFIX, "service:")):
        host["Dns"] = [LOOPBACK_ADDRESS]
    if ports := host.get("PortBindings"):
        host["PortBindings"] = {
            port: [{"HostIp": LOOPBACK_ADDRESS, "HostPort": number} for number in sorted({it["HostPort"] for it in to})]
            for port, to in ports.items()
        }
    return {**config, "HostConfig": host}


class RehearsalGuard:
    """Checks and confines the containers of one node. `list_tunnel_ports` returns the ports of its networks."""

    def __init__(self, engine: Engine, links: NetworkDevices, list_tunnel_ports: Callable[[], Collection[int]]) -> None:
        self._engine = engine
        self._links = links
        self._list_tunnel_ports = list_tunnel_ports
        self._firewall = RehearsalFirewall(links)

    async def check_task(self, workload: Workload, spec: ContainerSpec) -> None:
        """Raise `ExecutorError` unless the firewall is enough to confine the task."""
        ways = list_ways_out(workload.spec)
        for mount in () if ways else spec.mounts:
            if mount.type is MountType.BIND and not disk.is_file(mount.source):
                ways.append(f"the bind mount at {mount.target}, which is not a regular file")
            elif mount.type is MountType.VOLUME and mount.source:
                volume = await self._engine.find("volume", mount.source)
                if volume and not is_local_volume(volume.get("Driver") or "", strip_prune_guard(volume.get("Options"))):
                    ways.append(f"volume {mount.source}, which has a driver or options on this machine")
        if ways:
            raise _make_error(workload, describe_held_task(ways))

    async def enclose(self, workload: Workload, container_id: str) -> None:
        """Put the networks of a created container behind the firewall. Raises `ExecutorError` if that is impossible."""
        container = await self._engine.inspect("container", container_id)
        mode = container["HostConfig"]["NetworkMode"]
        if mode.startswith(CONTAINER_MODE_PREFIX):
            # A task of this node was enclosed when it started.
            target = await self._engine.inspect("container", mode.removeprefix(CONTAINER_MODE_PREFIX))
            if (target["Config"].get("Labels") or {}).get(LABEL_NODE_ID) != workload.node_id:
                raise _make_error(workload, describe_held_task([f"the network of container {target['Name']}"]))
            return
        bridges = []
        for name in sorted({mode, *container["NetworkSettings"]["Networks"]} - {"none"}):
            network = await self._engine.inspect("network", name)
            if (network.get("Labels") or {}).get(LABEL_NODE_ID) != workload.node_id:
                raise _make_error(workload, describe_held_task([f"network {name}, which another node created"]))
            bridges.append(network["Options"][BRIDGE_NAME_OPTION])
        if bridges and (reason := await self._try_enclose(bridges)):
            raise _make_error(workload, f"a rehearsal starts no task without its firewall, which failed: {reason}")

    async def _try_enclose(self, bridges: Collection[str]) -> str:
        """Return why the bridges cannot be confined, or an empty string once they are."""
        if reason := self._links.describe_unavailability("ip", "nft"):
            return reason
        try:
            if not self._engine.address.startswith("unix:") or await self._links.is_in_other_namespace(
                self._engine.address
            ):
                return "the Docker Engine does not use this machine's network"
            await self._firewall.enclose(bridges, self._list_tunnel_ports())
        except LinkError as error:
            return str(error)
        return ""

    async def run_repair_loop(self) -> None:
        """Restore the firewall whenever another program removes it, until canceled. The firewall outlives the daemon,
        unless no bridge is left.
        """
        if self._links.describe_unavailability("ip", "nft"):
            return
        try:
            with NftTableWatcher({TABLE}) as watcher:
                while True:
                    await self._repair()
                    with trio.move_on_after(REPAIR_INTERVAL_S):
                        await watcher.wait_for_removal()
        except OSError as error:
            log.error("cannot watch the firewall of the rehearsal: %s", error)
        finally:
            await run_shielded(self._remove_if_unused)

    async def _repair(self) -> None:
        try:
            await self._firewall.enclose((), self._list_tunnel_ports())
        except LinkError as error:
            log.error("cannot restore the firewall of the rehearsal: %s", error)

    async def _remove_if_unused(self) -> None:
        with suppress(LinkError):
            if not await self._firewall.is_in_use():
                await self._firewall.remove()


def _make_error(workload: Workload, text: str) -> ExecutorError:
    """Return the error with which a service's task waits instead of being replaced in vain. A one-off task fails."""
    return (TemporaryError if workload.one_off is None else ExecutorError)(text)
