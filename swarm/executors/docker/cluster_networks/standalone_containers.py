"""Finds containers on the cluster's networks that are no tasks: those of `docker run` and `docker compose`.

The managers learn of them, so that all containers on the network find them by name. Every container that comes or goes changes
the ports of a bridge. Only then the engine is asked.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any

from swarm.executors.base import ExecutorError
from swarm.executors.docker.config import LABEL_TASK_ID
from swarm.executors.docker.connection.engine import Engine
from swarm.model.addresses.subnets import NetworkPlace, bridge_name
from swarm.model.specs import Guest
from swarm.ports.network.devices import TUNNEL, Device

GUESTS_MAX = 100
NAMES_BYTES_MAX = 16 * 1024
"""Of all of them: managers take a machine's description of 64 KiB at most."""
NAMES_MAX = 10
NAME_LENGTH_MAX = 253
SHORT_ID_LENGTH = 12


class Guests:
    """The guests of one engine."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._ports: frozenset[tuple[str, str]] | None = frozenset()
        """What was connected at the last call."""
        self._is_settled = True
        self.known: tuple[Guest, ...] = ()
        self.changed: Callable[[], None] = lambda: None
        """Called when `known` has changed."""

    async def refresh(self, places: Collection[NetworkPlace], devices: Mapping[str, Device]) -> None:
        """Ask for them if something was connected to one of these networks, or disconnected."""
        bridges = {bridge_name(place.number): place.name for place in places}
        ports = frozenset(
            [
                (device.bridge, device.name)
                for device in devices.values()
                if device.bridge in bridges and device.kind != TUNNEL
            ]
        )
        if ports == self._ports and self._is_settled:
            return
        # An engine connects a container before it lists it. So it is asked twice.
        self._is_settled, self._ports = ports == self._ports, ports
        try:
            found = await self._find(bridges) if ports else []
        except ExecutorError:
            self._ports = None  # the next call asks again
            return
        if (known := tuple(_fitting(found))) != self.known:
            self.known = known
            self.changed()

    async def _find(self, bridges: Mapping[str, str]) -> list[Guest]:
        filters = {"network": [*bridges]}
        listed: list[dict[str, Any]] = await self._engine.call(
            lambda api: api.containers(filters=filters), is_read=True
        )
        guests = [one["Id"] for one in listed if LABEL_TASK_ID not in (one.get("Labels") or {})]
        found: list[Guest] = []
        for id in guests[:GUESTS_MAX]:
            found += _guests(await self._engine.inspect("container", id), bridges)
        return found


def _fitting(guests: Iterable[Guest]) -> Iterator[Guest]:
    """As many as a machine's description has room for, in order."""
    size = 0
    for guest in sorted(guests, key=lambda guest: (guest.network, guest.id))[:GUESTS_MAX]:
        size += sum(len(name.encode()) for name in guest.names)
        if size > NAMES_BYTES_MAX:
            return
        yield guest


def _guests(inspected: Mapping[str, Any], bridges: Mapping[str, str]) -> Iterator[Guest]:
    """A container as a guest of each of its networks."""
    id = inspected["Id"][:SHORT_ID_LENGTH]
    for bridge, endpoint in inspected["NetworkSettings"]["Networks"].items():
        if bridge in bridges and endpoint.get("IPAddress"):
            names = dict.fromkeys((inspected["Name"].lstrip("/"), id, *(endpoint.get("Aliases") or ())))
            fitting = [name for name in names if 0 < len(name) <= NAME_LENGTH_MAX][:NAMES_MAX]
            address_ipv6 = endpoint.get("GlobalIPv6Address") or ""
            yield Guest(id, bridges[bridge], tuple(fitting), endpoint["IPAddress"], address_ipv6)
