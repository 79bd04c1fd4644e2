"""Defines the messages of the `mesh` actor."""

from __future__ import annotations

from attrs import frozen

from swarm.plan.published_ports.elements import NftMapContent
from swarm.plan.published_ports.entries import MeshChange
from swarm.runtime import Message, Request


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
