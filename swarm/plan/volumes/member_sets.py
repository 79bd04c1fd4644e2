"""Finds the volumes in which the members of a service keep the same data. Pure.

A member's volumes are the per-slot volumes that it writes. Those of all slots form the *member set*, which is backed up
and restored as one. Its backups are filed under the names of slot 1, whichever member they were taken from.
"""

from __future__ import annotations

from collections.abc import Iterable

from attrs import evolve

from swarm.classes import frozen
from swarm.model.ids import Slot
from swarm.model.objects import Service, Volume
from swarm.model.specs import ContainerSpec
from swarm.model.specs.services import MEMBERS_MIN
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import (
    expand_slot_source,
    find_local_volumes,
    is_slot_in_volume_name,
)
from swarm.plan.members.quorum import list_members
from swarm.plan.volumes.colocation import find_candidate_services, find_consumer_services

FIRST_SLOT = Slot(1)


@frozen
class MemberSet:
    """The volumes of a service's members."""

    service: Service
    sources: tuple[str, ...]
    """The mount sources of a member's volumes, sorted."""
    slots: tuple[Slot, ...] = ()
    """The sorted slots whose volumes are in the set: slot 1, the current slots, and those that scaling has removed."""

    def list_names(self, slot: Slot) -> tuple[str, ...]:
        """Return the names of one member's volumes, in the order of `sources`."""
        return tuple([expand_slot_source(it, self.service.spec, self.service.id, slot) for it in self.sources])

    def find_slot(self, name: str) -> Slot | None:
        """Return the slot whose volume has this name, or None."""
        return next((slot for slot in self.slots if name in self.list_names(slot)), None)

    def translate(self, name: str, slot: Slot = FIRST_SLOT) -> str:
        """Return the name of the volume that `slot` mounts in place of a member's volume. Other names are unchanged."""
        own = self.find_slot(name)
        return name if own is None else self.list_names(slot)[self.list_names(own).index(name)]

    def list_slots(self, view: StoreView) -> list[Slot]:
        """Return the sorted slots of the current members, without those that scaling is removing."""
        members = list_members(view, self.service)
        return [it.slot for it in members if it.task is None or it.task.desired is not TaskState.REMOVE]

    def list_volumes(self, view: StoreView) -> list[Volume]:
        """Return the set's stored volumes, sorted by name."""
        names = sorted(name for slot in self.slots for name in self.list_names(slot))
        return [*filter(None, map(view.volumes.get_by_name, names))]


def find_member_set(view: StoreView, *names: str) -> MemberSet | None:
    """Return the member set to which one of these volumes belongs, or None."""
    for name in names:
        for service in find_candidate_services(view, name):
            runtime = service.spec.task.runtime
            if service.spec.members is not None and isinstance(runtime, ContainerSpec):
                written = find_local_volumes(service.spec) & {it.source for it in runtime.mounts if not it.read_only}
                members = MemberSet(service, tuple(sorted(filter(is_slot_in_volume_name, written))))
                members = evolve(members, slots=_list_member_slots(view, members))
                if members.find_slot(name):
                    return members
    return None


def _list_member_slots(view: StoreView, members: MemberSet) -> tuple[Slot, ...]:
    """Return the slots that are or were members. Names are not enough: `data-17` may belong to another database."""
    service, current = members.service, {FIRST_SLOT, *members.list_slots(view)}
    records = view.data_mounts.list_for_service(service.spec.name)
    former = {it.slot for it in records if it.source in members.list_names(it.slot)} | {
        *map(Slot, range(1, MEMBERS_MIN + 1))
    }
    unclaimed = [
        slot
        for slot in former - current
        if all(it.id == service.id for it in find_consumer_services(view, *members.list_names(slot)))
    ]
    return tuple(sorted([*current, *unclaimed]))


def has_ready_peer(view: StoreView, name: str) -> bool:
    """Return whether the volume is a member's, and another member is ready."""
    members = find_member_set(view, name)
    return members is not None and any(
        it.is_ready and it.slot != members.find_slot(name) for it in list_members(view, members.service)
    )


def translate_to_first_slot(view: StoreView, name: str) -> str:
    """Return the name under which a volume is backed up and restored: that of slot 1's volume for a member's."""
    members = find_member_set(view, name)
    return name if members is None else members.translate(name)


def list_counterparts(view: StoreView, name: str) -> list[str]:
    """Return the name, followed by those of the volumes that other members have in its place."""
    members = find_member_set(view, name)
    if members is None:
        return [name]
    return list(dict.fromkeys([name, *(members.translate(name, slot) for slot in members.slots)]))


def list_other_members(view: StoreView, names: Iterable[str]) -> list[str]:
    """Return the sorted names of the other volumes in the member set of these, whether or not they exist yet."""
    members = find_member_set(view, *(names := list(names)))
    if members is None:
        return []
    return sorted({name for slot in members.slots for name in members.list_names(slot)} - set(names))
