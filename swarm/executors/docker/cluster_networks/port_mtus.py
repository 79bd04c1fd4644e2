"""Gives all ports of a network's bridge the network's MTU, while their containers keep running.

The engine cannot change the MTU of an existing network, and gives the original value to each new container. A container
is therefore corrected in its own network namespace. The host's end of its link is changed last, so a port that has the
right MTU shows that its container has it too.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

from swarm.executors.docker.cluster_networks.config import get_tunnel_names
from swarm.executors.docker.connection.engine import Engine
from swarm.model.addresses.mtu import limit_mtu
from swarm.model.addresses.subnets import NodeNetwork, format_bridge_name
from swarm.ports.network.devices import NetworkDevice
from swarm.ports.network.links import NetworkDevices
from swarm.ports.network.tools import LinkError
from swarm.ports.system.netns_probe import open_socket_in_namespace


def choose_mtu(network: NodeNetwork, devices: Mapping[str, NetworkDevice]) -> int:
    """Return the MTU on which the nodes agree, or else that of the network's tunnel, or else 0.

    A tunnel that is not attached to the bridge does not count: it may be left from an earlier network with this number.
    """
    if network.shared_mtu:
        return limit_mtu(network, network.shared_mtu)
    tunnels = [devices[name] for name in get_tunnel_names(network.number) if name in devices]
    mtu = next((tunnel.mtu for tunnel in tunnels if tunnel.bridge == format_bridge_name(network.number)), 0)
    return min(mtu, network.mtu or mtu)


class PortMtus:
    """Corrects the MTUs of the bridges' ports."""

    def __init__(self, engine: Engine, links: NetworkDevices) -> None:
        self._engine = engine
        self._links = links
        self._port_indexes: dict[int, dict[str, int]] = {}
        """For each network number, the index of the port of each engine endpoint that has been looked up."""

    async def align(self, network: NodeNetwork, devices: Mapping[str, NetworkDevice]) -> None:
        """Correct the bridge and all of its ports. If a container cannot be corrected, raise `LinkError` at the end."""
        mtu, bridge = choose_mtu(network, devices), format_bridge_name(network.number)
        wrong = [it for it in devices.values() if bridge in (it.name, it.bridge) and mtu not in (0, it.mtu)]
        own_names = (bridge, *get_tunnel_names(network.number))
        for device in wrong:
            if device.name in own_names:
                await self._links.set_mtu(device, mtu)
        if ports := {device.index: device for device in wrong if device.name not in own_names}:
            await self._align_containers(network.number, ports, mtu)

    def forget(self, network_number: int) -> None:
        self._port_indexes.pop(network_number, None)

    async def _align_containers(self, network_number: int, ports: Mapping[int, NetworkDevice], mtu: int) -> None:
        found = await self._engine.find("network", format_bridge_name(network_number))
        endpoints: dict[str, dict[str, Any]] = (found or {}).get("Containers") or {}
        known, indexes, problems = self._port_indexes.get(network_number, {}), {}, []
        for container, endpoint in endpoints.items():
            index = known.get(endpoint["EndpointID"], 0)
            if not index or index in ports:
                try:
                    index = await self._align_container(container, endpoint["IPv4Address"], ports, mtu)
                except LinkError as error:
                    problems.append(f"cannot set the MTU of container {endpoint['Name']} to {mtu}: {error}")
            indexes[endpoint["EndpointID"]] = index
        self._port_indexes[network_number] = indexes
        if problems:
            raise LinkError(problems[0])

    async def _align_container(self, container: str, address: str, ports: Mapping[int, NetworkDevice], mtu: int) -> int:
        """Correct the container's link if it ends in one of `ports`. Return the index of the host's end of the link, or
        0 if the container is not running.
        """
        found = await self._engine.find("container", container)
        if found is None or not found["State"]["Pid"]:
            return 0
        inside = NetworkDevices(open_socket=partial(open_socket_in_namespace, found["State"]["Pid"]))
        for device in (await inside.list_devices()).values():
            if address.partition("/")[0] in device.addresses:
                if device.peer_index in ports:
                    await inside.set_mtu(device, mtu)
                    await self._links.set_mtu(ports[device.peer_index], mtu)
                return device.peer_index
        return 0
