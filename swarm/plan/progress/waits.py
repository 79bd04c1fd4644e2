"""What the tasks of a service wait for, in words."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.ids import RevisionNumber
from swarm.model.objects import Task
from swarm.model.placement_reasons import ReasonCode
from swarm.model.specs import ContainerSpec, ProcessSpec, ServiceSpec
from swarm.model.states import RestartCondition, TaskState, UpdateState
from swarm.model.store.node_names import node_name
from swarm.plan.progress.serving import Count
from swarm.plan.services.context import ServiceContext
from swarm.plan.services.restart import due_text, ended_at
from swarm.plan.services.slots import is_held

_ROLLBACK = (UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_PAUSED, UpdateState.ROLLBACK_COMPLETED)
STEP_SHOWN_S = 3.0
"""Seconds after which a task's current step is mentioned."""


def slot_name(ctx: ServiceContext, task: Task) -> str:
    """The slot's name, which stays when its task is replaced: `web.1`, or `web.HOSTNAME` for global services."""
    return f"{ctx.spec.name}.{ctx.spec.part(task.slot, node_name(ctx.view, task.node_id))}"


def _note_wait(ctx: ServiceContext, task: Task, waits: dict[str, None]) -> None:
    if not task.is_live:
        return
    if task.reason is not None and task.reason.code is ReasonCode.WAITING:
        waits[task.reason.text] = None
    elif task.status.state <= TaskState.PENDING and task.status.error:
        waits[task.status.error] = None
    elif ctx.start_of(task) > ctx.now and (due := due_text(task, ctx.now)):
        waits[f"{slot_name(ctx, task)} {due}"] = None
    elif task.wait_text:
        waits[task.wait_text] = None
    elif needs := _obstacle(ctx, task):
        state = task.status.state.name.lower()
        waits[f"{state} on {node_name(ctx.view, task.node_id)}: {needs}"] = None


def _obstacle(ctx: ServiceContext, task: Task) -> str:
    """Why a task that has a node does not run yet: what its node keeps trying in vain, or a step that takes long."""
    if task.status.state < TaskState.RUNNING and task.status.error:
        return task.status.error
    return step_under_way(task, ctx.spec) if task.status.applied_at + STEP_SHOWN_S <= ctx.now else ""


def step_under_way(task: Task, spec: ServiceSpec) -> str:
    """What a task does before it runs; empty when there is nothing to mention.

    For containers, the text is conditional, since only the engine knows whether an image has a health check.
    """
    if not isinstance(spec.task.runtime, ContainerSpec):
        is_checked = isinstance(spec.task.runtime, ProcessSpec) and spec.task.runtime.health is not None
        return (
            "its health check has not succeeded yet" if is_checked and task.status.state is TaskState.STARTING else ""
        )
    match task.status.state:
        case TaskState.PREPARING:
            joined = "its network is joined, and " if spec.task.networks else ""
            return f"{joined}its image is pulled if it is missing there"
        case TaskState.STARTING:
            return "with a health check it runs once that has passed"
    return ""


def note_waits(ctx: ServiceContext, count: Count) -> Iterator[None]:
    """Collect the tasks that have yet to stop, the reasons for waiting, and the latest failure.

    For a service that always restarts, a task that completed counts as failed, too.
    """
    runs_on = not ctx.is_job and ctx.spec.task.restart.condition is RestartCondition.ANY
    failures = (TaskState.FAILED, TaskState.REJECTED, *([TaskState.COMPLETE] if runs_on else []))
    since = ctx.service.revision
    status = ctx.service.update_status
    if ctx.service.previous is None and status is not None and status.state in _ROLLBACK:
        since = RevisionNumber(since - 1)
    for task in count.notable:
        if is_held(ctx, task):
            count.stopping += 1
        _note_wait(ctx, task, count.waits)
        failed = task.revision >= since and task.status.state in failures
        if failed and (count.failure is None or ended_at(task) > ended_at(count.failure)):
            count.failure = task
        yield
