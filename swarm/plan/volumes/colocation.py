"""Finds colocated volumes, which are moved and replicated together. Pure.

Two volumes are colocated if one task mounts both. The relation is transitive.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarm.model.ids import ServiceId, Slot
from swarm.model.objects import Service, Volume
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import expand_volume_names

_SlotVolumeCache = dict[tuple[ServiceId, Slot], frozenset[str]]
"""A cache of the volume names of each slot."""


def find_volume_group(view: StoreView, volume: Volume) -> tuple[Volume, ...]:
    """Return the volumes that must be snapshotted together with this one, including itself, sorted by name."""
    names = find_colocated_names(view, [volume.name])
    stored = [view.volumes.get_by_name(name) for name in sorted(names)]
    return tuple(
        [member for member in stored if member is not None and (not member.is_unlisted or member.name == volume.name)]
    )


def find_colocated_names(view: StoreView, initial_names: Iterable[str]) -> set[str]:
    """Return the given volume names plus the names of all volumes colocated with them. Two volumes are colocated if a
    task mounts both, and the relation is transitive.
    """
    names = set(initial_names)
    new = sorted(names)
    # A service with n volumes is visited n times, so its mounts are cached and merged only once.
    expanded: _SlotVolumeCache = {}
    merged: set[frozenset[str]] = set()
    while new:
        for _, mounted in _find_slots_mounting_volume(view, new.pop(), expanded):
            if mounted not in merged:
                merged.add(mounted)
                new += mounted - names
                names |= mounted
    return names


def _find_slots_mounting_volume(
    view: StoreView, name: str, cache: _SlotVolumeCache
) -> Iterator[tuple[Service, frozenset[str]]]:
    """For each slot that mounts this volume, yield the slot's service and the names of all volumes that the slot mounts."""
    for id, candidates in view.volumes.find_candidates(name).items():
        if (service := view.service(id)) is None:
            continue
        existing = view.slots_of_service(id)
        slots = existing if candidates is None else [slot for slot in candidates if slot in existing]
        for slot in {Slot(1), *slots}:
            if (id, slot) not in cache:
                cache[id, slot] = frozenset(expand_volume_names(service.spec, id, slot))
            if name in cache[id, slot]:
                yield service, cache[id, slot]


def find_consumer_services(view: StoreView, *names: str) -> list[Service]:
    """Return the services whose current spec mounts one of these volumes in some slot, sorted by id."""
    expanded: _SlotVolumeCache = {}
    services = {
        service.id: service for name in names for service, _ in _find_slots_mounting_volume(view, name, expanded)
    }
    return [services[id] for id in sorted(services)]


def find_candidate_services(view: StoreView, name: str) -> list[Service]:
    """Return the services whose current spec may refer to the volume, sorted by id."""
    return [service for id in view.volumes.find_candidates(name) if (service := view.service(id)) is not None]
