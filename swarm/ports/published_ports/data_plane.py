"""The port through which the actor `mesh` changes the machine: a device, routes and packet tables."""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from typing import Protocol

from attrs import field, frozen

from swarm.model.addresses.subnets import VXLAN_PORT
from swarm.model.ids import NodeNumber
from swarm.plan.published_ports.elements import Content
from swarm.plan.published_ports.entries import PortKey
from swarm.plan.published_ports.stale_flows import Target
from swarm.ports.network.tools import LinkError


@frozen
class MeshPlace:
    """This node's place on the mesh."""

    me: NodeNumber
    hosts: Mapping[NodeNumber, str]
    """Each node's IP address."""
    port: int = VXLAN_PORT
    """UDP port of the packets between nodes."""
    inside: Mapping[NodeNumber, str] = field(factory=dict)
    """The addresses in encrypted tunnels of those nodes that are reached through one."""

    @property
    def here(self) -> frozenset[NodeNumber]:
        """The nodes of this machine. One of them serves the mesh for all of them, and reaches their tasks directly."""
        own = self.hosts.get(self.me)
        return frozenset([self.me, *(number for number, host in self.hosts.items() if host == own)])

    @property
    def may_share_machine(self) -> bool:
        """Whether this cluster has other nodes on the machine, as far as known."""
        return self.me not in self.hosts or len(self.here) > 1


class ServedByAnother(LinkError):
    """Another node of this machine serves the mesh. The text explains the rare case that it belongs to another
    cluster."""


class DataPlane(Protocol):
    """Every method may be repeated, also after an earlier call was cancelled. All raise `LinkError`."""

    problem: str
    """What has failed for some time; empty when all is well. Only the actor `mesh` changes it."""

    @property
    def why_not(self) -> str:
        """Why other nodes cannot reach tasks here, and what helps; empty when they can."""
        ...

    async def try_out(self) -> None:
        """Renew `why_not`. Everything that this needs is removed again."""
        ...

    async def begin(self, place: MeshPlace, content: Content) -> None:
        """Create what is missing, and give the maps exactly this content. Established connections continue."""
        ...

    async def move(self, place: MeshPlace) -> None:
        """Update the device and the routes after nodes were added, removed or moved."""
        ...

    async def change(self, before: Content, after: Content) -> None:
        """Replace the elements `before` with `after` in one step. All other elements stay."""
        ...

    def reserve(self, ports: AbstractSet[PortKey]) -> Mapping[PortKey, str]:
        """Reserve these ports and no others. Returns the error for each port that another program has; this node does
        not serve it."""
        ...

    def refused(self) -> Mapping[PortKey, str]:
        """The published ports that this node cannot serve now, and why."""
        ...

    async def accepts(self, address: str, port: int) -> bool:
        """Whether a program accepts TCP connections there. Opens one and closes it at once."""
        ...

    async def forget(self, targets: AbstractSet[Target]) -> None:
        """Delete the kernel's flows to these targets, so that their next packet reaches another task."""
        ...

    async def removed(self) -> None:
        """Return when the rules may have been removed."""
        ...

    async def is_whole(self) -> bool:
        """Whether everything that `begin` has created still exists. Called every few seconds."""
        ...

    async def end(self) -> None:
        """Remove everything. Succeeds if there is nothing."""
        ...
