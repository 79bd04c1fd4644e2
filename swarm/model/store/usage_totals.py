"""Maintains the store's running totals of the resources that each node's tasks hold and each revision's tasks reserve.

A revision's reservations are computed once, when it is stored, so assigning or releasing a task takes only a few
additions. Host ports and generic items are reference-counted, so that a task releases only its own hold.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any

from swarm.model.ids import ServiceId
from swarm.model.objects import Revision
from swarm.model.placement.resources import HostPort
from swarm.model.published_ports import list_host_ports
from swarm.model.specs import GenericResource
from swarm.model.store.idset import EMPTY_ID_SET, IdSet

_EMPTY_MAPPING: Mapping[Any, Any] = MappingProxyType({})


class RevisionEntry:
    """A stored revision, together with its per-task resource reservations and the number of tasks that reference it."""

    __slots__ = ("host_ports", "memory_bytes", "nano_cpus", "number", "reserves", "revision", "tasks")

    def __init__(self, revision: Revision) -> None:
        reserved = revision.spec.task.resources.reservations
        self.revision = revision
        self.number = revision.number
        self.nano_cpus = reserved.nano_cpus
        self.memory_bytes = reserved.memory_bytes
        self.host_ports: tuple[HostPort, ...] = list_host_ports(revision.spec)
        self.reserves = bool(self.nano_cpus or self.memory_bytes or self.host_ports)
        self.tasks = 0


class NodeTaskTotals:
    """The IDs of one node's tasks and their resource totals. This is the store's implementation of `NodeUsage`."""

    __slots__ = ("_by_service", "_generic", "_host_ports", "_items", "active_tasks", "ids", "memory_bytes", "nano_cpus")

    def __init__(self) -> None:
        self.ids: IdSet = EMPTY_ID_SET
        self.active_tasks = 0
        self.nano_cpus = 0
        self.memory_bytes = 0
        self._by_service: dict[ServiceId, int] | None = None
        self._host_ports: dict[HostPort, int] | None = None
        self._generic: dict[str, int] | None = None
        self._items: dict[str, dict[str, int]] | None = None

    @property
    def active_by_service(self) -> Mapping[ServiceId, int]:
        """The number of active tasks of each service. Services without any are omitted."""
        return _EMPTY_MAPPING if self._by_service is None else self._by_service

    @property
    def host_ports(self) -> Mapping[HostPort, int]:
        """The number of holders of each occupied host port."""
        return _EMPTY_MAPPING if self._host_ports is None else self._host_ports

    @property
    def generic_amounts(self) -> Mapping[str, int]:
        """The amount of each kind of generic resource that the node's tasks hold, including named items."""
        return _EMPTY_MAPPING if self._generic is None else self._generic

    @property
    def generic_items(self) -> Mapping[str, Mapping[str, int]]:
        """The number of holders of each named item, by kind of generic resource."""
        return _EMPTY_MAPPING if self._items is None else self._items

    def activate(self, service_id: ServiceId) -> None:
        """Increment the service's count of active tasks."""
        self.active_tasks += 1
        counts = self._by_service
        if counts is None:
            self._by_service = {service_id: 1}
        else:
            counts[service_id] = counts.get(service_id, 0) + 1

    def deactivate(self, service_id: ServiceId) -> None:
        """Decrement the service's count of active tasks."""
        self.active_tasks -= 1
        counts = self._by_service
        assert counts is not None, "cannot deactivate a task that was never counted as active"
        _decrement_count(counts, service_id, 1)

    def hold(self, revision_entry: RevisionEntry, generic_claims: tuple[GenericResource, ...]) -> None:
        """Add a task's reservations and host ports."""
        self.nano_cpus += revision_entry.nano_cpus
        self.memory_bytes += revision_entry.memory_bytes
        if revision_entry.host_ports:
            if self._host_ports is None:
                self._host_ports = {}
            for port in revision_entry.host_ports:
                self._host_ports[port] = self._host_ports.get(port, 0) + 1
        for claim in generic_claims:
            self._hold_generic(claim)

    def release(self, revision_entry: RevisionEntry, generic_claims: tuple[GenericResource, ...]) -> None:
        """Subtract a task's reservations and host ports, undoing `hold`."""
        self.nano_cpus -= revision_entry.nano_cpus
        self.memory_bytes -= revision_entry.memory_bytes
        if revision_entry.host_ports:
            assert self._host_ports is not None, "cannot release a host port that was never reserved"
            for port in revision_entry.host_ports:
                _decrement_count(self._host_ports, port, 1)
        for claim in generic_claims:
            self._release_generic(claim)

    def _hold_generic(self, claim: GenericResource) -> None:
        amount = _get_claim_amount(claim)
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
        amount = _get_claim_amount(claim)
        if not amount:
            return
        assert self._generic is not None, "cannot release a generic resource that was never reserved"
        _decrement_count(self._generic, claim.kind, amount)
        if claim.items:
            assert self._items is not None, "cannot release a named generic resource that was never reserved"
            items = self._items[claim.kind]
            for item in claim.items:
                _decrement_count(items, item, 1)
            if not items:
                del self._items[claim.kind]


NO_USAGE = NodeTaskTotals()
"""The usage of a node without tasks. It must never be modified."""


def _get_claim_amount(claim: GenericResource) -> int:
    return len(claim.items) if claim.items else claim.amount


def _decrement_count(counts: dict[Any, int], key: Any, amount: int) -> None:
    remaining = counts[key] - amount
    if remaining:
        counts[key] = remaining
    else:
        del counts[key]
