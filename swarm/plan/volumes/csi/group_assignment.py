"""Assigns the volumes of a CSI volume group to service slots. Pure.

A slot keeps its volume when its tasks are replaced and while the service is scaled down, so that it finds its data
again. The volume can be reassigned only after the service is removed. Once no volume is free, slots share the volumes
that allow sharing.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.ids import NodeId
from swarm.model.specs import Replicated
from swarm.model.specs.csi_volumes import VOLUME_GROUP_PREFIX
from swarm.model.states import Availability, CsiVolumePhase, TaskState, VolumeSharing
from swarm.model.store.view import StoreView
from swarm.model.volumes.csi import CsiVolume, VolumeOwner, make_volume_owner
from swarm.plan.volumes.csi.node_affinity import is_accessible_from
from swarm.plan.volumes.csi.steps import find_csi_consumers

SHAREABLE_MODES = (VolumeSharing.ALL, VolumeSharing.READONLY)


def assign_group_volumes(view: StoreView, group: str) -> list[CsiVolume]:
    """Assign a group's volumes to the slots that are waiting for one. Return the volumes whose owners changed."""
    assignable = {volume.id: volume for volume in view.volumes.of_drivers.list_group(group) if _is_assignable(volume)}
    # Owners whose service was removed are dropped, but only once no task uses the volume.
    retained = {
        id: [
            owner for owner in volume.owners if view.get_service_by_name(owner.service) or find_csi_consumers(view, id)
        ]
        for id, volume in assignable.items()
    }
    given = dict[str, CsiVolume]()
    for owner, node in _find_waiting_owners(view, group).items():
        nodes = [candidate for candidate in view.nodes() if node in ("", candidate.id)]
        ranks: dict[str, tuple[int, bool]] = {}
        for id, volume in assignable.items():
            if (not retained[id] or volume.spec.sharing in SHAREABLE_MODES) and any(
                is_accessible_from(volume, candidate) for candidate in nodes
            ):
                ranks[id] = len(retained[id]), bool(volume.owners)  # prefer volumes without another service's data
        if ranks:
            id = min(ranks, key=ranks.__getitem__)
            retained[id].append(owner)
            given[id] = evolve(assignable[id], owners=tuple(retained[id]))
    return list(given.values())


def is_needed_by_owner(view: StoreView, volume: CsiVolume) -> bool:
    """Return whether any service slot that the volume is assigned to may still need it.

    If a service is scaled to zero, all of its slots are assumed to still need their volumes.
    """
    services = [(owner.slot, view.get_service_by_name(owner.service)) for owner in volume.owners]
    modes = [(slot, service.spec.mode) for slot, service in services if service is not None]
    is_there = [not isinstance(mode, Replicated) or not mode.replicas or slot <= mode.replicas for slot, mode in modes]
    return any(is_there) or bool(find_csi_consumers(view, volume.id))


def _is_assignable(volume: CsiVolume) -> bool:
    return volume.step is not CsiVolumePhase.DELETING and volume.spec.availability is Availability.ACTIVE


def _find_waiting_owners(view: StoreView, group: str) -> dict[VolumeOwner, NodeId]:
    """Return the slots that need a volume from the group but have not been assigned any. Each slot maps to its node, if
    it already has a node.
    """
    waiting: dict[VolumeOwner, NodeId] = {}
    specs = {
        (revision.service_id, revision.number): revision.spec
        for revision in view.volumes.of_drivers.get_consumers(VOLUME_GROUP_PREFIX + group)
    }
    for service_id in sorted({service_id for service_id, _ in specs}):
        # A one-off task in slot 0 may be waiting for a node, which is part of a global service's owner.
        one_offs = [task for task in view.one_off_tasks_of(service_id) if task.slot or task.node_id]
        for task in (*view.tasks_of_service(service_id), *one_offs):
            spec = specs.get((service_id, task.revision))
            if spec is not None and task.is_live and task.status.state <= TaskState.RUNNING:
                owner = make_volume_owner(spec, task.slot, task.node_id)
                if view.volumes.of_drivers.resolve_source(VOLUME_GROUP_PREFIX + group, owner) is None:
                    waiting.setdefault(owner, task.node_id)
    return waiting
