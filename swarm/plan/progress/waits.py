"""Describes what the tasks of a service are waiting for."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.ids import NodeId, RevisionNumber
from swarm.model.image import format_image_name
from swarm.model.objects import Task
from swarm.model.placement_reasons import ReasonCode
from swarm.model.specs import ContainerSpec, ProcessSpec, ServiceSpec
from swarm.model.states import NodeState, TaskState, UpdateState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.durations import format_exact_duration
from swarm.plan.members.quorum import describe_stop_wait, find_stop_obstacle
from swarm.plan.nodes.fencing import describe_needed_fence
from swarm.plan.progress.serving import SlotCounts
from swarm.plan.services.completion import has_succeeded
from swarm.plan.services.context import ServiceContext
from swarm.plan.services.prefetch import find_unanswered_request
from swarm.plan.services.restart import describe_restart_delay, get_end_time
from swarm.plan.services.slots import is_still_stopping

_ROLLBACK_STATES = (UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_PAUSED, UpdateState.ROLLBACK_COMPLETED)
SLOW_STARTUP_STEP_S = 3.0
"""Seconds after which a task's current startup step is included in the progress report."""
LONG_GRACE_PERIOD_S = 20.0
"""The shortest grace period that the progress report mentions. The default of ten seconds needs no explanation."""


def format_slot_name(ctx: ServiceContext, task: Task) -> str:
    """Return the slot's name, which is stable across task replacements: `web.1`, or `web.HOSTNAME` for a global service."""
    return f"{ctx.spec.name}.{ctx.spec.format_task_suffix(task.slot, format_node_name(ctx.view, task.node_id))}"


def describe_stalled_node(view: StoreView, id: NodeId) -> str:
    """Return a node's name with its stalled runtime and the way out, or an empty string if it reports no stall."""
    node = view.node(id)
    if node is None or node.status.state is not NodeState.READY or not node.description.stalled:
        return ""
    kinds = " and ".join(node.description.stalled)
    return f"{format_node_name(view, id)}, where {kinds} is not responding; if that lasts, restart it there"


def _record_wait_reason(ctx: ServiceContext, task: Task, waits: dict[str, None]) -> None:
    if not task.is_live:
        return
    if task.reason is not None and task.reason.code is ReasonCode.WAITING:
        waits[task.reason.text] = None
    elif task.status.state <= TaskState.PENDING and task.status.error:
        waits[task.status.error] = None
    elif ctx.get_start_time(task) > ctx.now and (due := describe_restart_delay(task, ctx.now)):
        waits[f"{format_slot_name(ctx, task)} {due}"] = None
    elif task.wait_text:
        waits[task.wait_text] = None
    elif (request := find_unanswered_request(task)) is not None and request.id == ctx.prefetch_id:
        result = task.status.prefetch
        delay = f": {result.error}" if result is not None and result.id == request.id and result.error else ""
        node = format_node_name(ctx.view, task.node_id)
        waits[f"pulling {format_image_name(request.image)} on {node} before the old task stops{delay}"] = None
    elif task.is_up and task.status.is_unready:
        waits[f"{format_slot_name(ctx, task)} {task.status.describe_unreadiness()}"] = None
    elif not ctx.is_clean(task) and (obstacle := find_stop_obstacle(ctx.view, task, ctx.now)):
        waits[describe_stop_wait(obstacle)] = None
    elif needs := _describe_startup_delay(ctx, task):
        state = task.status.state.name.lower()
        waits[f"{state} on {format_node_name(ctx.view, task.node_id)}: {needs}"] = None


def _describe_startup_delay(ctx: ServiceContext, task: Task) -> str:
    """Explain why an assigned task is not running yet: an error that its node keeps retrying, or a slow startup step."""
    if task.status.state < TaskState.RUNNING and task.status.error:
        return task.status.error
    is_slow = task.status.failed_probe is not None or task.status.applied_at + SLOW_STARTUP_STEP_S <= ctx.now
    return describe_startup_step(task, ctx.spec) if is_slow else ""


def describe_startup_step(task: Task, spec: ServiceSpec) -> str:
    """Describe the startup step that a task is in, or return an empty string if there is nothing to report."""
    if task.status.state is TaskState.STARTING and task.status.failed_probe is not None:
        return task.status.failed_probe.describe_wait()
    if not isinstance(spec.task.runtime, ContainerSpec):
        is_checked = isinstance(spec.task.runtime, ProcessSpec) and spec.task.runtime.health is not None
        return (
            "the health check has not succeeded yet" if is_checked and task.status.state is TaskState.STARTING else ""
        )
    match task.status.state:
        case TaskState.PREPARING:
            joined = "joining the network and " if spec.task.networks else ""
            return f"{joined}pulling the image if it is not on the node"
        case TaskState.STARTING if task.status.writer_conflict is None:
            return _describe_container_start(task, spec.task.runtime)
    return ""


def _describe_container_start(task: Task, container: ContainerSpec) -> str:
    has_database = task.data_check is not None and bool(task.data_check.records)
    first = "the task to open its database" if has_database else "the container to start"
    test = () if container.health is None else container.health.test
    if not test:
        # Until a probe has failed, only the engine knows whether the image defines a health check.
        return f"waiting for {first}, and for its image's health check if it has one"
    if test[0] == "NONE":
        return f"waiting for {first}"
    return (
        f"waiting for {first}, and for the health check to pass"
        if has_database
        else "waiting for the health check to pass"
    )


def _describe_long_grace_period(ctx: ServiceContext, task: Task) -> str:
    """Explain that the service is waiting for an old task with a long grace period, or return an empty string.

    The wait is deliberate: after the deploy, a script may remove something that the old version still needs.
    """
    runtime = ctx.spec_of(task).task.runtime
    grace_s = runtime.stop_grace_s if isinstance(runtime, ContainerSpec | ProcessSpec) else None
    if not grace_s or grace_s < LONG_GRACE_PERIOD_S:
        return ""
    return f"the old task has a grace period of {format_exact_duration(grace_s)} to finish its work"


def _has_failed(ctx: ServiceContext, task: Task) -> bool:
    """Return True if the task has failed, or has exited with code 0 although it is meant to keep running."""
    if task.status.state is TaskState.COMPLETE:
        return not ctx.is_job and not has_succeeded(ctx, task)
    return task.status.state in (TaskState.FAILED, TaskState.REJECTED)


def collect_wait_reasons(ctx: ServiceContext, counts: SlotCounts) -> Iterator[None]:
    """Record in `counts` the tasks that are still stopping, the reasons for waiting, and the latest failure."""
    since = ctx.service.revision
    status = ctx.service.update_status
    if ctx.service.previous is None and status is not None and status.state in _ROLLBACK_STATES:
        since = RevisionNumber(since - 1)
    for task in counts.notable:
        if is_still_stopping(ctx, task):
            counts.stopping += 1
            if stall := describe_stalled_node(ctx.view, task.node_id):
                counts.waits[f"stopping on {stall}"] = None
            if fence := describe_needed_fence(ctx.view, task):
                counts.waits[fence] = None
            if counts.served == counts.desired and (grace := _describe_long_grace_period(ctx, task)):
                counts.waits[grace] = None
        _record_wait_reason(ctx, task, counts.waits)
        is_overdue = task.status.readiness is not None and task.status.readiness.is_overdue
        failed = task.revision >= since and (_has_failed(ctx, task) or is_overdue)
        if failed and (counts.failure is None or get_end_time(task) > get_end_time(counts.failure)):
            counts.failure = task
        yield
