"""Declares the conditions of services that concern their volumes. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from swarm.model.features import Feature
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Service, Task
from swarm.model.reports.conditions import Check, Level
from swarm.model.specs import ServiceSpec
from swarm.model.states import TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.csi import CsiVolume, make_volume_owner
from swarm.model.volumes.mounts import expand_volume_names, find_csi_mounts
from swarm.plan.conditions.phrases import truncate_node_text
from swarm.plan.conditions.rules import Evaluation, Healthy, Problem, condition
from swarm.plan.conditions.subjects import SERVICE
from swarm.plan.conditions.volumes import find_plugin_problem
from swarm.plan.scheduler.by_volume import group_by_affinity
from swarm.plan.scheduler.filters import Filter
from swarm.plan.volumes.csi.node_affinity import find_preassigned_obstacle
from swarm.plan.volumes.explain import find_volume_loss
from swarm.plan.volumes.left_behind import describe_left_data
from swarm.plan.volumes.placement import list_slot_volumes
from swarm.plan.volumes.readiness import find_volume_problem
from swarm.plan.volumes.second_servers import describe_second_server
from swarm.plan.volumes.switches import list_left_data
from swarm.plan.volumes.uncovered import list_misplaced_data_warnings
from swarm.plan.volumes.writer_checks import describe_forked_data

VOLUME_WAIT_GRACE_S = 30.0
"""Seconds that a new task may wait for its volume before the wait is reported as a problem. A shorter wait is reported
as a notice.

A task may have to wait while a disk is being created or detached from another node, for example.
"""
LEFT_DATA_GRACE_S = 60.0
"""Seconds for which a service must lack its data. A release that fails on its new volume returns in less time."""
LEFT_DATA_LISTED_MAX = 3
"""The number of directories that one condition names."""


@condition("volume-wait", SERVICE, Check.VOLUME)
def assess_waiting_tasks(view: StoreView, service: Service, now: Instant) -> Iterator[Problem]:
    """Report the oldest task that is waiting for a volume, unless the volume is in transit or has a condition that says why."""
    waiting = [
        task for task in view.tasks_of_service(service.id) if task.status.error and is_waiting_for_volume(view, task)
    ]
    for task in sorted(waiting, key=lambda task: task.created_at):
        spec = view.spec_of(task)
        if spec is not None and not _is_wait_explained(view, spec, task):
            yield _describe_wait(view, service, spec, task, now)
            return


@condition("second-server", SERVICE, Check.VOLUME)
def assess_second_servers(view: StoreView, service: Service, now: Instant) -> Iterator[Problem]:
    """Report two servers that share a single-writer data directory, or replicas that each have a separate database."""
    has_data = bool(view.data_mounts.list_for_service(service.spec.name))
    for task in view.tasks_of_service(service.id) if has_data else ():
        if text := describe_second_server(view, task):
            yield Problem(Level.ERROR, "two writers", text, nodes=[task.node_id])
            return
    if text := describe_forked_data(view, service.spec):
        yield Problem(Level.ERROR, "data forked", text)


@condition("data-misplaced", SERVICE, Check.VOLUME)
def assess_misplaced_data(view: StoreView, service: Service, now: Instant) -> Iterator[Problem]:
    """Report an anonymous volume whose data belongs in a named volume."""
    for text in list_misplaced_data_warnings(view, service):
        mounts = view.data_mounts.list_for_service(service.spec.name)
        level = Level.WARNING if any(it.is_anonymous and it.is_essential for it in mounts) else Level.SUGGESTION
        yield Problem(level, "data misplaced", text, "swarm volume ls --anonymous")


@condition("data-left-behind", SERVICE, Check.VOLUME, alert=Feature.LEFT_DATA)
def assess_left_data(view: StoreView, service: Service, now: Instant) -> Evaluation:
    """Report data that a service has left on another node, or in another volume or path, in the last three days."""
    records = list_left_data(view, service, now)
    if not records:
        return Healthy("the data is in use again, was given up, or was left more than three days ago")
    text, newest = (
        "; also, ".join(describe_left_data(view, service, it) for it in records[:LEFT_DATA_LISTED_MAX]),
        records[0],
    )
    return Problem(
        Level.WARNING,
        "data left behind",
        text,
        nodes=[record.node_id for record in records],
        grace_s=LEFT_DATA_GRACE_S,
        occurrence=int(newest.left_at),
        since=newest.left_at,
    )


def is_waiting_for_volume(view: StoreView, task: Task) -> bool:
    """Return True if one of the task's volumes keeps it from being scheduled or from starting."""
    spec, status = view.spec_of(task), task.status
    if spec is None or not task.is_live or status.state >= TaskState.RUNNING:
        return False
    if status.writer_conflict is not None or status.is_volume_error:
        return True
    if status.state > TaskState.PENDING:
        # An older node does not classify its errors.
        return _is_wait_explained(view, spec, task) or bool(_describe_plugin_error(view, spec, task))
    if find_csi_mounts(spec):
        return True
    # The scheduler lists the filters that nodes failed only if no volume restricts the task's nodes.
    rejections = () if task.reason is None else task.reason.blocked
    if rejections:
        return any(it.filter == Filter.VOLUMES.label for it in rejections)
    return not task.node_id and bool(list_slot_volumes(spec, task.service_id, task.slot))


def _is_wait_explained(view: StoreView, spec: ServiceSpec, task: Task) -> bool:
    local = filter(None, map(view.volumes.get_by_name, expand_volume_names(spec, task.service_id, task.slot)))
    if any(volume.move or volume.copies.recovery or find_volume_problem(view, volume) for volume in local):
        return True
    return any(find_plugin_problem(view, volume) for volume in _list_csi_volumes(view, spec, task))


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


def _describe_wait(view: StoreView, service: Service, spec: ServiceSpec, task: Task, now: Instant) -> Problem:
    silent = _describe_plugin_error(view, spec, task)
    reason, advice = "; ".join(filter(None, (task.status.error, silent))), ""
    nodes: Collection[NodeId] = [task.node_id]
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
    return Problem(Level.NOTICE if may_pass else Level.ERROR, "waiting for a volume", text, nodes=nodes)
