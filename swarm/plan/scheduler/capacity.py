"""A node as the scheduler sees it: its free resources and its load, in one small mutable object.

`load` reads both from the store. `claim` subtracts a task's share at once, before it is committed, so that one plan
never uses the same resources twice.
"""

from __future__ import annotations

from collections.abc import Collection

from swarm.model.objects import Node
from swarm.model.placement import generic_resources
from swarm.model.placement.resources import HostPort, NodeUsage
from swarm.model.specs import GenericResource
from swarm.plan.scheduler.rank import ONE_ACTIVE, load_key, share_of
from swarm.plan.scheduler.requirements import Need

_NO_PORTS: frozenset[HostPort] = frozenset()
_NO_GENERIC: generic_resources.Free = {}
"""Shared by all nodes without generic resources, since nothing is ever claimed from it."""


class Room:
    """A node's free resources. `key` is its load as a rank; see `rank.py`."""

    __slots__ = ("active", "generic", "index", "key", "memory_bytes", "nano_cpus", "node", "ports")

    def __init__(self, index: int, node: Node, usage: NodeUsage) -> None:
        self.index = index
        self.load(node, usage)

    def load(self, node: Node, usage: NodeUsage) -> None:
        """Read the node's state from the store, which drops all claims."""
        present = node.description.resources
        cpus_used, memory_used, held = usage.nano_cpus, usage.memory_bytes, usage.host_ports
        self.node = node
        self.active = usage.active_tasks
        self.nano_cpus = present.nano_cpus - cpus_used
        self.memory_bytes = present.memory_bytes - memory_used
        self.generic: generic_resources.Free = (
            generic_resources.free(present.generic, usage.generic_amounts, usage.generic_items)
            if present.generic
            else _NO_GENERIC
        )
        self.ports: Collection[HostPort] = frozenset(held) if held else _NO_PORTS
        if cpus_used or memory_used:
            self.key = self._load_key()
        else:
            self.key = load_key(self.index, self.active, 0)

    def claim(self, need: Need, ports: tuple[HostPort, ...]) -> tuple[GenericResource, ...]:
        """Subtract a task's share, and return the generic resources that it got."""
        self.active += 1
        if ports:
            self.ports = frozenset((*self.ports, *ports))
        if not need.reserves:
            self.key += ONE_ACTIVE
            return ()
        self.nano_cpus -= need.nano_cpus
        self.memory_bytes -= need.memory_bytes
        self.key = self._load_key()
        return generic_resources.claim(self.generic, need.generic) if need.generic else ()

    def release(self, need: Need, ports: tuple[HostPort, ...], claimed: tuple[GenericResource, ...]) -> None:
        """Add back what a task holds, to find out what would fit if it stopped."""
        self.nano_cpus += need.nano_cpus
        self.memory_bytes += need.memory_bytes
        self.ports = frozenset(self.ports).difference(ports)
        for resource in claimed:
            found = self.generic.get(resource.kind, 0)
            self.generic[resource.kind] = found + resource.amount if isinstance(found, int) else found + resource.items

    def _load_key(self) -> int:
        present = self.node.description.resources
        share = max(
            share_of(present.nano_cpus - self.nano_cpus, present.nano_cpus),
            share_of(present.memory_bytes - self.memory_bytes, present.memory_bytes),
        )
        return load_key(self.index, self.active, share)
