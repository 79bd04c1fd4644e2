"""Running sums in the store: what each node's tasks hold, and what each task of a revision reserves.

A revision's reservations are computed once, when it is stored. Assigning or releasing a task is then a few additions.
Host ports and generic items have counts, so that a task releases only its own hold.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any

from swarm.model.ids import ServiceId
from swarm.model.objects import Revision
from swarm.model.placement.resources import HostPort
from swarm.model.published_ports import node_ports
from swarm.model.specs import GenericResource
from swarm.model.store.idset import EMPTY, IdSet

_NOTHING: Mapping[Any, Any] = MappingProxyType({})


class RevisionUse:
    """A stored revision, what each of its tasks reserves, and the number of task records that refer to it."""

    __slots__ = ("host_ports", "memory_bytes", "nano_cpus", "number", "reserves", "revision", "tasks")

    def __init__(self, revision: Revision) -> None:
        reserved = revision.spec.task.resources.reservations
        self.revision = revision
        self.number = revision.number
        self.nano_cpus = reserved.nano_cpus
        self.memory_bytes = reserved.memory_bytes
        self.host_ports: tuple[HostPort, ...] = node_ports(revision.spec)
        self.reserves = bool(self.nano_cpus or self.memory_bytes or self.host_ports)
        self.tasks = 0


class NodeTasks:
    """One node's task ids and sums. The store's implementation of `resources.NodeUsage`."""

    __slots__ = ("_by_service", "_generic", "_host_ports", "_items", "active_tasks", "ids", "memory_bytes", "nano_cpus")

    def __init__(self) -> None:
        self.ids: IdSet = EMPTY
        self.active_tasks = 0
        self.nano_cpus = 0
        self.memory_bytes = 0
        self._by_service: dict[ServiceId, int] | None = None
        self._host_ports: dict[HostPort, int] | None = None
        self._generic: dict[str, int] | None = None
        self._items: dict[str, dict[str, int]] | None = None

    @property
    def active_by_service(self) -> Mapping[ServiceId, int]:
        """Active tasks by service. Services without any are absent."""
        return _NOTHING if self._by_service is None else self._by_service

    @property
    def host_ports(self) -> Mapping[HostPort, int]:
        """Number of holders of each held host port."""
        return _NOTHING if self._host_ports is None else self._host_ports

    @property
    def generic_amounts(self) -> Mapping[str, int]:
        """Held amount of each generic kind, including named items."""
        return _NOTHING if self._generic is None else self._generic

    @property
    def generic_items(self) -> Mapping[str, Mapping[str, int]]:
        """Number of holders of each named item, by generic kind."""
        return _NOTHING if self._items is None else self._items

    def activate(self, service_id: ServiceId) -> None:
        """Count one more active task of the service."""
        self.active_tasks += 1
        counts = self._by_service
        if counts is None:
            self._by_service = {service_id: 1}
        else:
            counts[service_id] = counts.get(service_id, 0) + 1

    def deactivate(self, service_id: ServiceId) -> None:
        """Count one active task of the service less."""
        self.active_tasks -= 1
        counts = self._by_service
        assert counts is not None, "an active task was counted"
        _take(counts, service_id, 1)

    def hold(self, demand: RevisionUse, generic: tuple[GenericResource, ...]) -> None:
        """Add a task's reservations and host ports."""
        self.nano_cpus += demand.nano_cpus
        self.memory_bytes += demand.memory_bytes
        if demand.host_ports:
            if self._host_ports is None:
                self._host_ports = {}
            for port in demand.host_ports:
                self._host_ports[port] = self._host_ports.get(port, 0) + 1
        for claim in generic:
            self._hold_generic(claim)

    def release(self, demand: RevisionUse, generic: tuple[GenericResource, ...]) -> None:
        """Subtract what `hold` has added."""
        self.nano_cpus -= demand.nano_cpus
        self.memory_bytes -= demand.memory_bytes
        if demand.host_ports:
            assert self._host_ports is not None, "a held port was counted"
            for port in demand.host_ports:
                _take(self._host_ports, port, 1)
        for claim in generic:
            self._release_generic(claim)

    def _hold_generic(self, claim: GenericResource) -> None:
        amount = _amount(claim)
        if not amount:
            return
        if self._generic is None:
            self._generic = {}
        self._generic[claim.kind] = self._generic.get(claim.kind, 0) + amount
        if claim.items:
            if self._items is None:
                self._items = {}
            items = self._items.setdefault(claim.kind, {})
            for item in claim.items:
                items[item] = items.get(item, 0) + 1

    def _release_generic(self, claim: GenericResource) -> None:
        amount = _amount(claim)
        if not amount:
            return
        assert self._generic is not None, "a claim was counted"
        _take(self._generic, claim.kind, amount)
        if claim.items:
            assert self._items is not None, "a claimed item was counted"
            items = self._items[claim.kind]
            for item in claim.items:
                _take(items, item, 1)
            if not items:
                del self._items[claim.kind]


NO_USAGE = NodeTasks()
"""The usage of a node without tasks; never changed."""


def _amount(claim: GenericResource) -> int:
    return len(claim.items) if claim.items else claim.amount


def _take(counts: dict[Any, int], key: Any, number: int) -> None:
    left = counts[key] - number
    if left:
        counts[key] = left
    else:
        del counts[key]
