"""Defines the resource usage of a node's tasks. The store updates it with each change, so planners need not compute it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol, TypeAlias

from swarm.model.ids import ServiceId

HostPort: TypeAlias = "tuple[str, int]"
"""A protocol and a port number on a node."""


class NodeUsage(Protocol):
    """The number of tasks on one node, and the resources that they hold.

    A task counts from ASSIGNED until it has finished. A task that was created for the node but not yet confirmed by the
    scheduler holds nothing; otherwise, two such tasks could block each other. "Active" tasks have a desired state of
    COMPLETE or below. Tasks that are shutting down still hold their reservations and host ports.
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
        """A map from each kind of generic resource to the amount held."""
        ...

    @property
    def generic_items(self) -> Mapping[str, Mapping[str, int]]:
        """For each kind of generic resource, a map from each named item in use to the number of tasks that hold it."""
        ...

    @property
    def host_ports(self) -> Mapping[HostPort, int]:
        """A map from each host port in use to the number of tasks that hold it. The count keeps one task from freeing a
        port that another task still holds.
        """
        ...
