"""Gives the volumes of groups to the slots of services. Pure.

A slot keeps its volume when its tasks are replaced, and while the service has fewer slots, so that it finds its data again. Only
when the service is removed may another one get the volume. Slots share volumes that are made for that, once none is free.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.ids import NodeId
from swarm.model.specs import Replicated
from swarm.model.states import Availability, Sharing, TaskState, VolumeStep
from swarm.model.store.view import StoreView
from swarm.model.volumes.csi import DriverVolume, VolumeOwner, owner_of
from swarm.model.volumes.mounts import GROUP
from swarm.plan.volumes.csi.node_affinity import is_reached
from swarm.plan.volumes.csi.steps import users

SHARED = (Sharing.ALL, Sharing.READONLY)


def given(view: StoreView, group: str) -> list[DriverVolume]:
    """The volumes of a group that get an owner now, each with it."""
    able = {volume.id: volume for volume in view.volumes.of_drivers.of_group(group) if _is_open(volume)}
    kept = {
        id: [one for one in volume.owners if view.service_named(one.service) or users(view, id)]
        for id, volume in able.items()
    }
    given = dict[str, DriverVolume]()
    for owner, node in _waiting(view, group).items():
        places = [one for one in view.nodes() if node in ("", one.id)]
        ranks: dict[str, tuple[int, bool]] = {}
        for id, volume in able.items():
            if (not kept[id] or volume.spec.sharing in SHARED) and any(is_reached(volume, one) for one in places):
                ranks[id] = len(kept[id]), bool(volume.owners)  # first those without another service's data
        if ranks:
            id = min(ranks, key=ranks.__getitem__)
            kept[id].append(owner)
            given[id] = evolve(able[id], owners=tuple(kept[id]))
    return list(given.values())


def has_slot(view: StoreView, volume: DriverVolume) -> bool:
    """Whether an owner of the volume may still need it: all slots of a service that is scaled to zero may."""
    services = [(owner.slot, view.service_named(owner.service)) for owner in volume.owners]
    modes = [(slot, service.spec.mode) for slot, service in services if service is not None]
    is_there = [not isinstance(mode, Replicated) or not mode.replicas or slot <= mode.replicas for slot, mode in modes]
    return any(is_there) or bool(users(view, volume.id))


def _is_open(volume: DriverVolume) -> bool:
    return volume.step is not VolumeStep.DELETING and volume.spec.availability is Availability.ACTIVE


def _waiting(view: StoreView, group: str) -> dict[VolumeOwner, NodeId]:
    """The slots that want a volume of the group and have none, with the node of those that have one already."""
    found: dict[VolumeOwner, NodeId] = {}
    specs = {(one.service_id, one.number): one.spec for one in view.volumes.of_drivers.users(GROUP + group)}
    for service_id in sorted({service_id for service_id, _ in specs}):
        for task in view.tasks_of_service(service_id):
            spec = specs.get((service_id, task.revision))
            if spec is not None and task.is_live and task.status.state <= TaskState.RUNNING:
                owner = owner_of(spec, task.slot, task.node_id)
                if view.volumes.of_drivers.meant(GROUP + group, owner) is None:
                    found.setdefault(owner, task.node_id)
    return found
