"""Decides whether an update may stop a slot's healthy task. Pure.

An update stops no healthy task before the successor can start. Two conditions must hold:

1. The dependencies of the new spec are met. The `order` planner records that in the update's status, and until then the
   update replaces nothing (`ServiceContext.awaits_dependencies`).
2. The new image is on the task's node. A stop-first step therefore begins by asking that node to pull the image, and
   the scheduler then prefers the node (`plan/scheduler/prefetched.py`).

The successor is created only afterward. Creating it first and holding it in READY was rejected: it would not fit beside
its predecessor if the service has a host port, fills its node, or has a volume or a limit of replicas per node.

If the pull fails, the step is recorded as a rejected task. It counts as a failure of the update and appears in the
slot's history like any other, while the old task keeps running. An image that cannot read the slot's database
(`plan/volumes/major_versions.py`) is recorded in the same way, and also rolls the update back.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from attrs import evolve

from swarm.model.changes import Advance, Change, Create
from swarm.model.features import Feature
from swarm.model.objects import Task, TaskStatus
from swarm.model.placement_reasons import ReasonCode
from swarm.model.prefetch import PrefetchState
from swarm.model.specs import ContainerSpec
from swarm.model.states import TaskOrigin, TaskState
from swarm.plan.services.context import ServiceContext, make_task_reason, shorten_id
from swarm.plan.services.prefetch import is_node_able_to_prefetch, request_prefetch
from swarm.plan.services.slots import Slot
from swarm.plan.services.successor import SlotRepair, make_task_creation_change


def await_image(ctx: ServiceContext, leaving: Iterable[Task]) -> list[Change] | None:
    """Return None if the `leaving` tasks may stop as far as the new image is concerned. Otherwise return the changes
    that request the image, which are empty if it has been requested already.
    """
    runtime = ctx.spec.task.runtime
    if not isinstance(runtime, ContainerSpec):
        return None
    for task in leaving:
        old = ctx.spec_of(task).task.runtime
        if isinstance(old, ContainerSpec) and old.image == runtime.image:
            continue
        if not is_node_able_to_prefetch(ctx.view, task, ctx.need) or not ctx.view.versions.supports(Feature.PREFETCH):
            continue
        state = ctx.get_prefetch_state(task)
        if state is not PrefetchState.PULLED:
            return [request_prefetch(task, ctx.spec, ctx.prefetch_id)] if state is None else []
    return None


def find_failed_prefetch(ctx: ServiceContext, tasks: Iterable[Task]) -> Task | None:
    """Return the running task whose node could not pull the image of the current revision, or None."""
    return next((task for task in tasks if ctx.get_prefetch_state(task) is PrefetchState.FAILED and task.is_up), None)


def has_pulled_image(ctx: ServiceContext, tasks: Collection[Task]) -> bool:
    """Return True if the current revision's image was pulled for a slot, and no pull keeps failing for a running task.

    A moving slot has tasks on two nodes. If one success were enough, its step would be tried and rejected without end.
    """
    is_pulled = any(ctx.get_prefetch_state(task) is PrefetchState.PULLED for task in tasks)
    return is_pulled and find_failed_prefetch(ctx, tasks) is None


def reject_update_step(ctx: ServiceContext, slot: Slot, old: Task) -> SlotRepair:
    """Return the changes that record a failed pull on the node of `old` as a rejected step of the update."""
    assert old.status.prefetch is not None, "the node must have reported the failure"
    text = f"the image of revision {ctx.service.revision} is not available; {shorten_id(old.id)} keeps running"
    reason = make_task_reason(ReasonCode.UPDATED, text, old)
    new = make_task_creation_change(ctx, slot, reason, origin=TaskOrigin.UPDATE).object
    assert isinstance(new, Task)
    step = evolve(new, node_id=old.node_id, desired=TaskState.READY)
    status = TaskStatus(TaskState.REJECTED, ctx.now, "cannot run here", old.status.prefetch.error, applied_at=ctx.now)
    if conflict := ctx.find_version_conflict(old):
        status = evolve(status, error=conflict, has_left_database=True)
    # The task is rejected in a change of its own, so that the failure produces the usual event.
    changes: list[Change] = [Create(step), Advance(step.id, desired=TaskState.SHUTDOWN, status=status)]
    # Only a successful pull makes the update try the slot again, so a task that is about to replace `old` must pull too.
    unasked = (task for task in slot.live if not ctx.is_clean(task) and ctx.get_prefetch_state(task) is None)
    changes += [request_prefetch(task, ctx.spec, ctx.prefetch_id) for task in unasked]
    return SlotRepair(changes, ended=[evolve(step, status=status)], is_image_missing=True)
