"""Tracks a node's free resources and load for the scheduler, in one small mutable object.

`load` reads both from the store. `claim` subtracts a task's reservations immediately, before the assignment is
committed, so that one plan never allocates the same resources twice.
"""

from __future__ import annotations

from collections.abc import Collection

from swarm.model.gpus import GPU_RESOURCE_KIND, drop_possibly_held_items, select_usable_items
from swarm.model.objects import Node
from swarm.model.placement import generic_resources
from swarm.model.placement.resources import HostPort, NodeUsage
from swarm.model.specs import GenericResource
from swarm.plan.scheduler.rank import ONE_ACTIVE_TASK, compute_used_share, pack_load_key
from swarm.plan.scheduler.requirements import NodeRequirements

_NO_HOST_PORTS: frozenset[HostPort] = frozenset()
_NO_GENERIC_RESOURCES: generic_resources.FreeGenericResources = {}
"""A shared empty set of generic resources, for nodes that have none. Sharing is safe because nothing is ever claimed
from it.
"""


class NodeCapacity:
    """A node's free capacity. `key` is the node's load, packed into a single integer for ranking; see `rank.py`."""

    __slots__ = ("active", "generic", "index", "key", "memory_bytes", "nano_cpus", "node", "ports")

    def __init__(self, index: int, node: Node, usage: NodeUsage) -> None:
        self.index = index
        self.load(node, usage)

    def load(self, node: Node, usage: NodeUsage) -> None:
        """Reload the node's state from the store, discarding all claims."""
        total = node.description.resources
        cpus_used, memory_used, used_ports = usage.nano_cpus, usage.memory_bytes, usage.host_ports
        self.node = node
        self.active = usage.active_tasks
        self.nano_cpus = total.nano_cpus - cpus_used
        self.memory_bytes = total.memory_bytes - memory_used
        self.generic: generic_resources.FreeGenericResources = (
            generic_resources.compute_free_resources(total.generic, usage.generic_amounts, usage.generic_items)
            if total.generic
            else _NO_GENERIC_RESOURCES
        )
        if total.generic and isinstance(gpus := self.generic.get(GPU_RESOURCE_KIND), tuple):
            held = usage.generic_items.get(GPU_RESOURCE_KIND, ())
            self.generic[GPU_RESOURCE_KIND] = drop_possibly_held_items(node.description, gpus, held)
        self.ports: Collection[HostPort] = frozenset(used_ports) if used_ports else _NO_HOST_PORTS
        if cpus_used or memory_used:
            self.key = self._compute_load_key()
        else:
            self.key = pack_load_key(self.index, self.active, 0)

    def claim(self, requirements: NodeRequirements, ports: tuple[HostPort, ...]) -> tuple[GenericResource, ...]:
        """Subtract a task's reservations and host ports, and return the generic resources allocated to it."""
        self.active += 1
        if ports:
            self.ports = frozenset((*self.ports, *ports))
        if not requirements.reserves:
            self.key += ONE_ACTIVE_TASK
            return ()
        self.nano_cpus -= requirements.nano_cpus
        self.memory_bytes -= requirements.memory_bytes
        self.key = self._compute_load_key()
        return self._claim_generic(requirements) if requirements.generic else ()

    def select_generic(self, requirements: NodeRequirements) -> generic_resources.FreeGenericResources:
        """Return the free generic resources that a task with these requirements can use, which excludes the GPUs of
        other vendors. The caller must not change the result.
        """
        gpus = self.generic.get(GPU_RESOURCE_KIND)
        if requirements.gpu is None or not isinstance(gpus, tuple):
            return self.generic
        return {**self.generic, GPU_RESOURCE_KIND: select_usable_items(self.node.description, requirements.gpu, gpus)}

    def _claim_generic(self, requirements: NodeRequirements) -> tuple[GenericResource, ...]:
        remaining = dict(self.select_generic(requirements))
        claimed = generic_resources.claim_resources(remaining, requirements.generic)
        if isinstance(gpus := self.generic.get(GPU_RESOURCE_KIND), tuple):  # the GPUs of other vendors stay free
            taken = {item for resource in claimed if resource.kind == GPU_RESOURCE_KIND for item in resource.items}
            remaining[GPU_RESOURCE_KIND] = tuple(item for item in gpus if item not in taken)
        self.generic = remaining
        return claimed

    def release(
        self, requirements: NodeRequirements, ports: tuple[HostPort, ...], claimed: tuple[GenericResource, ...]
    ) -> None:
        """Add back the resources that a task holds, to find out what would fit if it stopped."""
        self.nano_cpus += requirements.nano_cpus
        self.memory_bytes += requirements.memory_bytes
        self.ports = frozenset(self.ports).difference(ports)
        for resource in claimed:
            free = self.generic.get(resource.kind, 0)
            self.generic[resource.kind] = free + resource.amount if isinstance(free, int) else free + resource.items

    def _compute_load_key(self) -> int:
        total = self.node.description.resources
        share = max(
            compute_used_share(total.nano_cpus - self.nano_cpus, total.nano_cpus),
            compute_used_share(total.memory_bytes - self.memory_bytes, total.memory_bytes),
        )
        return pack_load_key(self.index, self.active, share)
