"""What this node leaves out of its packet tables: ports that other programs of its machine have, and tasks that do not
accept connections yet.

A task without a health check is announced when it starts, before its program has opened the port. Other nodes use it
from then on, but until it accepts a connection, this node passes what they send to another task. So no client is
refused during an update.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping

import trio

from swarm.model.states import Protocol
from swarm.plan.published_ports.entries import Backend, PortKey, PortMapping
from swarm.ports.published_ports.data_plane import DataPlane

log = logging.getLogger("swarm.mesh")

TRY_S = 0.025
"""Pause between two tries to connect."""
OWN_ADDRESS = "127.0.0.2"
"""The address at which plain processes of this machine are tried. Packets to it are never translated, so they cannot
reach another task of the service."""
PATIENCE_S = 10.0
"""After this time the task is used anyway: its program may refuse connections from its own node on purpose."""


class Claims:
    """Reserves ports through `plane`. Calls `changed` when others are refused than before, for the managers to know."""

    def __init__(self, plane: DataPlane, changed: Callable[[], None]) -> None:
        self._plane = plane
        self._changed = changed
        self._wanted: frozenset[PortKey] | None = frozenset()
        """The ports of the last call. None to ask for them again."""
        self.refused: Mapping[PortKey, str] = {}
        """Ports that another program has, and what the kernel says."""

    def claim(self, wanted: frozenset[PortKey]) -> set[PortKey]:
        """Reserve these ports and no others. Returns those that this node has started or stopped serving."""
        if wanted is self._wanted:
            return set()
        self._wanted = wanted
        before, self.refused = self.refused, self._plane.reserve(wanted)
        for protocol, number in self.refused.keys() - before.keys():
            text = "this node does not answer at port %d/%s, which another program has: %s"
            log.warning(text, number, protocol.value, self.refused[protocol, number])
        changes = set(before.keys() ^ self.refused.keys())
        if changes:
            self._changed()
        return changes

    def try_again(self) -> None:
        """Ask for all ports at the next call: other programs may have ended."""
        self._wanted = None


class Newcomers:
    """This machine's tasks that do not accept connections yet."""

    def __init__(self, plane: DataPlane) -> None:
        self._plane = plane
        self._places: set[tuple[str, PortKey]] = set()
        """IDs of tasks, each with a published port."""

    def add(self, backend: Backend) -> list[PortMapping]:
        """Leave out a new task. Returns its TCP ports; call `accepted` for each."""
        ways = [way for way in backend.ways if way.protocol is Protocol.TCP]
        self._places.update((backend.id, way.key) for way in ways)
        return ways

    def without(self, port: PortKey, backends: Iterable[Backend]) -> list[Backend]:
        """The tasks behind this port that are not left out."""
        return [backend for backend in backends if (backend.id, port) not in self._places]

    def admit(self, backend: Backend, port: PortKey) -> None:
        """No longer leave out the task at this port."""
        self._places.discard((backend.id, port))

    async def accepted(self, backend: Backend, way: PortMapping) -> None:
        """Return once the task accepts connections, or after `PATIENCE_S`."""
        with trio.move_on_after(PATIENCE_S):
            while True:
                if await self._plane.accepts(backend.address or OWN_ADDRESS, way.target):
                    return
                await trio.sleep(TRY_S)
