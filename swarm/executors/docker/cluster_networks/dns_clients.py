"""Asks the engine which container has sent a DNS query, and for its DNS settings.

A gateway sees only an address. The engine knows whose it is even before the container's program starts. The answer is
cached until the container ends, since programs ask for names all the time. If the end is not reported, it is kept for
`KNOWN_S`.
"""

from __future__ import annotations

from ipaddress import ip_interface
from typing import Any

import trio
from attrs import frozen

from swarm.executors.base import ExecutorError
from swarm.executors.capabilities import Asker
from swarm.executors.docker.config import LABEL_STACK
from swarm.executors.docker.connection.engine import Engine
from swarm.model.addresses.subnets import BRIDGE_PREFIX, bridge_name
from swarm.model.labels import STACK_LABEL

KNOWN_S = 60.0
UNKNOWN_S = 1.0
"""Seconds before the engine is asked again about an address that it did not know. Containers of other nodes may ask
here too."""
FIND_S = 1.0
"""Seconds to wait for the engine. If it is busy for longer, names are resolved without it."""
KNOWN_MAX = 4_096
"""As many as a full /20 of containers. Beyond that, the cache is cleared."""


@frozen
class _Known:
    asker: Asker | None
    """None when no container has the address, or the engine does not say which."""
    container: str
    until: float


class Askers:
    """The containers of one engine that have asked for names."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._known: dict[tuple[int, str], _Known] = {}
        self._one_by_one = trio.Lock()
        """Allows one request at a time, so that containers that ask for many names do not block the engine for
        tasks."""

    async def find(self, number: int, address: str) -> Asker | None:
        """See `executors.abilities.KnowsAskers`."""
        known = self._recall(number, address)
        if known is None:
            with trio.move_on_after(FIND_S):
                async with self._one_by_one:
                    known = self._recall(number, address)  # another caller may have asked in the meantime
                    if known is None:
                        known = await self._learn(number, address)
                        self._known[number, address] = known
        return None if known is None else known.asker

    def _recall(self, number: int, address: str) -> _Known | None:
        known = self._known.get((number, address))
        return known if known is not None and trio.current_time() < known.until else None

    async def _learn(self, number: int, address: str) -> _Known:
        if len(self._known) >= KNOWN_MAX:
            self._known.clear()
        try:
            container = await self._container_at(number, address)
            found = await self._engine.inspect("container", container)
        except ExecutorError:
            return _Known(None, "", trio.current_time() + UNKNOWN_S)
        return _Known(asker_of(found), container, trio.current_time() + KNOWN_S)

    async def process_on(self, number: int) -> tuple[int, str]:
        """See `executors.abilities.SeesAsContainers`."""
        try:
            network = await self._engine.inspect("network", bridge_name(number))
            gateway = next(each["Gateway"] for each in network["IPAM"]["Config"] if ":" not in each["Gateway"])
            for container in network["Containers"]:
                found = await self._engine.inspect("container", container)
                if pid := int(found["State"]["Pid"]):
                    return pid, gateway
        except ExecutorError:
            pass
        return 0, ""

    def ended(self, container: str) -> None:
        """Forget the container's addresses, which another one may get at any moment."""
        for key in [key for key, known in self._known.items() if known.container == container]:
            del self._known[key]

    async def _container_at(self, number: int, address: str) -> str:
        network = await self._engine.inspect("network", bridge_name(number))
        for container, endpoint in network["Containers"].items():
            if endpoint["IPv4Address"] and str(ip_interface(endpoint["IPv4Address"]).ip) == address:
                return str(container)
        raise ExecutorError(f"no container has {address}")


def asker_of(found: dict[str, Any]) -> Asker:
    names = found["NetworkSettings"]["Networks"]
    numbers = (name.removeprefix(BRIDGE_PREFIX) for name in names if name.startswith(BRIDGE_PREFIX))
    host, labels = found["HostConfig"], found["Config"].get("Labels") or {}
    return Asker(
        frozenset(int(number) for number in numbers if number.isdecimal()),
        tuple(host.get("Dns") or ()),
        tuple(host.get("DnsSearch") or ()),
        labels.get(LABEL_STACK) or labels.get(STACK_LABEL, ""),
    )
