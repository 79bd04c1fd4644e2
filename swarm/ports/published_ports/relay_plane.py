"""The data plane of a node that may not change its machine's rules: the relay forwards clients to other nodes."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from collections.abc import Set as AbstractSet

import trio

from swarm.model.states import Protocol
from swarm.plan.published_ports.elements import Content, Element
from swarm.plan.published_ports.entries import PortKey
from swarm.plan.published_ports.relay_targets import relayed
from swarm.plan.published_ports.stale_flows import Target
from swarm.ports.published_ports.data_plane import MeshPlace
from swarm.ports.published_ports.relay_process import RelayProcess
from swarm.ports.published_ports.reservations import Place

log = logging.getLogger("swarm.mesh")


class RelayPlane:
    """See `data_plane.py`."""

    def __init__(self) -> None:
        self.why_not = "a relay forwards clients to other nodes"
        self.problem = ""
        self._relay = RelayProcess()
        self._place: MeshPlace | None = None
        self._content: dict[Element, str] = {}
        self._refused: dict[Place, str] = {}
        """Ports that this process cannot serve, and why."""
        self._leading = trio.Lock()

    async def try_out(self) -> None:
        """It takes no rights."""
        await trio.lowlevel.checkpoint()

    async def begin(self, place: MeshPlace, content: Content) -> None:
        self._place, self._content = place, dict(content)
        await self._lead()

    async def move(self, place: MeshPlace) -> None:
        self._place = place
        await self._lead()

    async def change(self, before: Content, after: Content) -> None:
        for element in before:
            self._content.pop(element, None)
        self._content.update(after)
        await self._lead()

    def reserve(self, ports: AbstractSet[PortKey]) -> Mapping[PortKey, str]:
        """The relay binds the ports itself."""
        return {}

    def refused(self) -> Mapping[PortKey, str]:
        return {(Protocol(protocol), port): why for (protocol, port), why in self._refused.items()}

    async def accepts(self, address: str, port: int) -> bool:
        """No task of this node serves published ports."""
        await trio.lowlevel.checkpoint()
        return True

    async def forget(self, targets: AbstractSet[Target]) -> None:
        """The relay follows the content."""
        await trio.lowlevel.checkpoint()

    async def removed(self) -> None:
        await trio.sleep_forever()

    async def is_whole(self) -> bool:
        if self._refused:
            await self._lead()
        return await self._relay.is_alive()

    async def end(self) -> None:
        self._place, self._refused = None, {}
        self._content.clear()
        await self._relay.close()

    async def _lead(self) -> None:
        """Serve the present content. A port that cannot be had keeps none of the others waiting."""
        async with self._leading:
            if self._place is None:
                return  # the mesh has ended in the meantime
            before = self._refused
            self._refused = await self._relay.lead(relayed(self._place.me, self._place.hosts, self._content))
        for protocol, port in sorted(self._refused.keys() - before.keys()):
            log.warning("this node does not answer at port %d/%s: %s", port, protocol, self._refused[protocol, port])
