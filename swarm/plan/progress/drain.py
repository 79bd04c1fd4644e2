"""Reports the progress of a drain: the tasks and volumes that it waits for, and the data that stays behind. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import TypeAlias

from swarm.model.ids import NEVER, NodeId, ServiceId, Slot
from swarm.model.objects import Node, Task, Volume
from swarm.model.placement_reasons import ReasonCode
from swarm.model.reports.progress import DrainProgress
from swarm.model.states import NodeState, TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.members.quorum import describe_stop_wait, find_stop_obstacle, is_working_member
from swarm.plan.nodes.fencing import describe_needed_fence
from swarm.plan.progress.waits import describe_stalled_node
from swarm.plan.volumes.left_behind import list_drain_warnings
from swarm.plan.volumes.migration import check_move_source, find_colocated_volumes, find_drain_moves
from swarm.plan.volumes.placement import list_slot_volumes
from swarm.plan.volumes.targets import MoveTargets

BLOCKED_REASONS_MAX = 5
"""The maximum number of distinct reasons to report. More would not fit on a screen."""
_DEFERRED_STOP_MESSAGE = "the node is down, and will stop its old tasks when it comes back"

ServiceSlot: TypeAlias = tuple[ServiceId, Slot]


def find_interrupted_slots(view: StoreView, node_id: NodeId, known: Iterable[ServiceSlot] = ()) -> list[ServiceSlot]:
    """Return the slots whose running task was stopped in order to leave the node, and that do not run again yet.

    `known` is an earlier result. It is needed because failing replacements push the stopped task out of the history.
    """
    slots = set(known)
    for task in view.tasks_of_node(node_id):
        is_replica = task.slot and task.job_iteration is None and not task.one_off
        if is_replica and not task.is_live and _was_stopped_to_move(view, task):
            slot = task.service_id, task.slot
            # A task that never passed its health check was not serving, even though its process ran.
            tasks = _list_slot_tasks(view, slot)
            if [it for it in tasks if it.status.state is TaskState.RUNNING or it.status.running_at][-1:] == [task]:
                slots.add(slot)
    return sorted(slot for slot in slots if not any(map(_has_started, _list_slot_tasks(view, slot))))


def _has_started(task: Task) -> bool:
    """Return True if the task is ready, or is running and will not become ready by waiting."""
    return task.is_ready or task.is_unreachable


def _was_stopped_to_move(view: StoreView, task: Task) -> bool:
    if task.has_reason(ReasonCode.CONSTRAINT):  # the reason of a volume's move, but also of any earlier eviction
        return any(volume.move or task.node_id not in volume.nodes for volume in _list_tracked_volumes(view, task))
    return task.has_reason(ReasonCode.NODE_DRAINED)


def compute_drain_progress(
    view: StoreView, node_id: NodeId, interrupted: Iterable[ServiceSlot] | None = None
) -> DrainProgress:
    """Return what a drain still waits for. `interrupted` is the result of `find_interrupted_slots`.

    A drain has converged when no task and no migrating volume remains, and the replacements run. A DOWN node cannot
    confirm that a task has stopped. Tasks that such a node was asked to stop are not counted, because their
    replacements already run elsewhere. A task whose replacement needs a fence gets a warning.
    """
    node = view.node(node_id)
    state = node.status.state if node is not None else NodeState.DOWN
    remaining = [task for task in view.tasks_of_node(node_id) if task.is_on_node]
    if state is NodeState.DOWN:
        live = [task for task in remaining if task.is_live]
        if remaining and not live:
            fences = filter(None, (describe_needed_fence(view, task) for task in remaining))
            return DrainProgress(
                node_id,
                0,
                converged=True,
                blocked=(_DEFERRED_STOP_MESSAGE,),
                left_behind=(*fences, *list_drain_warnings(view, node_id)),
            )
        remaining = live
    migrations = (
        [] if node is None or state is NodeState.DOWN else _describe_migrations(view, node, is_idle=not remaining)
    )
    slots = find_interrupted_slots(view, node_id) if interrupted is None else list(interrupted)
    awaited = [slot for slot in slots if _is_replacement_awaited(view, node, slot)]
    if not remaining and not migrations and not awaited:
        warnings = (*_describe_abandoned_slots(view, slots), *list_drain_warnings(view, node_id))
        return DrainProgress(node_id, 0, converged=True, left_behind=warnings)
    waits = {slot: _explain_replacement(view, slot) for slot in awaited}
    causes = [(task.service_id, _explain_remaining_task(view, task)) for task in remaining]
    for task in remaining:
        waits.pop((task.service_id, task.slot), None)
    counts = Counter([*causes, *((id, text) for (id, _), text in waits.items())])
    texts = [f"{count} of {_format_service_name(view, id)} {text}" for (id, text), count in counts.items() if text]
    texts = (migrations or (_describe_failed_moves(view, node_id) if remaining else [])) + texts
    if state in (NodeState.DISCONNECTED, NodeState.UNKNOWN):
        texts.insert(0, "the node is not responding")
    elif remaining and (stall := describe_stalled_node(view, node_id)):
        texts.insert(0, f"the tasks are on {stall}")
    return DrainProgress(node_id, len(remaining), False, tuple(texts)[:BLOCKED_REASONS_MAX], len(migrations))


def _describe_migrations(view: StoreView, node: Node, *, is_idle: bool) -> list[str]:
    """Return a line for each volume that is migrating off the node. `is_idle` means that the node has no tasks."""
    moves = [(volume.name, volume.move) for volume in view.volumes.all() if volume.move is not None]
    descriptions = [
        f"volume {name} is moving to {format_node_name(view, move.target)}" + (f" ({move.error})" if move.error else "")
        for name, move in moves
        if move.source == node.id
    ]
    if is_idle and not descriptions:
        # The client starts to watch before the planner has reacted to the drain. Without this, a node that has only idle
        # volumes would count as drained in that window.
        pending = [volume for move in find_drain_moves(view) for volume in move.volumes if volume.nodes == [node.id]]
        return [
            f"volume {volume.name} is about to move"
            + (f" (last attempt: {volume.move_failure.error})" if volume.move_failure else "")
            for volume in pending
        ]
    return descriptions


def _describe_failed_moves(view: StoreView, node_id: NodeId) -> list[str]:
    failures = [
        (volume.name, volume.move_failure)
        for volume in view.volumes.all()
        if volume.move_failure and volume.nodes == [node_id]
    ]
    return [
        f"volume {name} did not move to {format_node_name(view, failure.target)}: {failure.error}"
        for name, failure in failures
    ]


def _list_slot_tasks(view: StoreView, slot: ServiceSlot) -> list[Task]:
    """Return the slot's tasks, oldest first."""
    return list(view.slots_of_service(slot[0]).get(slot[1], ()))


def _find_replacement(view: StoreView, slot: ServiceSlot) -> Task | None:
    return next(
        (task for task in reversed(_list_slot_tasks(view, slot)) if task.is_live and not _has_started(task)), None
    )


def _list_tracked_volumes(view: StoreView, task: Task) -> list[Volume]:
    spec = view.spec_of(task)
    mounted = [] if spec is None else list_slot_volumes(spec, task.service_id, task.slot)
    return [volume for it in mounted if (volume := view.volumes.get_by_name(it.name)) is not None and volume.homes]


def _is_replacement_awaited(view: StoreView, node: Node | None, slot: ServiceSlot) -> bool:
    """Return whether the drain waits for the slot's new task. A member's, or any with `--stop-pinned`, may stay pending."""
    task = _find_replacement(view, slot)
    if task is None or node is None or (node.spec.stops_stuck and _is_replacement_stuck(view, slot)):
        return False
    if not (node.spec.stops_stuck or _is_member(view, slot)) or task.node_id or not task.status.error:
        return True
    return any(node.id not in volume.nodes for volume in _list_tracked_volumes(view, task))


def _is_member(view: StoreView, slot: ServiceSlot) -> bool:
    service = view.service(slot[0])
    return service is not None and service.spec.members is not None


def _find_failed_attempt(view: StoreView, slot: ServiceSlot) -> Task | None:
    # The attempt before the current one counts too, or the failure would disappear during each restart delay.
    attempts = reversed(_list_slot_tasks(view, slot)[-2:])
    return next(
        (it for it in attempts if it.status.state in (TaskState.FAILED, TaskState.REJECTED) and it.node_id), None
    )


def _is_replacement_stuck(view: StoreView, slot: ServiceSlot) -> bool:
    """Return True if the replacement fails, or waits for a dependency, which the drain may have stopped."""
    task = _find_replacement(view, slot)
    return task is not None and bool(task.wait_text or _find_failed_attempt(view, slot))


def _describe_abandoned_slots(view: StoreView, slots: Iterable[ServiceSlot]) -> Iterator[str]:
    """Yield a warning for each slot whose replacement is stuck, or has failed and may not be restarted."""
    for slot in slots:
        if _is_replacement_stuck(view, slot):
            yield f"{_format_service_name(view, slot[0])}.{slot[1]} is down: {_explain_replacement(view, slot)}"
        elif _is_member(view, slot) and _find_replacement(view, slot) is not None:
            name = f"{_format_service_name(view, slot[0])}.{slot[1]}"
            yield f"member {name} fits on no other node, and is down until this one is activated or another is added"
        for task in _list_slot_tasks(view, slot)[-1:]:
            has_failed = task.status.state is not TaskState.COMPLETE
            if has_failed and task.reason is not None and task.reason.code is ReasonCode.NOT_RESTARTED:
                yield f"{_format_service_name(view, slot[0])}.{slot[1]} is down: its replacement {task.reason.text}"


def _explain_remaining_task(view: StoreView, task: Task) -> str:
    """Say why a task is still on the node. Return an empty string if the line of a moving volume says it."""
    if not task.is_live:
        return "stopping"
    # The return of a node explains only seconds of waiting, so no clock is needed.
    if obstacle := find_stop_obstacle(view, task, NEVER):
        return f"waiting: {describe_stop_wait(obstacle)}; to stop it anyway, add --force"
    if is_working_member(view, task) and not any(volume.move for volume in _list_tracked_volumes(view, task)):
        return "about to leave"
    is_replica = task.slot and task.job_iteration is None and not task.one_off
    volumes = [volume for volume in _list_tracked_volumes(view, task) if volume.nodes == [task.node_id]]
    if is_replica and volumes:
        return "" if any(volume.move for volume in volumes) else _explain_unmoved_volume(view, volumes[0])
    slot = task.service_id, task.slot
    if is_replica and _find_replacement(view, slot) not in (None, task):
        return _explain_external_volume(view, task) or _explain_replacement(view, slot)
    if task.reason is not None and task.reason.code is ReasonCode.WAITING:
        return f"waiting: {task.reason.text}"
    return "about to leave"


def _explain_external_volume(view: StoreView, task: Task) -> str:
    """Name an untracked external volume of a task whose replacement cannot start. Otherwise return an empty string.

    The drain does not adopt such a volume by itself, because each node may have its own volume of that name.
    """
    spec, tasks = view.spec_of(task), _list_slot_tasks(view, (task.service_id, task.slot))
    errors = [it.status.error for it in tasks[tasks.index(task) + 1 :]]
    tracked = {volume.name for volume in _list_tracked_volumes(view, task)}
    for volume in [] if spec is None else list_slot_volumes(spec, task.service_id, task.slot):
        if volume.is_external and volume.name not in tracked and any(volume.name in error for error in errors):
            command = f"swarm volume create {volume.name} --home {format_node_name(view, task.node_id)}"
            return f"cannot leave without external volume {volume.name}: run `{command}`, and the drain moves it"
    return ""


def _explain_unmoved_volume(view: StoreView, volume: Volume) -> str:
    group = find_colocated_volumes(view, volume)
    obstacle = next(filter(None, (check_move_source(view, member) for member in group)), "")
    if not obstacle:
        targets = MoveTargets(view)
        if targets.choose(group) is not None:
            return f"waiting for volume {volume.name} to move"
        other = next((node.id for node in view.nodes() if node.id not in volume.nodes), None)
        obstacle = f"no other node can receive volume {volume.name}"
        obstacle += f" ({targets.check(group, other)})" if other else ""
    return f"cannot be placed elsewhere: {obstacle}"


def _explain_replacement(view: StoreView, slot: ServiceSlot) -> str:
    """Say why the slot's replacement does not run yet. Return an empty string if the line of a moving volume says it."""
    task = _find_replacement(view, slot)
    assert task is not None, "the slot must have a replacement"
    volumes = _list_tracked_volumes(view, task)
    if any(volume.move for volume in volumes):
        return ""
    if attempt := _find_failed_attempt(view, slot):
        return f"cannot start on {format_node_name(view, attempt.node_id)}: {attempt.status.error}"
    if task.node_id:
        wait = task.status.error or (task.waits_for and f"waiting for {task.waits_for}")
        return f"starting on {format_node_name(view, task.node_id)}" + (f" ({wait})" if wait else "")
    # A move ends with a promotion. Until that is done, the scheduler's error only describes the move.
    if not task.status.error or any(primary.promotion for volume in volumes for primary in volume.homes):
        return "waiting for a node"
    return f"cannot be placed elsewhere: {task.status.error}"


def _format_service_name(view: StoreView, id: ServiceId) -> str:
    service = view.service(id)
    return id if service is None else service.spec.name
