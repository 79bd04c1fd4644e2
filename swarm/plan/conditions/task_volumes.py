"""Declares the conditions of services that concern their volumes. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from shlex import quote

from swarm.model.features import Feature
from swarm.model.ids import Instant, NodeId, Slot
from swarm.model.objects import Node, Service, Task
from swarm.model.reports.conditions import Check, Level
from swarm.model.specs import Replicated, ServiceSpec
from swarm.model.states import Availability, NodeState, TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.csi import CsiVolume, make_volume_owner
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.model.volumes.mounts import expand_volume_names, find_csi_mounts
from swarm.plan.conditions.phrases import truncate_node_text
from swarm.plan.conditions.rules import Evaluation, Healthy, Problem, condition
from swarm.plan.conditions.subjects import SERVICE
from swarm.plan.conditions.volumes import find_plugin_problem
from swarm.plan.progress.counts import count_service_tasks
from swarm.plan.scheduler.by_tie import fits_on_node
from swarm.plan.scheduler.by_volume import group_by_affinity
from swarm.plan.scheduler.filters import Filter
from swarm.plan.scheduler.sidecars import compute_network_owner_affinity, get_network_owner
from swarm.plan.volumes.csi.node_affinity import find_preassigned_obstacle
from swarm.plan.volumes.explain import find_volume_loss
from swarm.plan.volumes.left_behind import may_stay_on
from swarm.plan.volumes.placement import compute_volume_affinity, list_slot_volumes
from swarm.plan.volumes.readiness import find_volume_problem
from swarm.plan.volumes.second_servers import describe_second_server
from swarm.plan.volumes.switches import find_mount, list_left_data
from swarm.plan.volumes.ties import TieFinder, TieStrength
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
        "; also, ".join(_describe_left_data(view, service, it) for it in records[:LEFT_DATA_LISTED_MAX]),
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


def _describe_left_data(view: StoreView, service: Service, record: DataMount) -> str:
    """Name a directory that a running service has left, its node, and the way back."""
    volume = view.volumes.get_by_name(record.source)
    node = format_node_name(view, volume.nodes[0] if volume is not None and len(volume.nodes) == 1 else record.node_id)
    kind = {DataMountKind.BIND: "host path", DataMountKind.NAMED: "volume"}.get(record.kind, "anonymous volume")
    place = f"{kind} {record.short_source}" + (f" (subpath {record.subpath})" if record.subpath else "")
    if _is_renewed(view, record):
        advice = f"a new volume has replaced it, so copy what you need with `{_format_export_command(record)}`"
    elif find_mount(service, record, view.data_mounts.list_for_slot(record.service_name, record.slot)) is not None:
        advice = _format_return_advice(view, service, record)
    elif record.is_anonymous:
        advice = f"to go back, undo the change that replaced it at {record.target}"
    else:
        advice = f"to go back, mount it at {record.target} again"
    content = record.description if record.has_any_database else "files"
    return f"service {service.spec.name} has left {content} in {place} on {node}; {advice}; newer writes are not merged"


def _is_renewed(view: StoreView, record: DataMount) -> bool:
    """Return True if the slot has a newer anonymous volume for the same node and mount point, and so will not return."""
    records = view.data_mounts.list_for_slot_on_node(record.service_name, record.slot, record.node_id)
    newer = (it for it in records if it.target == record.target and it.recency > record.recency)
    return record.is_anonymous and any(it.is_anonymous for it in newer)


def _format_export_command(record: DataMount) -> str:
    return f"swarm volume export {record.short_source} -o FILE"


def _format_return_advice(view: StoreView, service: Service, record: DataMount) -> str:
    """Return advice on how to move the service back to the record's node.

    The advice includes a constraint only if the task can run there. Otherwise the constraint would stop the service.
    """
    node, name = view.node(record.node_id), format_node_name(view, record.node_id)
    # A sidecar only follows the service whose network it shares.
    owner = view.get_service_by_name(get_network_owner(service.spec)) or service
    later = f"`swarm svc why {service.spec.name}` shows the way back"
    if node is None or node.status.state is not NodeState.READY or node.spec.availability is not Availability.ACTIVE:
        return f"once {name} is ready and active, {later}"
    if excluded := next((it for it in (owner, service) if not may_stay_on(node, it.spec)), None):
        return f"to go back, change the constraints of {excluded.spec.name} to require {name}"
    if _is_kept_away(view, owner, record.slot, node) or view.count_nodes_with_hostname(name) != 1:
        export = f" with `{_format_export_command(record)}`" if record.is_anonymous else ""
        return f"it cannot return there, so copy what you need from there{export}"
    if not all(fits_on_node(view, it, record.slot, node) for it in (owner, service)):
        return f"once its task fits on {name} again, {later}"
    return f"to go back, run `swarm svc update {owner.spec.name} --constraint-add {quote(f'node.hostname=={name}')}`"


def _is_kept_away(view: StoreView, service: Service, slot: Slot, node: Node) -> bool:
    """Return whether the service cannot be constrained to the node.

    That is the case if it is not a single replica, or if other data of the slot or its sidecars keeps it elsewhere.
    """
    spec = service.spec
    affinities = (
        compute_volume_affinity(view, service, spec, slot, {}),
        compute_network_owner_affinity(view, spec, slot),
    )
    return (
        spec.mode != Replicated(1)
        or any(affinity is not None and node.id not in affinity.nodes for affinity in affinities)
        or any(tie.strength is TieStrength.REQUIRED for tie in TieFinder(view, spec, service.id).list_ties(slot))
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
    effect = "a task is waiting for a volume" if count_service_tasks(view, service).running else "down"
    return Problem(Level.NOTICE if may_pass else Level.ERROR, "waiting for a volume", text, nodes=nodes, effect=effect)
