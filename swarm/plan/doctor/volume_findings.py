"""Decides what is wrong with volumes, and which tasks wait for theirs. Pure, from the store: no node is asked."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from swarm.model.ids import NO_NODE, Instant, NodeId
from swarm.model.objects import Service, Task, Volume
from swarm.model.specs import ServiceSpec
from swarm.model.states import TaskState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.csi import DriverVolume, owner_of
from swarm.model.volumes.markers import DirectoryRole
from swarm.model.volumes.mounts import driver_volumes, volume_names
from swarm.plan.doctor.facts import Check, Finding
from swarm.plan.doctor.phrases import shortened, typed
from swarm.plan.formatting import listed, size
from swarm.plan.scheduler.by_volume import by_stay
from swarm.plan.volumes.csi.node_affinity import volume_text
from swarm.plan.volumes.directories import Relation, classify_directory, find_conflicts
from swarm.plan.volumes.explain import loss_of, span
from swarm.plan.volumes.failover import lost_home
from swarm.plan.volumes.pruning import find_obsolete_directories, find_prune_obstacle
from swarm.plan.volumes.readiness import find_problem
from swarm.plan.volumes.replica_health import assess_replicas
from swarm.plan.volumes.replication import trouble

WAIT_S = 30.0
"""How long a new task may wait for its volume, as while a disk is made or leaves another node. Until then it is a suggestion."""
ABORTED_MOVE_S = 3600.0
"""How long an aborted move is a problem. Later it is a suggestion: the operator may have decided to leave the volume there."""


def volume_findings(view: StoreView, volume: Volume | DriverVolume, now: Instant) -> list[Finding]:
    """Return what is wrong with a volume and what could be improved, whether or not a task waits for it."""
    if isinstance(volume, DriverVolume):
        return [_build_finding(view, volume.id, text, nodes) for text, nodes in _of_driver(view, volume)]
    if volume.is_unlisted:
        return []
    errors = [*_of_local(view, volume), *_check_replicas(view, volume, now)]
    found = [_build_finding(view, volume.id, text, nodes) for text, nodes in errors]
    found += _check_aborted_move(view, volume, now)
    if problem := find_problem(view, volume):
        # Remedies of findings are commands to paste. Choosing a directory is the operator's decision, so that goes in the text.
        text = "; ".join(filter(None, (shortened(problem.text), problem.remedy)))
        nodes = {*volume.nodes, *(one.node_id for one in find_conflicts(volume))} - {NO_NODE}
        return [
            Finding(Check.VOLUME, text, f"swarm volume inspect {typed(volume.id)}", peers=_names(view, nodes)),
            *found,
        ]
    return [*found, *_suggest_cleanup(view, volume)]


def _build_finding(
    view: StoreView,
    name: str,
    text: str,
    nodes: Iterable[NodeId],
    *,
    command: str = "inspect",
    is_suggestion: bool = False,
) -> Finding:
    text, remedy = f"volume {name} {shortened(text)}", f"swarm volume {command} {typed(name)}"
    return Finding(Check.VOLUME, text, remedy, peers=_names(view, nodes), is_suggestion=is_suggestion)


def _check_aborted_move(view: StoreView, volume: Volume, now: Instant) -> Iterator[Finding]:
    failure = volume.move_failure
    if failure is None:
        return
    text = f"did not move to {node_name(view, failure.target)} {span(now - failure.at)} ago: {failure.error}"
    is_old = now - failure.at > ABORTED_MOVE_S
    yield _build_finding(view, volume.name, text, [failure.target], is_suggestion=is_old)


def _check_replicas(view: StoreView, volume: Volume, now: Instant) -> Iterator[tuple[str, list[NodeId]]]:
    """Yield the ways in which the replicas fall short of the rule. `_of_local` covers errors of the round in progress."""
    copies, health = volume.copies, assess_replicas(view, volume)
    if health is None or lost_home(view, volume) is not None:
        return
    if copies.failure is not None:
        yield f"was not copied {span(now - copies.failure.at)} ago: {copies.failure.error}", volume.nodes
    holders = [copy.node_id for copy in health.available]
    is_being_added = copies.round is not None and copies.round.target not in holders
    if copies.kept and len(holders) < health.rule.count and not is_being_added:
        yield (
            f"has {len(holders)} of {health.rule.count} copies on nodes that are up",
            [one.node_id for one in copies.kept],
        )
    for copy in health.available:
        if now - copy.at > health.stale_after_s:
            every = span(health.rule.every_s)
            yield (
                f"should be copied every {every}, but its copy on {copy.hostname} is {span(now - copy.at)} old",
                [copy.node_id],
            )


def _suggest_cleanup(view: StoreView, volume: Volume) -> Iterator[Finding]:
    related = [(one, classify_directory(volume, one)) for one in volume.directories if not one.is_empty]
    separate = [
        one.node_id for one, how in related if how is Relation.SEPARATE and one.marker.role is DirectoryRole.PRIMARY
    ]
    if separate:
        text = f"has unrelated data of the same name on {listed(_names(view, separate))}, which no task uses"
        yield _build_finding(view, volume.name, text, separate, is_suggestion=True)

    obsolete = [one for one in find_obsolete_directories(volume) if not one.is_empty]
    if obsolete and not find_prune_obstacle(view, volume):
        nodes, size_bytes = {one.node_id for one in obsolete}, sum(one.size_bytes for one in obsolete)
        amount = f"{size(size_bytes)} of " if size_bytes else ""
        text = f"has {amount}obsolete data on {listed(_names(view, nodes))}"
        yield _build_finding(view, volume.name, text, nodes, command="prune", is_suggestion=True)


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
    elif copies.rule.count and assess_replicas(view, volume):
        has_own_finding = copies.failure is not None or find_problem(view, volume) is not None
        if not has_own_finding and (why := trouble(view, volume)):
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
    is_blocked = any(find_problem(view, one) for one in local if one)
    return is_on_its_way or is_blocked or any(one.id in troubled for one in _of_drivers(view, spec, task))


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
