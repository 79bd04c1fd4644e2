"""Simulates the cluster networking on one host: the host's bridges and the DNS servers that listen on them."""

from __future__ import annotations

from attrs import define, field

from swarm.model.addresses.subnets import NodeNetwork
from swarm.plan.networks.names import NameTable


@define
class SimulatedBridge:
    """A simulated host's bridge for one network."""

    place: NodeNetwork
    """This node's settings for the bridge's network."""
    peers: frozenset[str] | None
    """The connected hosts. None after a power loss, until the bridge is reconnected."""
    services: dict[str, tuple[str, ...]] = field(factory=dict)
    """The task addresses that each virtual IP routes to."""


@define
class SimulatedBridges:
    """All bridges of a simulated host.

    Like Docker Engine's networks, the bridges survive daemon restarts and power loss. Their connections do not survive
    a power loss.
    """

    by_number: dict[int, SimulatedBridge] = field(factory=dict)
    answering: dict[str, NameTable] = field(factory=dict)
    """The DNS names currently served at each gateway address."""
    work_s: float = 0.0
    """Seconds that an update of the virtual IPs takes."""

    def power_off(self) -> None:
        """Simulate a power loss: drop all connections and rules, but keep the bridges."""
        for bridge in self.by_number.values():
            bridge.peers = None
            bridge.services = {}
