"""Checks volumes and the tasks that are waiting for them. Pure; uses only the store and queries no node."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from swarm.model.ids import NO_NODE, Instant, NodeId
from swarm.model.objects import Service, Task, Volume
from swarm.model.specs import ServiceSpec
from swarm.model.states import CsiVolumePhase, TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.csi import CsiVolume, make_volume_owner
from swarm.model.volumes.markers import DirectoryRole
from swarm.model.volumes.mounts import expand_volume_names, find_csi_mounts
from swarm.plan.doctor.facts import Check, Finding
from swarm.plan.doctor.phrases import quote_for_shell, truncate_node_text
from swarm.plan.formatting import format_list, format_size, format_span
from swarm.plan.scheduler.by_volume import group_by_affinity
from swarm.plan.volumes.csi.node_affinity import find_preassigned_obstacle, format_volume_status
from swarm.plan.volumes.csi.steps import explain_blocked_volume
from swarm.plan.volumes.directories import DirectoryRelation, classify_directory, find_conflicts
from swarm.plan.volumes.explain import find_volume_loss
from swarm.plan.volumes.failover import find_lost_primary
from swarm.plan.volumes.pruning import find_obsolete_directories, find_prune_obstacle
from swarm.plan.volumes.readiness import find_volume_problem
from swarm.plan.volumes.replica_health import assess_replicas
from swarm.plan.volumes.replication import find_replication_error
from swarm.plan.volumes.second_servers import describe_second_server
from swarm.plan.volumes.uncovered import list_misplaced_data_warnings
from swarm.plan.volumes.writer_checks import describe_forked_data

VOLUME_WAIT_GRACE_S = 30.0
"""Seconds that a new task may wait for its volume before the wait is reported as a problem. A shorter wait is reported
as a suggestion.

A task may have to wait while a disk is being created or detached from another node, for example.
"""
ABORTED_MOVE_REPORT_S = 3600.0
"""Seconds for which an aborted volume move is reported as a problem. After that it is reported as a suggestion, since
the operator may have decided to leave the volume in place.
"""


def check_volume(view: StoreView, volume: Volume | CsiVolume, now: Instant) -> list[Finding]:
    """Return the problems and suggestions for a volume, whether or not a task is waiting for it."""
    if isinstance(volume, CsiVolume):
        return [_build_finding(view, volume.id, text, nodes) for text, nodes in _check_csi_volume(view, volume)]
    if volume.is_unlisted:
        return []
    errors = [*_check_local_volume(view, volume), *_check_replicas(view, volume, now)]
    findings = [_build_finding(view, volume.id, text, nodes) for text, nodes in errors]
    findings += _check_aborted_move(view, volume, now)
    if problem := find_volume_problem(view, volume):
        # A remedy must be a command that can be pasted. Choosing a directory is the operator's decision, so that advice
        # goes in the text.
        text = "; ".join(filter(None, (truncate_node_text(problem.text), problem.remedy)))
        nodes = {*volume.nodes, *(directory.node_id for directory in find_conflicts(volume))} - {NO_NODE}
        return [
            Finding(
                Check.VOLUME,
                text,
                f"swarm volume inspect {quote_for_shell(volume.id)}",
                peers=_list_node_names(view, nodes),
            ),
            *findings,
        ]
    return [*findings, *_suggest_volume_cleanup(view, volume)]


def _build_finding(
    view: StoreView,
    name: str,
    text: str,
    nodes: Iterable[NodeId],
    *,
    command: str = "inspect",
    is_suggestion: bool = False,
) -> Finding:
    text, remedy = f"volume {name} {truncate_node_text(text)}", f"swarm volume {command} {quote_for_shell(name)}"
    return Finding(Check.VOLUME, text, remedy, peers=_list_node_names(view, nodes), is_suggestion=is_suggestion)


def _check_aborted_move(view: StoreView, volume: Volume, now: Instant) -> Iterator[Finding]:
    failure = volume.move_failure
    if failure is None:
        return
    text = f"failed to move to {format_node_name(view, failure.target)} {format_span(now - failure.at)} ago: {failure.error}"
    is_old = now - failure.at > ABORTED_MOVE_REPORT_S
    yield _build_finding(view, volume.name, text, [failure.target], is_suggestion=is_old)


def _check_replicas(view: StoreView, volume: Volume, now: Instant) -> Iterator[tuple[str, list[NodeId]]]:
    """Yield each violation of the volume's replication policy, as a description and the nodes involved.

    Errors in the replication round that is currently running are reported by `_check_local_volume` instead.
    """
    copies, health = volume.copies, assess_replicas(view, volume)
    if health is None or find_lost_primary(view, volume) is not None:
        return
    if copies.failure is not None:
        yield (
            f"had a failed copy attempt {format_span(now - copies.failure.at)} ago: {copies.failure.error}",
            volume.nodes,
        )
    holders = [copy.node_id for copy in health.available]
    is_being_added = copies.round is not None and copies.round.target not in holders
    if copies.kept and len(holders) < health.rule.count and not is_being_added:
        yield (
            f"has {len(holders)} of {health.rule.count} {'copy' if health.rule.count == 1 else 'copies'} on nodes that are up",
            [replica.node_id for replica in copies.kept],
        )
    for copy in health.available:
        if now - copy.at > health.stale_after_s:
            every = format_span(health.rule.every_s)
            yield (
                f"should be copied every {every}, but its copy on {copy.hostname} is {format_span(now - copy.at)} old",
                [copy.node_id],
            )


def _suggest_volume_cleanup(view: StoreView, volume: Volume) -> Iterator[Finding]:
    related = [
        (directory, classify_directory(volume, directory)) for directory in volume.directories if not directory.is_empty
    ]
    separate = [
        directory.node_id
        for directory, relation in related
        if relation is DirectoryRelation.SEPARATE and directory.marker.role is DirectoryRole.PRIMARY
    ]
    if separate:
        text = f"has unrelated data of the same name on {format_list(_list_node_names(view, separate))}, which no task uses"
        yield _build_finding(view, volume.name, text, separate, is_suggestion=True)

    obsolete = [directory for directory in find_obsolete_directories(volume) if not directory.is_empty]
    if obsolete and not find_prune_obstacle(view, volume):
        nodes, size_bytes = (
            {directory.node_id for directory in obsolete},
            sum(directory.size_bytes for directory in obsolete),
        )
        amount = f"{format_size(size_bytes)} of " if size_bytes else ""
        text = f"has {amount}obsolete data on {format_list(_list_node_names(view, nodes))}"
        yield _build_finding(view, volume.name, text, nodes, command="prune", is_suggestion=True)


def _check_csi_volume(view: StoreView, volume: CsiVolume) -> Iterator[tuple[str, list[NodeId]]]:
    if volume.trouble is not None:
        yield f"is {format_volume_status(view, volume)}", [volume.trouble.node_id]
    elif nodes := [claim.node_id for claim in volume.claims if claim.trouble or claim.error]:
        yield f"is on {format_volume_status(view, volume)}", nodes
    elif explain_blocked_volume(view, volume):
        where = "on " if volume.step is CsiVolumePhase.READY else ""
        yield f"is {where}{format_volume_status(view, volume)}", [claim.node_id for claim in volume.claims]


def _check_local_volume(view: StoreView, volume: Volume) -> Iterator[tuple[str, list[NodeId]]]:
    move, copies = volume.move, volume.copies
    if move is not None:
        if move.error:
            yield f"cannot be moved to {format_node_name(view, move.target)}: {move.error}", [move.source, move.target]
    elif (recovery := copies.recovery) is not None:
        if recovery.error:
            node_name = format_node_name(view, recovery.node_id)
            yield f"is lost, and failover to its copy on {node_name} failed: {recovery.error}", [recovery.node_id]
    elif copies.round is not None:
        if copies.round.error:
            source, target = copies.round.source, copies.round.target
            yield f"cannot be copied to {format_node_name(view, target)}: {copies.round.error}", [source, target]
    elif copies.rule.count and assess_replicas(view, volume):
        has_own_finding = copies.failure is not None or find_volume_problem(view, volume) is not None
        if not has_own_finding and (reason := find_replication_error(view, volume)):
            yield f"is not being copied: {reason}", volume.nodes
    for lost in copies.lost:
        if lost.error:
            yield f"has stale data on {lost.hostname} that could not be set aside: {lost.error}", [lost.node_id]


def check_misplaced_data(view: StoreView, service: Service) -> list[Finding]:
    """Return a finding for each anonymous volume that has data that belongs in one of the service's named volumes."""
    warnings = list_misplaced_data_warnings(view, service)
    is_harmless = not warnings or not any(
        it.is_anonymous and it.is_essential for it in view.data_mounts.list_for_service(service.spec.name)
    )
    return [Finding(Check.VOLUME, text, "swarm volume ls --anonymous", is_suggestion=is_harmless) for text in warnings]


def check_waiting_tasks(
    view: StoreView, service: Service, reported_volumes: Collection[str], now: Instant
) -> list[Finding]:
    """Return a finding for the service's oldest task that is waiting for a volume, with the same wording as `swarm svc
    why`.

    Volumes in `reported_volumes` are skipped because they have their own finding. Volumes that are being moved or
    recovered are also skipped, because they are either making progress or reported separately.
    """
    waiting = [
        task
        for task in view.tasks_of_service(service.id)
        if task.status.state < TaskState.RUNNING and task.is_live and task.status.error
    ]
    for task in sorted(waiting, key=lambda task: task.created_at):
        spec = view.spec_of(task)
        if (
            spec is not None
            and is_waiting_for_volume(spec, task)
            and not _is_wait_explained(view, spec, task, reported_volumes)
        ):
            return [_build_wait_finding(view, service, spec, task, now)]
    return []


def check_second_servers(view: StoreView, service: Service) -> list[Finding]:
    """Return a finding if a task runs beside another server on an exclusive directory, or replicas have forked one."""
    remedy = f"swarm svc why {quote_for_shell(service.spec.name)}"
    for task in view.tasks_of_service(service.id):
        if text := describe_second_server(view, task):
            return [Finding(Check.VOLUME, text, remedy, peers=_list_node_names(view, [task.node_id]))]
    text = describe_forked_data(view, service.spec)
    return [Finding(Check.VOLUME, text, remedy)] if text else []


def is_waiting_for_volume(spec: ServiceSpec, task: Task) -> bool:
    """Return True if the task's error message is about a volume.

    The message is free text. All volume errors contain the word "volume", except for the scheduler's error about a CSI
    plugin.
    """
    if task.status.writer_conflict is not None:
        return True
    return "volume" in task.status.error or (task.status.state <= TaskState.PENDING and bool(find_csi_mounts(spec)))


def _is_wait_explained(view: StoreView, spec: ServiceSpec, task: Task, reported_volumes: Collection[str]) -> bool:
    local = [view.volumes.get_by_name(name) for name in expand_volume_names(spec, task.service_id, task.slot)]
    is_in_transit = any(volume.move or volume.copies.recovery for volume in local if volume)
    is_blocked = any(find_volume_problem(view, volume) for volume in local if volume)
    return (
        is_in_transit
        or is_blocked
        or any(volume.id in reported_volumes for volume in _list_csi_volumes(view, spec, task))
    )


def _list_csi_volumes(view: StoreView, spec: ServiceSpec, task: Task) -> list[CsiVolume]:
    owner = make_volume_owner(spec, task.slot, task.node_id)
    return [
        volume for source in find_csi_mounts(spec) if (volume := view.volumes.of_drivers.resolve_source(source, owner))
    ]


def _describe_plugin_error(view: StoreView, spec: ServiceSpec, task: Task) -> str:
    """Describe the failure of a CSI plugin that the task needs on its node. Return "" if all required plugins work."""
    node, needed = view.node(task.node_id), {volume.spec.driver for volume in _list_csi_volumes(view, spec, task)}
    silent = (
        []
        if node is None
        else [plugin for plugin in node.description.drivers if plugin.problem and plugin.name in needed]
    )
    return f"driver {silent[0].name} on {format_node_name(view, task.node_id)}: {silent[0].problem}" if silent else ""


def _build_wait_finding(view: StoreView, service: Service, spec: ServiceSpec, task: Task, now: Instant) -> Finding:
    silent = _describe_plugin_error(view, spec, task)
    reason, advice = "; ".join(filter(None, (task.status.error, silent))), ""
    nodes: Iterable[NodeId] = [task.node_id]
    if not task.node_id:
        ((_, affinity),) = group_by_affinity(view, service, spec, [task], {})
        advice, nodes = ("", ()) if affinity is None else (affinity.remedy, affinity.nodes)
        if loss := find_volume_loss(view, spec, service.id, task.slot, now):
            reason, advice = loss.text, loss.advice
    elif obstacle := find_preassigned_obstacle(view, spec, task):
        advice = obstacle.remedy
    name = service.spec.name
    text = (
        f"{name}.{spec.format_task_suffix(task.slot, format_node_name(view, task.node_id))} is waiting: "
        f"{truncate_node_text(reason)}"
    )
    may_pass = not (advice or silent) and now - task.created_at < VOLUME_WAIT_GRACE_S
    remedy = f"swarm svc why {quote_for_shell(name)}"
    return Finding(Check.VOLUME, text, remedy, peers=_list_node_names(view, nodes), is_suggestion=may_pass)


def _list_node_names(view: StoreView, nodes: Iterable[NodeId]) -> tuple[str, ...]:
    return tuple(sorted(format_node_name(view, id) for id in nodes))
