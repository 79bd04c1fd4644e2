"""Keeps a task that has the network of another service's task on the node of that one. Pure.

Both have the same slot, as a VPN's container and the one behind it. A network namespace exists on one machine, so there is no
other node for it; without a placed companion, the task waits. If the task has local volumes, its companion goes where these are.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm.model.ids import NodeId, Slot
from swarm.model.objects import Volume
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.states import MoveStep
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import driver_volumes, local_volumes, volume_names
from swarm.plan.volumes.directories import node_of
from swarm.plan.volumes.placement import Stay

WRONG_NODE = "would have another network"


def companion_of(spec: ServiceSpec) -> str:
    """The service whose network the tasks have; empty for those with one of their own."""
    runtime = spec.task.runtime
    return runtime.isolation.companion if type(runtime) is ContainerSpec else ""


def is_bound(view: StoreView, spec: ServiceSpec) -> bool:
    """Whether something keeps each task to certain nodes: its volumes, another task's network, or the volumes of tasks that
    have its own network."""
    is_kept = local_volumes(spec) or driver_volumes(spec) or companion_of(spec)
    return bool(is_kept or view.volumes.followers(spec.name))


def stay_with_companion(view: StoreView, spec: ServiceSpec, slot: Slot) -> Stay | None:
    """The companion's node, the only one for a task of this slot; no node at all while the companion has none. None for
    tasks with a network of their own."""
    name = companion_of(spec)
    if not name:
        return None
    service = view.service_named(name)
    if service is None:
        return Stay(frozenset(), f"there is no service {name}, whose network it is to have", WRONG_NODE)
    label = f"{name}.{slot}"
    tasks = view.slots_of_service(service.id).get(slot, ())
    placed = [task for task in tasks if task.is_live and task.node_id and task.is_on_node]
    if not placed:
        return Stay(frozenset(), f"waiting for {label}, whose network it has: that has no node yet", WRONG_NODE)
    newest = max(placed, key=lambda task: (task.created_at, task.id))
    text = f"{label}, whose network it has, is on {node_name(view, newest.node_id)}"
    return Stay(frozenset({newest.node_id}), text, WRONG_NODE)


def stay_with_followers(view: StoreView, spec: ServiceSpec, slot: Slot) -> Stay | None:
    """Where the volumes are of those tasks that have this one's network: beside it elsewhere, they could never start. None if
    there are none. Of volumes on different nodes, the first ones count."""
    nodes: frozenset[NodeId] = frozenset()
    texts: list[str] = []
    services = [view.service(id) for id in sorted({it.service_id for it in view.volumes.followers(spec.name)})]
    for service in services:
        if service is None or companion_of(service.spec).casefold() != spec.name.casefold():
            continue  # an earlier revision
        for name in sorted(volume_names(service.spec, service.id, slot)):
            volume = view.volumes.named(name)
            here = frozenset() if volume is None else _next_homes(view, volume)
            if both := nodes & here if nodes else here:
                nodes = both
                texts.append(f"volume {name} of {service.spec.name}, which has its network, is on {_names(view, here)}")
    return Stay(nodes, "; ".join(texts), "would be away from a volume") if nodes else None


def _next_homes(view: StoreView, volume: Volume) -> frozenset[NodeId]:
    """The nodes that will have the data when a task can use them next."""
    move, recovery = volume.move, volume.copies.recovery
    if recovery is not None:
        return frozenset({recovery.node_id})
    if move is not None and move.step in (MoveStep.STOPPING, MoveStep.LAST):
        return frozenset({move.target})
    return frozenset([node.id for home in volume.homes if (node := node_of(view, home)) is not None])


def _names(view: StoreView, nodes: Iterable[NodeId]) -> str:
    return ", ".join(sorted(node_name(view, id) for id in nodes))
