"""Places a sidecar task on the same node as the task whose network namespace it shares. Pure.

The two tasks have the same slot number. A typical pair is a VPN container and a container whose traffic goes through
it. A network namespace exists on only one host, so the sidecar cannot run on any other node, and it waits until the
task that owns the namespace has been placed. If the sidecar has local volumes, the owning task is placed on the node
that holds them.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm.model.ids import NodeId, Slot
from swarm.model.objects import Volume
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.states import VolumeMovePhase
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import expand_volume_names, find_csi_mounts, find_local_volumes
from swarm.plan.volumes.directories import find_data_node
from swarm.plan.volumes.placement import VolumeAffinity

WRONG_NODE_MESSAGE = "cannot share the required network namespace"


def get_network_owner(spec: ServiceSpec) -> str:
    """Return the name of the service whose network namespace the tasks share, or an empty string if they have their own."""
    runtime = spec.task.runtime
    return runtime.isolation.sidecar_target if type(runtime) is ContainerSpec else ""


def has_node_affinity(view: StoreView, spec: ServiceSpec) -> bool:
    """Return True if each task is tied to specific nodes, by its volumes, by a shared network namespace or by its
    sidecars' volumes.
    """
    is_kept = find_local_volumes(spec) or find_csi_mounts(spec) or get_network_owner(spec)
    return bool(is_kept or view.volumes.get_sidecar_revisions(spec.name))


def compute_sidecar_affinity(view: StoreView, spec: ServiceSpec, slot: Slot) -> VolumeAffinity | None:
    """Return the node affinity that ties a sidecar task to the node of the task whose network namespace it shares.

    The affinity allows no node while that task is unassigned. Return None for tasks that have their own network
    namespace.
    """
    name = get_network_owner(spec)
    if not name:
        return None
    service = view.get_service_by_name(name)
    if service is None:
        return VolumeAffinity(
            frozenset(), f"there is no service {name}, whose network this task shares", WRONG_NODE_MESSAGE
        )
    label = f"{name}.{slot}"
    tasks = view.slots_of_service(service.id).get(slot, ())
    placed = [task for task in tasks if task.is_live and task.node_id and task.is_on_node]
    if not placed:
        return VolumeAffinity(
            frozenset(),
            f"waiting for {label}, whose network this task shares, to be assigned to a node",
            WRONG_NODE_MESSAGE,
        )
    newest = max(placed, key=lambda task: (task.created_at, task.id))
    text = f"{label}, whose network this task shares, is on {format_node_name(view, newest.node_id)}"
    return VolumeAffinity(frozenset({newest.node_id}), text, WRONG_NODE_MESSAGE)


def compute_network_owner_affinity(view: StoreView, spec: ServiceSpec, slot: Slot) -> VolumeAffinity | None:
    """Return the node affinity that ties a task to the nodes that hold its sidecars' volumes.

    The sidecars must run on the same node as the task, and could not start anywhere else. Return None if the sidecars
    have no such volumes. If the volumes are on different nodes, the volumes found first take precedence.
    """
    nodes: frozenset[NodeId] = frozenset()
    texts: list[str] = []
    services = [
        view.service(id)
        for id in sorted({revision.service_id for revision in view.volumes.get_sidecar_revisions(spec.name)})
    ]
    for service in services:
        if service is None or get_network_owner(service.spec).casefold() != spec.name.casefold():
            continue  # only an earlier revision was a sidecar of this service
        for name in sorted(expand_volume_names(service.spec, service.id, slot)):
            volume = view.volumes.get_by_name(name)
            primary_nodes = frozenset() if volume is None else _predict_primary_nodes(view, volume)
            if both := nodes & primary_nodes if nodes else primary_nodes:
                nodes = both
                texts.append(
                    f"volume {name} of sidecar {service.spec.name} is on {_format_node_names(view, primary_nodes)}"
                )
    return VolumeAffinity(nodes, "; ".join(texts), "does not have a sidecar's volume") if nodes else None


def _predict_primary_nodes(view: StoreView, volume: Volume) -> frozenset[NodeId]:
    """Return the nodes that will hold the volume's data the next time a task can use it."""
    move, recovery = volume.move, volume.copies.recovery
    if recovery is not None:
        return frozenset({recovery.node_id})
    if move is not None and move.step in (VolumeMovePhase.STOPPING, VolumeMovePhase.LAST):
        return frozenset({move.target})
    return frozenset([node.id for primary in volume.homes if (node := find_data_node(view, primary)) is not None])


def _format_node_names(view: StoreView, nodes: Iterable[NodeId]) -> str:
    return ", ".join(sorted(format_node_name(view, id) for id in nodes))
