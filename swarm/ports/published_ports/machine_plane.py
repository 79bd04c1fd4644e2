"""Published ports on a real machine: by its packet tables if it takes them, else by the relay."""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet

from swarm.plan.published_ports.elements import Content
from swarm.plan.published_ports.entries import PortKey
from swarm.plan.published_ports.stale_flows import Target
from swarm.ports.published_ports.data_plane import DataPlane, MeshPlace
from swarm.ports.published_ports.relay_plane import RelayPlane
from swarm.ports.published_ports.system_plane import SystemDataPlane


class MachinePlane:
    """See `data_plane.py`. The relay gives way to the tables at the next `begin` after `try_out` has succeeded, since
    somebody may have installed what was missing."""

    def __init__(self) -> None:
        self.problem = ""
        self._tables, self._relay = SystemDataPlane(), RelayPlane()
        self._begun: DataPlane | None = None

    @property
    def why_not(self) -> str:
        return self._tables.why_not

    @property
    def _best(self) -> DataPlane:
        return self._relay if self.why_not else self._tables

    @property
    def _now(self) -> DataPlane:
        return self._begun or self._best

    async def try_out(self) -> None:
        await self._tables.try_out()

    async def begin(self, place: MeshPlace, content: Content) -> None:
        if self._begun not in (None, self._best):
            await self._now.end()
        self._begun = self._best
        await self._begun.begin(place, content)

    async def move(self, place: MeshPlace) -> None:
        await self._now.move(place)

    async def change(self, before: Content, after: Content) -> None:
        await self._now.change(before, after)

    def reserve(self, ports: AbstractSet[PortKey]) -> Mapping[PortKey, str]:
        return self._now.reserve(ports)

    def refused(self) -> Mapping[PortKey, str]:
        return self._now.refused()

    async def accepts(self, address: str, port: int) -> bool:
        return await self._now.accepts(address, port)

    async def forget(self, targets: AbstractSet[Target]) -> None:
        await self._now.forget(targets)

    async def removed(self) -> None:
        await self._now.removed()

    async def is_whole(self) -> bool:
        return self._now is self._best and await self._now.is_whole()

    async def end(self) -> None:
        await self._now.end()
        self._begun = None
