"""Messages to the actor `mesh`."""

from __future__ import annotations

from attrs import frozen

from swarm.plan.published_ports.elements import Content
from swarm.plan.published_ports.entries import MeshChange
from swarm.runtime import Message, Request


@frozen
class PortsAssigned(Message):
    """A change of the published ports, from the dispatcher."""

    change: MeshChange


@frozen
class SetContent(Message):
    """The elements that another subsystem wants in the packet tables. Replaces the `owner`'s earlier ones."""

    owner: str
    content: Content


@frozen
class CatchUp(Request[None]):
    """Answered once the packet tables hold everything that the actor was told before."""


@frozen
class LeaveMesh(Request[None]):
    """This node leaves its cluster: remove the device, the routes and the tables. Answered when they are gone."""
