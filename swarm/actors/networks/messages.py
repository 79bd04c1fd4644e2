"""Defines the messages of the `networks` actor, and the interface of the DNS server that it starts."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol, TypeAlias, runtime_checkable

from swarm.classes import frozen
from swarm.executors.capabilities import DnsClient
from swarm.model.addresses.subnets import NodeNetwork
from swarm.plan.networks.names import NameTable, NetworkChange
from swarm.runtime import Message, Request

FindDnsClient: TypeAlias = Callable[[int, str], Awaitable[DnsClient | None]]
"""A function that identifies the container behind a DNS query from its network number and address. See `IdentifiesDnsClients`."""


class NameServer(Protocol):
    """The DNS server for containers."""

    async def serve(self, network: NodeNetwork, names: NameTable, find_client: FindDnsClient | None) -> None:
        """Serve DNS on the network's gateway address until canceled, retrying while the address cannot be bound."""
        ...


@runtime_checkable
class OutlivesDaemon(NameServer, Protocol):
    """A `NameServer` whose queries are answered by an interim resolver while the daemon is away."""

    async def take_over(self, table: NameTable) -> bool:
        """Adopt the interim resolver's sockets, and keep a copy of `table` for the next one from now on.

        Return True if the table's contents were replaced by the interim resolver's, which are newer than those on disk.
        """
        ...

    def claim_gateway(self, address: str) -> bool:
        """Return True if this server has the sockets of a gateway address, or has just been able to bind them."""
        ...

    async def run(self) -> None:
        """Stay prepared for a crash of the daemon, until canceled."""
        ...

    async def hand_over(self) -> None:
        """Start the interim resolver, and stop answering queries once it does."""
        ...


@frozen
class NetworksAssigned(Message):
    """An update to this node's networks, sent by the dispatcher. If `is_full` is set, the update lists every network on
    which the node has tasks.
    """

    is_full: bool
    changes: tuple[NetworkChange, ...]
    left: tuple[str, ...]


@frozen
class ServicesChanged(Message):
    """A notification that a network's services or tasks have changed, or that this node has joined or left the network."""

    network: str


@frozen
class WaitForNetworkSync(Request[None]):
    """A request that completes once DNS and the nftables maps reflect all earlier messages, or once the attempt to
    update them has failed.
    """


@frozen
class JoinNetworks(Request[tuple[NodeNetwork, ...]]):
    """A request for this node's allocation on each of the named networks. It completes once the node is connected to
    all of them.

    The request fails with UNAVAILABLE on a temporary error, unless the error equals `said`, which is the error that the
    caller has already seen. It fails with PRECONDITION if this node cannot join one of the networks.
    """

    names: tuple[str, ...]
    said: str = ""


@frozen
class LeaveNetworks(Request[None]):
    """A request to disconnect from every network because the node is leaving its cluster. It completes once all
    networks are disconnected.
    """
