"""Decides which images a node needs in order to take over a volume's services. Pure.

The target of a move gets the images while the data is copied, and a node with a replica keeps them for a failover. A
pull therefore never falls into the downtime, and a registry that fails cannot prolong it.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.ids import NodeId
from swarm.model.objects import Volume
from swarm.model.prefetch import VolumeImage
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.store.view import StoreView
from swarm.plan.volumes.colocation import find_consumer_services
from swarm.plan.volumes.consumers import find_unfinished_consumers
from swarm.plan.volumes.targets import filter_eligible_nodes


def list_volume_images(view: StoreView, volume: Volume) -> list[tuple[NodeId, VolumeImage]]:
    """Return the images that nodes other than the primary node should have because of this volume."""
    node_ids = [replica.node_id for replica in volume.copies.kept]
    wanted: list[tuple[NodeId, ServiceSpec, str]] = []
    if (move := volume.move) is not None:
        node_ids.append(move.target)
        wanted += [(move.target, spec, volume.name) for spec in iter_successor_specs(view, volume)]
    for service in find_consumer_services(view, volume.name) if node_ids else ():
        # A node that could not run the service gets neither its image nor its registry credentials.
        wanted += [(id, service.spec, "") for id in filter_eligible_nodes(view, service, node_ids)]
    images = [
        (id, VolumeImage(runtime.image, runtime.registry_auth, required_by))
        for id, spec, required_by in wanted
        if isinstance(runtime := spec.task.runtime, ContainerSpec)
    ]
    return list(dict.fromkeys(images))


def iter_successor_specs(view: StoreView, volume: Volume) -> Iterator[ServiceSpec]:
    """Yield the specs that must be able to start on the target before the volume's move may stop its tasks.

    Only healthy tasks of long-running services count: a service that is down anyway must not keep its data on a node.
    With `--stop-pinned`, the operator has chosen an empty node over a running service.
    """
    source = None if volume.move is None else view.node(volume.move.source)
    if source is None or source.spec.stops_stuck:
        return
    for task in find_unfinished_consumers(view, volume.name):
        service, spec = view.service(task.service_id), view.spec_of(task)
        if service is None or spec is None or not task.is_up or task.one_off or task.job_iteration is not None:
            continue
        # During an update, the successor may have either revision. See `choose_replacement_revision`.
        yield spec
        if service.update_status is None or not service.update_status.is_image_missing:
            yield service.spec
