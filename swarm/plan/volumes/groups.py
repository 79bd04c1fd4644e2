"""Which volumes move and are copied together: all that one task uses, and what others use together with one of these. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.ids import Slot
from swarm.model.mounts import volume_names
from swarm.model.objects import Service, Volume
from swarm.model.store.view import StoreView


def group_of(view: StoreView, volume: Volume) -> tuple[Volume, ...]:
    """The volumes that have to be of one moment with this one, which is among them. By name."""
    names, new = {volume.name}, [volume.name]
    while new:
        for found in _uses(view, new.pop()):
            new += found - names
            names |= found
    stored = [view.volumes.named(name) for name in sorted(names)]
    return tuple([one for one in stored if one is not None and (not one.is_unlisted or one.name == volume.name)])


def _uses(view: StoreView, name: str) -> Iterator[frozenset[str]]:
    """The volumes of each slot that has this one."""
    for service in services_with(view, name):
        yield from (names for names in _names_by_slot(view, service) if name in names)


def _names_by_slot(view: StoreView, service: Service) -> Iterator[frozenset[str]]:
    for slot in {Slot(1), *view.slots_of_service(service.id)}:
        yield frozenset(volume_names(service.spec, service.id, slot))


def services_using(view: StoreView, *names: str) -> list[Service]:
    """Return the services whose current spec mounts one of these volumes in some slot, sorted by id."""
    candidates = {service.id: service for name in names for service in services_with(view, name)}
    return [
        service
        for _, service in sorted(candidates.items())
        if any(not mounted.isdisjoint(names) for mounted in _names_by_slot(view, service))
    ]


def services_with(view: StoreView, name: str) -> list[Service]:
    """The services whose present spec may name the volume, by id."""
    ids = view.volumes.services(name, *view.volumes.templates())
    return [found for id in ids if (found := view.service(id)) is not None]
