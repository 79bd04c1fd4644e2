"""Divides the tasks of a service with local volumes by where these are, and says why no such node takes them. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TypeAlias

from attrs import evolve

from swarm.model.ids import NodeId
from swarm.model.objects import Service, Task
from swarm.model.specs import ServiceSpec
from swarm.model.states import Origin, TaskState, UpdateOrder, UpdateState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.csi import owner_of
from swarm.model.volumes.mounts import driver_volumes
from swarm.plan.scheduler.filters import failure, is_ready, obstacle
from swarm.plan.scheduler.node_set import Fleet
from swarm.plan.scheduler.requirements import Demand
from swarm.plan.scheduler.sidecars import companion_of, stay_with_companion, stay_with_followers
from swarm.plan.volumes.csi.node_affinity import claim_key, stay_with_drivers
from swarm.plan.volumes.placement import Stay, is_held_by_failed_move, stay_of, volumes_of

Claims: TypeAlias = "dict[str, set[NodeId]]"
"""By volume, the nodes that its tasks get in this plan."""
_ROLLBACK_STATES = (UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_PAUSED, UpdateState.ROLLBACK_COMPLETED)


def by_stay(
    view: StoreView, service: Service, spec: ServiceSpec, tasks: Iterable[Task], claims: Claims
) -> Iterator[tuple[list[Task], Stay | None]]:
    """The tasks of a group that may go to the same nodes, and these nodes.

    The next part is looked up only when it is asked for, so that it sees the claims of the last one.
    """
    parts: dict[tuple[tuple[str, ...], frozenset[NodeId], str], list[Task]] = {}
    for task in tasks:
        names = tuple([volume.name for volume in volumes_of(spec, service.id, task.slot)])
        in_use = _in_use(view, service, task) if names else frozenset()
        is_alone = companion_of(spec) or driver_volumes(spec) or view.volumes.followers(spec.name)
        parts.setdefault((names, in_use, task.id if is_alone else ""), []).append(task)
    for (_, in_use, _), part in parts.items():
        slot = part[0].slot
        stay = _both(stay_of(view, service, spec, slot, claims), stay_with_companion(view, spec, slot))
        stay = _both(_both(stay, stay_with_followers(view, spec, slot)), stay_with_drivers(view, spec, part[0], claims))
        if stay is not None and in_use & stay.nodes:
            stay = evolve(
                stay, nodes=stay.nodes - in_use, text=f"{stay.text}, where an earlier task still uses it", names=()
            )
        yield part, stay


def _both(one: Stay | None, other: Stay | None) -> Stay | None:
    """Nodes that suit both."""
    if one is None or other is None:
        return one or other
    nodes, text = one.nodes & other.nodes, f"{one.text}; {other.text}"
    return Stay(nodes, text, other.elsewhere, remedy=other.remedy, allows_drained=one.allows_drained)


def _in_use(view: StoreView, service: Service, task: Task) -> frozenset[NodeId]:
    """Usable nodes on which the task would write beside another one of its slot, such as one that returned with its node.

    A task with the desired state READY may go there, since it starts later. A step of a start-first update is meant to run
    beside the outdated task, and so is a task that replaces the step.
    """
    orders = [config.order for config in (service.spec.update, service.spec.rollback) if config is not None]
    if task.desired is TaskState.READY or (task.origin is Origin.UPDATE and UpdateOrder.START_FIRST in orders):
        return frozenset()
    others: Iterable[Task] = view.slots_of_service(task.service_id).get(task.slot, ())
    if task.origin in (Origin.RESTART, Origin.LOSS) and _starts_first(service):
        others = [other for other in others if not other.is_live or _has_same_template(view, other, task)]
    nodes = {other.node_id for other in others if other.is_on_node}
    is_held = is_held_by_failed_move(view, service.spec, service.id, task.slot)
    return frozenset([id for id in nodes if (node := view.node(id)) is not None and (is_held or is_ready(node))])


def _has_same_template(view: StoreView, one: Task, other: Task) -> bool:
    """Return whether both tasks have the same task spec. Their revisions may still differ, since scaling creates one."""
    first, second = view.spec_of(one), view.spec_of(other)
    return first is None or second is None or first.task == second.task


def _starts_first(service: Service) -> bool:
    """Return whether the service's most recent update or rollback uses start-first order."""
    is_rollback = service.update_status is not None and service.update_status.state in _ROLLBACK_STATES
    config = service.spec.rollback if is_rollback else service.spec.update
    return config is not None and config.order is UpdateOrder.START_FIRST


def claim(view: StoreView, claims: Claims, service: Service, spec: ServiceSpec, task: Task, node_id: NodeId) -> None:
    """Note that a task with volumes has just been given a node."""
    for volume in volumes_of(spec, service.id, task.slot):
        claims.setdefault(volume.name, set()).add(node_id)
    owner = owner_of(spec, task.slot, node_id)
    for source in driver_volumes(spec):
        if (made := view.volumes.of_drivers.meant(source, owner)) is not None:
            claims.setdefault(claim_key(made.id), set()).add(node_id)


def why_not_there(view: StoreView, stay: Stay, demand: Demand, fleet: Fleet, service: Service) -> str:
    """Where the volumes are, and what keeps the tasks from there: `volume pgdata is on w1, which is drained`."""
    anywhere = evolve(demand, need=evolve(demand.need, stay=None))
    found: list[str] = []
    for id in sorted(stay.nodes):
        room = fleet.get(id)
        if room is None:
            continue
        replicas = view.usage(id).active_by_service.get(service.id, 0)
        failed = failure(anywhere, room, replicas)
        if failed is not None:
            found.append(f"{node_name(view, id)} {obstacle(failed, anywhere, room, replicas)}")
    if len(found) == 1:
        return f"{stay.text}, which {found[0].partition(' ')[2]}"
    return f"{stay.text}: {'; '.join(found)}" if found else stay.text
