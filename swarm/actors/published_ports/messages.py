"""Defines the messages of the `mesh` actor."""

from __future__ import annotations

from collections.abc import Callable

from attrs import define

from swarm.classes import frozen
from swarm.plan.published_ports.elements import NftMapContent
from swarm.plan.published_ports.entries import MeshChange
from swarm.runtime import Message, Request


@define
class HiddenPortStatus:
    """The status of this node's hidden ports, which are the routing mesh ports through which the proxy reaches routed
    services. The `mesh` actor writes the status, and the `proxy` actor reads it.
    """

    ready: frozenset[int] = frozenset()
    """The hidden ports that have been applied to this node's nftables maps, including ports without tasks."""
    empty: frozenset[int] = frozenset()
    """The hidden ports that no task serves and whose requests are no longer held, or that the userspace relay cannot
    serve. The proxy answers their routes' requests with status 503.
    """
    on_change: Callable[[], None] = lambda: None
    held: frozenset[int] = frozenset()
    """The hidden ports that no task serves, and whose requests the proxy holds until a task is ready."""
    mixed: frozenset[int] = frozenset()
    """The hidden ports that lead to two versions of their service."""

    def update(
        self,
        ready: frozenset[int],
        empty: frozenset[int],
        held: frozenset[int] = frozenset(),
        mixed: frozenset[int] = frozenset(),
    ) -> None:
        """Replace the status, and call `on_change` if the status has changed."""
        if (ready, empty, held, mixed) != (self.ready, self.empty, self.held, self.mixed):
            self.ready, self.empty, self.held, self.mixed = ready, empty, held, mixed
            self.on_change()


@frozen
class PortsAssigned(Message):
    """An update to the published ports, sent by the dispatcher."""

    change: MeshChange


@frozen
class SetNftElements(Message):
    """A message that sets the nftables elements needed by another subsystem, `owner`. The new elements replace all of
    that subsystem's earlier elements.
    """

    owner: str
    content: NftMapContent


@frozen
class WaitForMeshSync(Request[None]):
    """A request that completes once the nftables maps reflect all earlier messages to the actor."""


@frozen
class LeaveMesh(Request[None]):
    """A request to remove the mesh device, routes and tables because the node is leaving its cluster. It completes when
    they are gone.
    """
