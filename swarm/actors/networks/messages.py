"""Messages to the actor `networks`, and the interface of the DNS server that it starts."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol, TypeAlias

from attrs import frozen

from swarm.executors.capabilities import Asker
from swarm.model.addresses.subnets import NetworkPlace
from swarm.plan.networks.names import NameTable, NetworkChange
from swarm.runtime import Message, Request

FindAsker: TypeAlias = Callable[[int, str], Awaitable[Asker | None]]
"""See `executors.abilities.KnowsAskers`."""


class NameServer(Protocol):
    """The DNS server for containers."""

    async def serve(self, place: NetworkPlace, names: NameTable, find_asker: FindAsker | None) -> None:
        """Answer at the gateway's address until cancelled. Retries while the address cannot be used."""
        ...


@frozen
class NetworksAssigned(Message):
    """What the dispatcher said about this node's networks. `is_full` means that the node has tasks on no others."""

    is_full: bool
    changes: tuple[NetworkChange, ...]
    left: tuple[str, ...]


@frozen
class ServicesChanged(Message):
    """The services or tasks on a network have changed, or this node has been connected to it, or has left it."""

    network: str


@frozen
class SettleNetworks(Request[None]):
    """Answered once names and packet tables follow everything that the actor was told before, or could not be changed."""


@frozen
class JoinNetworks(Request[tuple[NetworkPlace, ...]]):
    """Get this node's part of each of these networks, once it is connected to all of them.

    UNAVAILABLE: there is a temporary problem other than `said`, which the caller knows. PRECONDITION: this node cannot
    join one of them.
    """

    names: tuple[str, ...]
    said: str = ""


@frozen
class LeaveNetworks(Request[None]):
    """This node leaves its cluster: remove its part of every network. Answered when none is left."""
