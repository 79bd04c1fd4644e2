"""The next task of a slot: how it is created, and when it may start."""

from __future__ import annotations

from collections.abc import Iterable

from attrs import define, field

from swarm.model.changes import Advance, Change, Create
from swarm.model.ids import Instant, TaskId
from swarm.model.ids import Slot as Number
from swarm.model.objects import NEVER, Task
from swarm.model.placement_reasons import Reason, ReasonCode
from swarm.model.states import Origin, TaskState
from swarm.plan.nodes.leases import strictest_spec
from swarm.plan.services.context import ServiceContext, because
from swarm.plan.services.keys import tasks_of
from swarm.plan.services.restart import old_task_timeout_s
from swarm.plan.services.slots import Slot, holds_when_stopped, is_held, stop

CLOCK_STEP_S = 1e-6
"""The smallest step that a number of seconds since 1970 can represent."""


@define
class Repair:
    """The changes for one slot. `ended` are the tasks whose end they handle."""

    changes: list[Change] = field(factory=list)
    ended: list[Task] = field(factory=list)
    given_up: Task | None = None
    """The newest ended task that is not restarted."""

    def stop(self, task: Task, code: ReasonCode, text: str) -> None:
        """Tell a task to stop."""
        self.changes.append(stop(task, because(code, text)))

    def wait(self, task: Task, text: str) -> None:
        """Record on a task why it still runs where it should not."""
        reason = because(ReasonCode.WAITING, text)
        if task.reason != reason:
            self.changes.append(Advance(task.id, reason=reason))


def new_task(
    ctx: ServiceContext,
    slot: Slot,
    reason: Reason,
    *,
    stopping: Iterable[Task] = (),
    start_after: Instant = NEVER,
    origin: Origin = Origin.CREATED,
    restarts: int = 0,
) -> Create:
    """Create a task of the current revision. It is wanted READY while it must wait for a delay, or for others to stop.

    `stopping` are tasks that the same plan tells to stop. The commit of a new task marks no key dirty, so this sets the
    wake at which the slot is examined again.
    """
    service, now = ctx.service, ctx.now
    held = [task for task in (*slot.tasks, *slot.leaving) if is_held(ctx, task)]
    held += [task for task in stopping if holds_when_stopped(ctx, task)]
    if start_after > now:
        ctx.draft.wake_at(slot.key, start_after)
    elif held:
        ctx.draft.wake_at(
            slot.key, Instant(now + max(old_task_timeout_s(strictest_spec(ctx.view, task)) for task in held))
        )
    # The tasks of a node's slot are sorted by this time, so a leader with a faster clock must not have the newest.
    before = tasks_of(ctx.view, service.id, slot.id) if slot.node else ()
    task = Task(
        TaskId(ctx.draft.ids.new()),
        service.id,
        service.revision,
        Number(slot.number),
        node_id=slot.node,
        desired=TaskState.READY if held or start_after > now else ctx.goal,
        created_at=max([now, *(Instant(other.created_at + CLOCK_STEP_S) for other in before)]),
        job_iteration=service.job_iteration if ctx.is_job else None,
        reason=reason,
        origin=origin,
        restarts=restarts,
        start_after=start_after,
        waits_for=", ".join([needed.service for needed in ctx.spec.after]),
    )
    return Create(task)


def promote(ctx: ServiceContext, slot: Slot, task: Task, work: Repair) -> None:
    """Let a READY task start if its delay has passed and its predecessors have stopped. Otherwise set a wake."""
    if ctx.start_of(task) > ctx.now:
        ctx.draft.wake_at(slot.key, task.start_after)
        return
    overdue_at = NEVER
    for other in (*slot.tasks, *slot.leaving):
        if is_held(ctx, other):
            overdue_at = max(overdue_at, Instant(task.created_at + old_task_timeout_s(strictest_spec(ctx.view, other))))
            wake_at_loss(ctx, slot, other)
    if overdue_at > ctx.now:
        ctx.draft.wake_at(slot.key, overdue_at)
    else:
        work.changes.append(Advance(task.id, desired=ctx.goal))


def wake_at_loss(ctx: ServiceContext, slot: Slot, task: Task) -> None:
    """Examine the slot again when the task's node will count as lost."""
    if (loss := ctx.next_loss(task)) is not None:
        ctx.draft.wake_at(slot.key, loss)


def kept_restarts(ctx: ServiceContext, task: Task) -> int:
    """The restart count that a moved task passes on to its replacement."""
    return task.restarts if task.revision == ctx.service.revision else 0
