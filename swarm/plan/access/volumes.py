"""Keeps a deployer's replication rules off other stacks' volumes.

Volumes that one task mounts together are replicated together, by the strictest of their rules. An admin links the
volumes of two stacks by attaching one to the other's service, or with a backup service that mounts both. Only
slots that exist are considered, because a template can yield any name for a future slot.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm.model.ids import ServiceId, Slot
from swarm.model.specs import ServiceSpec
from swarm.model.store.view import StoreView
from swarm.model.users import Person, owns
from swarm.model.volumes.mounts import local_volumes, volume_names
from swarm.plan.volumes.colocation import find_colocated_names


def find_linked_foreign_volume(view: StoreView, person: Person, names: Iterable[str]) -> str:
    """Return a volume of another stack that is replicated together with these, or an empty string."""
    return min((name for name in find_colocated_names(view, names) if not owns(person, name)), default="")


def find_newly_replicated_volume(
    view: StoreView, person: Person, id: ServiceId, spec: ServiceSpec, former: ServiceSpec | None
) -> str:
    """Return a volume of another stack that `spec` would subject to a further replication rule, or an empty string."""
    if local_volumes(spec) <= (frozenset() if former is None else local_volumes(former)):
        return ""
    slots = {Slot(1), *view.slots_of_service(id)}
    names = {name for slot in slots for name in volume_names(spec, id, slot)}
    linked = find_colocated_names(view, names)
    replicated = {volume.name for volume in filter(None, map(view.volumes.named, linked)) if volume.copies.rule.count}
    pending = {name for name in linked if not owns(person, name)} if replicated else set()
    while pending:  # `spec` merges groups that are separate so far; check each group that has a foreign volume
        foreign = min(pending)
        group = find_colocated_names(view, [foreign])
        if replicated - group:
            return foreign
        pending -= group
    return ""
