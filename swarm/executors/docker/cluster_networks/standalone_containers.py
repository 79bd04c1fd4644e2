"""Discovers standalone containers on cluster networks, such as containers started with `docker run` or `docker compose`.

They are reported to the managers so that every container on the network can resolve their names. Attaching or detaching
a container changes the ports of a bridge, so the engine is queried only when those ports change.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any

from swarm.executors.base import ExecutorError
from swarm.executors.docker.config import LABEL_TASK_ID
from swarm.executors.docker.connection.engine import Engine
from swarm.model.addresses.subnets import NodeNetwork, format_bridge_name
from swarm.model.specs import StandaloneContainer
from swarm.ports.network.devices import TUNNEL, NetworkDevice

STANDALONE_CONTAINERS_MAX = 100
CONTAINER_NAMES_BYTES_MAX = 16 * 1024
"""The maximum total size of the names of all standalone containers. Managers accept a node description of at most 64 KiB."""
NAMES_PER_CONTAINER_MAX = 10
NAME_LENGTH_MAX = 253
SHORT_ID_LENGTH = 12


class StandaloneContainerTracker:
    """Tracks the standalone containers that one engine has attached to cluster networks."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._ports: frozenset[tuple[str, str]] | None = frozenset()
        """The (bridge, port) pairs seen by the last refresh, or None if that refresh failed."""
        self._is_listing_current = True
        self.known: tuple[StandaloneContainer, ...] = ()
        self.changed: Callable[[], None] = lambda: None
        """A callback that is invoked when `known` changes."""

    async def refresh(self, places: Collection[NodeNetwork], devices: Mapping[str, NetworkDevice]) -> None:
        """Query the engine for standalone containers if the bridge ports of these networks have changed."""
        bridges = {format_bridge_name(network.number): network.name for network in places}
        ports = frozenset(
            [
                (device.bridge, device.name)
                for device in devices.values()
                if device.bridge in bridges and device.kind != TUNNEL
            ]
        )
        if ports == self._ports and self._is_listing_current:
            return
        # The engine attaches a container before it lists it, so query twice after each change.
        self._is_listing_current, self._ports = ports == self._ports, ports
        try:
            containers = await self._list_containers(bridges) if ports else []
        except ExecutorError:
            self._ports = None  # forces the next call to retry
            return
        if (reported := tuple(_truncate_container_list(containers))) != self.known:
            self.known = reported
            self.changed()

    async def _list_containers(self, bridges: Mapping[str, str]) -> list[StandaloneContainer]:
        filters = {"network": [*bridges]}
        listed: list[dict[str, Any]] = await self._engine.call(
            lambda api: api.containers(filters=filters), is_read=True
        )
        guests = [container["Id"] for container in listed if LABEL_TASK_ID not in (container.get("Labels") or {})]
        containers: list[StandaloneContainer] = []
        for id in guests[:STANDALONE_CONTAINERS_MAX]:
            containers += _parse_attachments(await self._engine.inspect("container", id), bridges)
        return containers


def _truncate_container_list(containers: Iterable[StandaloneContainer]) -> Iterator[StandaloneContainer]:
    """Yield the containers in sorted order, stopping at the count and size limits of a node description."""
    size = 0
    for guest in sorted(containers, key=lambda guest: (guest.network, guest.id))[:STANDALONE_CONTAINERS_MAX]:
        size += sum(len(name.encode()) for name in guest.names)
        if size > CONTAINER_NAMES_BYTES_MAX:
            return
        yield guest


def _parse_attachments(inspected: Mapping[str, Any], bridges: Mapping[str, str]) -> Iterator[StandaloneContainer]:
    """Yield one entry for each cluster network that the inspected container is attached to."""
    id = inspected["Id"][:SHORT_ID_LENGTH]
    for bridge, endpoint in inspected["NetworkSettings"]["Networks"].items():
        if bridge in bridges and endpoint.get("IPAddress"):
            names = dict.fromkeys((inspected["Name"].lstrip("/"), id, *(endpoint.get("Aliases") or ())))
            fitting = [name for name in names if 0 < len(name) <= NAME_LENGTH_MAX][:NAMES_PER_CONTAINER_MAX]
            address_ipv6 = endpoint.get("GlobalIPv6Address") or ""
            yield StandaloneContainer(id, bridges[bridge], tuple(fitting), endpoint["IPAddress"], address_ipv6)
