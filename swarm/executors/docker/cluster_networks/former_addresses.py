"""Gives an exited container its former addresses for its next start. The engine would otherwise choose any free ones."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from operator import methodcaller
from typing import Any

from swarm.executors.docker.connection.engine import Engine
from swarm.model.addresses.subnets import NodeNetwork, format_bridge_name
from swarm.model.objects import TaskAddress


async def request_former_addresses(
    engine: Engine, container_info: Mapping[str, Any], networks: Iterable[NodeNetwork], addresses: Iterable[TaskAddress]
) -> None:
    """Reconnect the container to each cluster network with a static address. Raises the errors of `Engine.call`.

    The engine refuses the start if one of the addresses is taken by then.
    """
    container_id = container_info["Id"]
    bridges = {network.name: format_bridge_name(network.number) for network in networks}
    for former in addresses:
        bridge = bridges[former.network]
        if bridge in container_info["NetworkSettings"]["Networks"]:  # the engine would keep the old settings
            await engine.call(methodcaller("disconnect_container_from_network", container_id, bridge))
        static = {"ipv4_address": former.address, "ipv6_address": former.address_ipv6 or None}
        await engine.call(methodcaller("connect_container_to_network", container_id, bridge, **static))
