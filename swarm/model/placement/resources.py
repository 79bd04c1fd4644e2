"""What a node's tasks hold. The store updates it with each change, so that no planner has to compute it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol, TypeAlias

from swarm.model.ids import ServiceId

HostPort: TypeAlias = "tuple[str, int]"
"""(protocol, published port)."""


class NodeUsage(Protocol):
    """Counts and sums over one node's tasks.

    A task counts from ASSIGNED until it has ended. A task that was made for the node but not confirmed by the scheduler
    holds nothing yet; otherwise two such tasks could block each other. "Active" tasks have a desired state of COMPLETE
    or below. Tasks that are shutting down still hold their reservations and host ports.
    """

    @property
    def active_tasks(self) -> int: ...
    @property
    def active_by_service(self) -> Mapping[ServiceId, int]: ...
    @property
    def nano_cpus(self) -> int: ...
    @property
    def memory_bytes(self) -> int: ...
    @property
    def generic_amounts(self) -> Mapping[str, int]:
        """Maps each kind to the amount held."""
        ...

    @property
    def generic_items(self) -> Mapping[str, Mapping[str, int]]:
        """Maps each kind to its held items, each with its number of holders."""
        ...

    @property
    def host_ports(self) -> Mapping[HostPort, int]:
        """Maps each held port to its number of holders, so that a task releases only its own hold."""
        ...
