"""Which volumes move and are copied together: all that one task uses, and what others use together with one of these. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarm.model.ids import ServiceId, Slot
from swarm.model.objects import Service, Volume
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import volume_names

_Expanded = dict[tuple[ServiceId, Slot], frozenset[str]]
"""A cache of the volume names of each slot."""


def group_of(view: StoreView, volume: Volume) -> tuple[Volume, ...]:
    """The volumes that have to be of one moment with this one, which is among them. By name."""
    names = find_colocated_names(view, [volume.name])
    stored = [view.volumes.named(name) for name in sorted(names)]
    return tuple([one for one in stored if one is not None and (not one.is_unlisted or one.name == volume.name)])


def find_colocated_names(view: StoreView, start: Iterable[str]) -> set[str]:
    """Return these volume names, and all others that a task mounts together with one of the result."""
    names = set(start)
    new = sorted(names)
    # A service with n volumes is met n times, so its mounts are expanded and merged only once.
    expanded: _Expanded = {}
    merged: set[frozenset[str]] = set()
    while new:
        for _, found in _find_uses(view, new.pop(), expanded):
            if found not in merged:
                merged.add(found)
                new += found - names
                names |= found
    return names


def _find_uses(view: StoreView, name: str, expanded: _Expanded) -> Iterator[tuple[Service, frozenset[str]]]:
    """Yield the service and all volumes of each slot that mounts this one."""
    for id, candidates in view.volumes.find_candidates(name).items():
        if (service := view.service(id)) is None:
            continue
        existing = view.slots_of_service(id)
        slots = existing if candidates is None else [slot for slot in candidates if slot in existing]
        for slot in {Slot(1), *slots}:
            if (id, slot) not in expanded:
                expanded[id, slot] = frozenset(volume_names(service.spec, id, slot))
            if name in expanded[id, slot]:
                yield service, expanded[id, slot]


def services_using(view: StoreView, *names: str) -> list[Service]:
    """Return the services whose current spec mounts one of these volumes in some slot, sorted by id."""
    expanded: _Expanded = {}
    found = {service.id: service for name in names for service, _ in _find_uses(view, name, expanded)}
    return [found[id] for id in sorted(found)]


def services_with(view: StoreView, name: str) -> list[Service]:
    """The services whose present spec may name the volume, by id."""
    return [found for id in view.volumes.find_candidates(name) if (found := view.service(id)) is not None]
