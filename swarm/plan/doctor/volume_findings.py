"""Decides what is wrong with volumes, and which tasks wait for theirs. Pure, from the store: no node is asked."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from swarm.model.driver_volumes import DriverVolume, owner_of
from swarm.model.ids import Instant, NodeId
from swarm.model.mounts import driver_volumes, volume_names
from swarm.model.objects import Service, Task, Volume
from swarm.model.specs import ServiceSpec
from swarm.model.states import TaskState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.plan.doctor.facts import Check, Finding
from swarm.plan.doctor.words import shortened, typed
from swarm.plan.drivers.place import volume_text
from swarm.plan.schedule.by_volume import by_stay
from swarm.plan.volumes.explain import loss_of
from swarm.plan.volumes.replication import trouble

WAIT_S = 30.0
"""How long a new task may wait for its volume, as while a disk is made or leaves another node. Until then it is a suggestion."""


def volume_findings(view: StoreView, volume: Volume | DriverVolume) -> list[Finding]:
    """What fails at present for this volume, whether or not a task waits for it."""
    troubles = _of_driver(view, volume) if isinstance(volume, DriverVolume) else _of_local(view, volume)
    remedy = f"swarm volume inspect {typed(volume.id)}"
    return [
        Finding(Check.VOLUME, f"volume {volume.id} {shortened(text)}", remedy, peers=_names(view, nodes))
        for text, nodes in troubles
    ]


def _of_driver(view: StoreView, volume: DriverVolume) -> Iterator[tuple[str, list[NodeId]]]:
    if volume.trouble is not None:
        yield f"is {volume_text(view, volume)}", [volume.trouble.node_id]
    elif nodes := [claim.node_id for claim in volume.claims if claim.trouble or claim.error]:
        yield f"is on {volume_text(view, volume)}", nodes


def _of_local(view: StoreView, volume: Volume) -> Iterator[tuple[str, list[NodeId]]]:
    move, copies = volume.move, volume.copies
    if move is not None:
        if move.error:
            yield f"does not move to {node_name(view, move.target)}: {move.error}", [move.source, move.target]
    elif (recovery := copies.recovery) is not None:
        if recovery.error:
            where = node_name(view, recovery.node_id)
            yield f"is lost, and its copy on {where} does not take its place: {recovery.error}", [recovery.node_id]
    elif copies.round is not None:
        if copies.round.error:
            source, target = copies.round.source, copies.round.target
            yield f"is not copied to {node_name(view, target)}: {copies.round.error}", [source, target]
    elif copies.rule.count and volume.homes and (why := trouble(view, volume)):
        yield f"is not copied: {why}", volume.nodes
    for lost in copies.lost:
        if lost.error:
            yield f"has older data on {lost.hostname}, which are not set aside: {lost.error}", [lost.node_id]


def wait_findings(view: StoreView, service: Service, troubled: Collection[str], now: Instant) -> list[Finding]:
    """The service's oldest task that waits for a volume, in the words of `svc why`.

    Volumes in `troubled` have a finding of their own. One that moves or is recovered is on its way unless it has.
    """
    waiting = [
        task
        for task in view.tasks_of_service(service.id)
        if task.status.state < TaskState.RUNNING and task.is_live and task.status.error
    ]
    for task in sorted(waiting, key=lambda task: task.created_at):
        spec = view.spec_of(task)
        if spec is not None and _is_for_volume(spec, task) and not _is_explained(view, spec, task, troubled):
            return [_wait_finding(view, service, spec, task, now)]
    return []


def _is_for_volume(spec: ServiceSpec, task: Task) -> bool:
    """The reason is only a text. Those that concern a volume say so, except the scheduler's about a driver."""
    return "volume" in task.status.error or (not task.node_id and bool(driver_volumes(spec)))


def _is_explained(view: StoreView, spec: ServiceSpec, task: Task, troubled: Collection[str]) -> bool:
    local = [view.volumes.named(name) for name in volume_names(spec, task.service_id, task.slot)]
    is_on_its_way = any(one.move or one.copies.recovery for one in local if one)
    return is_on_its_way or any(one.id in troubled for one in _of_drivers(view, spec, task))


def _of_drivers(view: StoreView, spec: ServiceSpec, task: Task) -> list[DriverVolume]:
    owner = owner_of(spec, task.slot, task.node_id)
    return [one for source in driver_volumes(spec) if (one := view.volumes.of_drivers.meant(source, owner))]


def _silent_driver(view: StoreView, spec: ServiceSpec, task: Task) -> str:
    """Why a driver that the task needs does not work on its node; empty if all do."""
    node, needed = view.node(task.node_id), {one.spec.driver for one in _of_drivers(view, spec, task)}
    silent = [] if node is None else [one for one in node.description.drivers if one.problem and one.name in needed]
    return f"driver {silent[0].name} on {node_name(view, task.node_id)}: {silent[0].problem}" if silent else ""


def _wait_finding(view: StoreView, service: Service, spec: ServiceSpec, task: Task, now: Instant) -> Finding:
    silent = _silent_driver(view, spec, task)
    why, advice = "; ".join(filter(None, (task.status.error, silent))), ""
    nodes: Iterable[NodeId] = [task.node_id]
    if not task.node_id:
        ((_, stay),) = by_stay(view, service, spec, [task], {})
        advice, nodes = ("", ()) if stay is None else (stay.remedy, stay.nodes)
        if loss := loss_of(view, spec, service.id, task.slot, now):
            why, advice = loss.text, loss.advice
    name = service.spec.name
    text = f"{name}.{spec.part(task.slot, node_name(view, task.node_id))} waits: {shortened(why)}"
    may_pass = not (advice or silent) and now - task.created_at < WAIT_S
    remedy = f"swarm svc why {typed(name)}"
    return Finding(Check.VOLUME, text, remedy, peers=_names(view, nodes), is_suggestion=may_pass)


def _names(view: StoreView, nodes: Iterable[NodeId]) -> tuple[str, ...]:
    return tuple(sorted(node_name(view, id) for id in nodes))
