"""A simulated machine's part of the cluster's networks: its bridges, and the name servers on them."""

from __future__ import annotations

from attrs import define, field

from swarm.model.addresses.subnets import NetworkPlace
from swarm.plan.networks.names import NameTable


@define
class Bridge:
    """A machine's bridge of one network."""

    place: NetworkPlace
    peers: frozenset[str] | None
    """The connected machines. None after a power loss, until the bridge is connected again."""
    services: dict[str, tuple[str, ...]] = field(factory=dict)
    """Virtual addresses, with the addresses that they lead to."""


@define
class Bridges:
    """All bridges of a machine.

    Like an engine's networks they outlive daemons and a power loss, but connections do not.
    """

    by_number: dict[int, Bridge] = field(factory=dict)
    answering: dict[str, NameTable] = field(factory=dict)
    """Gateway address to the names that are served there now."""
    work_s: float = 0.0
    """The time that a change of virtual addresses takes."""

    def power_off(self) -> None:
        """Lose all connections and rules. The bridges remain."""
        for bridge in self.by_number.values():
            bridge.peers = None
            bridge.services = {}
