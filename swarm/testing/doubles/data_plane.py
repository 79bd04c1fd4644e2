"""Packet tables in memory, as the actor `mesh` fills them. They outlive the daemon, as the kernel's do."""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet

import trio
from attrs import define, field

from swarm.plan.published_ports.elements import Content, Element
from swarm.plan.published_ports.entries import PortKey
from swarm.plan.published_ports.stale_flows import Target
from swarm.ports.network.tools import LinkError
from swarm.ports.published_ports.data_plane import MeshPlace


@define
class MemoryDataPlane:
    """See `ports.packets.data_plane.DataPlane`. While `refusing` is set, every change fails with that text."""

    place: MeshPlace | None = None
    """None while the machine has no device and no rules of the mesh."""
    content: dict[Element, str] = field(factory=dict)
    work_s: float = 0.0
    """Virtual seconds that a change takes."""
    refusing: str = ""
    changes: int = 0
    taken: frozenset[PortKey] = frozenset()
    """Ports that other programs have."""
    wanted: frozenset[PortKey] = frozenset()
    """Ports to reserve, and those of them that this node has."""
    reserved: frozenset[PortKey] = frozenset()
    forgotten: set[Target] = field(factory=set)
    silent: set[str] = field(factory=set)
    """Addresses that accept no connections."""
    why_not: str = ""
    problem: str = ""

    def is_possible(self) -> bool:
        return not self.why_not

    async def try_out(self) -> None:
        await trio.lowlevel.checkpoint()

    async def begin(self, place: MeshPlace, content: Content) -> None:
        await self._work()
        self.place, self.content = place, dict(content)

    async def move(self, place: MeshPlace) -> None:
        await self._work()
        self.place = place

    async def change(self, before: Content, after: Content) -> None:
        """As the kernel does, refuses to delete elements that are not there."""
        await self._work()
        if any(self.content.get(element) != value for element, value in before.items()):
            raise LinkError("Could not process rule: No such file or directory")
        self.content = {**{key: value for key, value in self.content.items() if key not in before}, **after}

    def reserve(self, ports: AbstractSet[PortKey]) -> Mapping[PortKey, str]:
        self.wanted = frozenset(ports)
        self.reserved = self.wanted - self.taken
        return self.refused()

    def refused(self) -> Mapping[PortKey, str]:
        return dict.fromkeys(self.wanted & self.taken, "Address already in use")

    async def accepts(self, address: str, port: int) -> bool:
        await trio.lowlevel.checkpoint()
        return address not in self.silent

    async def forget(self, targets: AbstractSet[Target]) -> None:
        await trio.lowlevel.checkpoint()
        self.forgotten |= targets

    async def removed(self) -> None:
        await trio.sleep_forever()

    async def is_whole(self) -> bool:
        await trio.lowlevel.checkpoint()
        return self.place is not None

    async def end(self) -> None:
        if self.place is not None:
            await self._work()
        self.place = None
        self.content.clear()

    async def _work(self) -> None:
        self.changes += 1
        await trio.sleep(self.work_s)
        if self.refusing:
            raise LinkError(self.refusing)
