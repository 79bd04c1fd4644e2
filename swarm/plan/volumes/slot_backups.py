"""Passes a backup policy on to the volume of a slot that scaling has added. Pure.

A deploy sets policies only on the volumes of the slots that it knows. A new volume inherits in the transaction that first
lists it, and never afterward, so an operator can still turn off the backups of one slot. A volume that an operator or a
deploy creates explicitly does not inherit.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import evolve

from swarm.model.ids import Instant, Slot
from swarm.model.objects import Volume
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import expand_volume_names
from swarm.plan.volumes.colocation import find_candidate_services
from swarm.plan.volumes.consumers import is_per_slot_source


def inherit_backup_policy(view: StoreView, volume: Volume, now: Instant) -> Volume:
    """Return the volume, with the policy of the lowest other slot's volume if it is new and belongs to one slot."""
    stored = view.volumes.get_by_name(volume.name)
    if volume.is_unlisted or (stored is not None and not stored.is_unlisted) or not view.backups.list_targets():
        return volume
    sibling = next(_iter_sibling_volumes(view, volume.name), None)
    if sibling is None or sibling.backup is None:
        return volume
    # The repository may hold backups of a removed volume of this name, which must not expire.
    return evolve(volume, backup=evolve(sibling.backup, since=now, keeps_before=now))


def _iter_sibling_volumes(view: StoreView, name: str) -> Iterator[Volume]:
    """Yield the volumes that other slots get from the same mount, in order of slot."""
    candidates = view.volumes.find_candidates(name)
    for service in find_candidate_services(view, name):
        slots = sorted({Slot(1), *view.slots_of_service(service.id)})
        sources = {
            expand_volume_names(service.spec, service.id, it).get(name, "") for it in candidates[service.id] or slots
        }
        for slot in slots if any(map(is_per_slot_source, sources)) else ():
            for other, source in expand_volume_names(service.spec, service.id, slot).items():
                sibling = view.volumes.get_by_name(other)
                if source in sources and sibling is not None and not sibling.is_unlisted:
                    yield sibling
