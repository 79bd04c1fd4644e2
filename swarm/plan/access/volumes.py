"""Keeps a deployer's replication rules off other stacks' volumes.

Volumes that one task mounts together are replicated together, by the strictest of their rules. An admin links the
volumes of two stacks by attaching one to the other's service, or with a backup service that mounts both.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.ids import ServiceId, Slot
from swarm.model.mounts import local_volumes, strip_digits, volume_names
from swarm.model.people import Person, owns
from swarm.model.specs import ServiceSpec
from swarm.model.store.view import StoreView
from swarm.plan.volumes.groups import find_colocated_names, services_with


def find_linked_foreign_volume(view: StoreView, person: Person, name: str) -> str:
    """Return a volume of another stack that is replicated together with this one, or an empty string.

    The user can scale their services, so slots that do not exist yet count too.
    """
    linked: set[str] = set()
    pending = {name}
    while pending:
        group = find_colocated_names(view, pending)
        linked |= group
        pending = {first for one in group for first in _list_first_slot_names(view, person, one)} - linked
    return min((one for one in linked if not owns(person, one)), default="")


def _list_first_slot_names(view: StoreView, person: Person, name: str) -> Iterator[str]:
    """Yield the volumes of slot 1 of the user's services that would mount this volume in some slot."""
    for service in services_with(view, name):
        if owns(person, service.spec.name) and strip_digits(name) in _find_stems(service.id, service.spec):
            yield from volume_names(service.spec, service.id, Slot(1))


def _find_stems(id: ServiceId, spec: ServiceSpec) -> set[str]:
    """Return the names, without their digits, of the service's volumes that differ between slots."""
    return set(map(strip_digits, volume_names(spec, id, Slot(1)).keys() ^ volume_names(spec, id, Slot(2)).keys()))


def find_newly_replicated_volume(
    view: StoreView, person: Person, id: ServiceId, spec: ServiceSpec, former: ServiceSpec | None
) -> str:
    """Return a volume of another stack that `spec` would subject to a rule that it is free of now, or an empty string."""
    if local_volumes(spec) <= (frozenset() if former is None else local_volumes(former)):
        return ""
    slots = {Slot(1), *view.slots_of_service(id)}
    names = {name for slot in slots for name in volume_names(spec, id, slot)}
    if stems := _find_stems(id, spec):  # the volumes of future slots may have rules already
        names |= {volume.name for volume in view.volumes.all() if strip_digits(volume.name) in stems}
    linked = find_colocated_names(view, names)
    replicated = {one.name for one in filter(None, map(view.volumes.named, linked)) if one.copies.rule.count}
    foreign = sorted(name for name in linked if not owns(person, name)) if replicated else []
    return next((name for name in foreign if replicated - find_colocated_names(view, [name])), "")
