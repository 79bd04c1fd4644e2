"""Rolling updates and rollbacks: which slots to replace now, and the update's status.

Pure; called by the orchestrators. The whole state of an update is in the store: the service's `update_status` (state,
number of slots to replace, failures so far), the dirty slots, and the tasks that the update created (`origin` UPDATE).
The newest such task in a slot is the slot's *step*. It is in progress until that task runs or ends, and for `delay_s`
after that. So a new leader continues an update, with its failures, instead of starting over.

An update tries each slot once per revision. What happens to the slot afterwards is up to the restart policy.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable
from enum import Enum

from attrs import define, evolve, field

from swarm.model.changes import Change, Group, Update
from swarm.model.ids import Instant
from swarm.model.objects import NEVER, Revision, Task, UpdateStatus
from swarm.model.placement_reasons import ReasonCode
from swarm.model.specs import UpdateConfig
from swarm.model.states import HALTED, UNDER_WAY, FailureAction, Origin, TaskState, UpdateOrder, UpdateState
from swarm.model.store.references import missing
from swarm.plan.access.requirements import find_revoked_option
from swarm.plan.services.context import ServiceContext, because, short
from swarm.plan.services.keys import SlotId
from swarm.plan.services.repair import FAILURES, best_of, is_tried, steady_task
from swarm.plan.services.restart import end_text, ended_at
from swarm.plan.services.revise import as_scaled_since, next_revision
from swarm.plan.services.slots import Slot, finished_task, stop
from swarm.plan.services.successor import new_task
from swarm.plan.services.volume_failover import describe_conflict, find_newly_unprotected_volume


@define(eq=False)
class Rollout:
    """The slots that an update concerns, so that each step examines only a few. Valid for one version of the service."""

    slot_at: Callable[[ServiceContext, SlotId], Slot | None]
    """Reads a slot. None if it needs neither repair nor update."""
    waiting: deque[SlotId] = field(factory=deque)
    """Slots to update that needed nothing else when the whole service was examined, in order."""
    ran_at_max: Instant = NEVER
    """When the update's newest task began to run. Monitoring continues for its full time after that."""
    open: set[SlotId] = field(factory=set)
    """Slots that are being replaced, delayed or repaired."""
    later: set[SlotId] = field(factory=set)
    """Those of `open` that wait for their turn."""
    busy: set[SlotId] = field(factory=set)
    """Those of `open` that count towards the update's parallelism."""


@define
class UpdateStep:
    """The next step of an update: slots to replace, in order, and changes of the service that commit with them."""

    start: list[Slot] = field(factory=list)
    later: list[Slot] = field(factory=list)
    """Slots that wait for their turn."""
    more: int = 0
    """Number of waiting slots to replace after those in `start`."""
    is_done: bool = False
    """Nothing is left to do. The caller must examine the whole service, then call again with `complete`."""
    changes: Group = ()


def is_step_starting(task: Task) -> bool:
    """Whether the task is a step that does not run yet."""
    return task.status.state < TaskState.RUNNING and task.origin is Origin.UPDATE and task.is_live


def is_busy_step(ctx: ServiceContext, task: Task) -> bool:
    """Whether the task is a step that counts towards the update's parallelism: in progress, or in its delay."""
    if task.origin is not Origin.UPDATE:
        return False
    if is_step_starting(task):
        return True
    delay_s = ctx.update_config.delay_s
    return ctx.past(ended_at(task), delay_s) + delay_s > ctx.now and ctx.is_clean(task)


def ran_at(ctx: ServiceContext, tasks: Iterable[Task]) -> Instant:
    """When the newest step of an update among these tasks began to run; NEVER if none runs."""
    steps = (task for task in tasks if task.origin is Origin.UPDATE and task.status.state is TaskState.RUNNING)
    return max((ctx.past(ended_at(task), ctx.update_config.monitor_s) for task in steps), default=NEVER)


def is_dirty(ctx: ServiceContext, slot: Slot) -> bool:
    """Whether no task in the slot matches the spec."""
    standing = [task for task in slot.tasks if task.is_live]
    if standing:
        return not any(ctx.is_clean(task) for task in standing)
    finished = finished_task(ctx, slot)
    return finished is not None and not ctx.is_clean(finished)


def has_no_place(live: Collection[Task]) -> bool:
    """Whether a slot's only live task waits for a node that may never come, as when there are more replicas than room.

    Replacing it interrupts nothing, so it needs no turn in the update. A step of an update that finds no node, however,
    does delay the update.
    """
    if len(live) != 1:
        return False
    (task,) = live
    is_refused = bool(task.status.error) and task.origin is not Origin.UPDATE
    return task.status.state <= TaskState.PENDING and (is_refused or task.origin is Origin.CREATED)


def plan_update(
    ctx: ServiceContext, rollout: Rollout, slots: list[Slot], ended: list[Task], touched: set[str], *, complete: bool
) -> UpdateStep:
    """The update's next step, given the slots that may need something, and what is known about the others.

    `ended` are tasks whose end this plan handles; `touched` are the keys of slots that it already changes. Without
    `complete`, the update is not declared complete, since `slots` may not cover the whole service.
    """
    status = ctx.service.update_status or UpdateStatus()
    if status.state in HALTED:
        return UpdateStep()
    under_way = status.state in UNDER_WAY
    config = ctx.update_config
    pending: list[Slot] = []
    busy, ran_at_max = len(rollout.busy), rollout.ran_at_max
    for slot in slots:
        latest = _step_of(ctx, slot)
        if latest is not None and latest.is_live and latest.status.state < TaskState.RUNNING:
            busy += 1
            continue
        if latest is not None:
            delayed_until = Instant(ctx.past(ended_at(latest), config.delay_s) + config.delay_s)
            if under_way and delayed_until > ctx.now:
                busy += 1
                ctx.draft.wake_at(slot.key, delayed_until)
            ran_at_max = max(ran_at_max, ran_at(ctx, (latest,)))
        if slot.key not in touched and is_dirty(ctx, slot) and not is_tried(ctx, slot.tasks):
            pending.append(slot)
    dirty = len(pending) + len(rollout.waiting)
    if not under_way and not dirty:
        return UpdateStep()
    after = status if under_way else _begun(ctx, dirty)
    if after.total == 0 and dirty:
        after = evolve(after, total=dirty)
    failures = _failures(ctx, ended, config) if under_way else []
    if failures:
        after = evolve(after, failed=after.failed + len(failures))
        if after.failed / max(after.total, 1) > config.max_failure_ratio:
            return UpdateStep(changes=_react(ctx, after, failures[0], config.failure_action))
    room = dirty if config.parallelism == 0 else max(0, config.parallelism - busy)
    step = UpdateStep(pending[:room], pending[room:], min(len(rollout.waiting), max(0, room - len(pending))))
    if not dirty and not busy and not touched:
        monitored_s = 0.0 if config.failure_action is FailureAction.CONTINUE else config.monitor_s
        monitored_until = Instant(ran_at_max + monitored_s)
        if monitored_until > ctx.now:
            ctx.draft.wake_at(ctx.service.id, monitored_until)
        elif complete:
            after = _completed(ctx, after)
        else:
            step.is_done = True
    if after != status:
        step.changes = (Update(evolve(ctx.service, update_status=after, updated_at=ctx.now)),)
    return step


def replace_slot(ctx: ServiceContext, slot: Slot) -> list[Change]:
    """Replace a dirty slot's task, in the order that the spec asks for.

    The new task is a step of the update, unless the old one never had a node.
    """
    running = [task for task in slot.live if task.status.state is TaskState.RUNNING]
    is_gentle = ctx.update_config.order is UpdateOrder.START_FIRST and not any(
        ctx.spec_of(it).at_most_one for it in running
    )
    kept = best_of(running) if is_gentle else None
    leaving = [task for task in slot.live if task is not kept]
    code, word = (ReasonCode.ROLLED_BACK, "rollback") if ctx.rolling_back else (ReasonCode.UPDATED, "update")
    old = slot.newest
    text = f"{word} to revision {ctx.service.revision}"
    reason = because(code, f"{text}: replaces {short(old.id)}" if old else text, old)
    origin = Origin.CREATED if has_no_place(slot.live) else Origin.UPDATE
    new = new_task(ctx, slot, reason, stopping=leaving, origin=origin)
    return [*(stop(task, because(code, f"{text}: {short(new.object.id)} replaces it")) for task in leaving), new]


# --- where it stands -----------------------------------------------------------------------------------------------
def _step_of(ctx: ServiceContext, slot: Slot) -> Task | None:
    """The slot's newest task that an update created and that still matches the spec."""
    for task in reversed(slot.tasks):
        if task.origin is Origin.UPDATE and ctx.is_clean(task):
            return task
    return None


def _failures(ctx: ServiceContext, ended: list[Task], config: UpdateConfig) -> list[Task]:
    """Steps that ended before they had run for `monitor_s`. Each end is handled once, and so counted once."""
    if config.failure_action is FailureAction.CONTINUE:
        return []
    return [
        task
        for task in ended
        if task.origin is Origin.UPDATE
        and ctx.is_clean(task)
        and task.status.state in FAILURES
        and (not task.status.running_at or ended_at(task) - task.status.running_at <= config.monitor_s)
    ]


# --- transitions of the status -------------------------------------------------------------------------------------
def _begun(ctx: ServiceContext, total: int) -> UpdateStatus:
    return UpdateStatus(UpdateState.UPDATING, started_at=ctx.now, message="update in progress", total=total)


def _completed(ctx: ServiceContext, status: UpdateStatus) -> UpdateStatus:
    back = status.state is UpdateState.ROLLBACK_STARTED
    return evolve(
        status,
        state=UpdateState.ROLLBACK_COMPLETED if back else UpdateState.COMPLETED,
        completed_at=ctx.now,
        message=f"{'rollback' if back else 'update'} completed",
    )


def _react(ctx: ServiceContext, status: UpdateStatus, culprit: Task, action: FailureAction) -> Group:
    """Too many failures: pause the update, or roll it back. A rollback is never rolled back."""
    back = status.state is UpdateState.ROLLBACK_STARTED
    what = f"task {short(culprit.id)} {end_text(culprit)}"
    if action is FailureAction.ROLLBACK and not back:
        previous = ctx.service.previous
        target = ctx.view.revision(ctx.service.id, previous) if previous is not None else None
        gone = [] if target is None else missing(ctx.view, target.spec.task)
        if target is None or gone:
            what += "; there is no earlier revision to return to"
            what += f": {gone[0].text} was removed" if gone else ""
        elif volume := find_newly_unprotected_volume(
            ctx.view, ctx.service.id, as_scaled_since(ctx.view, ctx.service, target)
        ):
            what += f"; cannot roll back to revision {target.number}: {describe_conflict(target.spec, volume)}"
        elif revoked := find_revoked_option(ctx.view, ctx.service.spec, target.spec):
            what += f"; only an admin may roll back to revision {target.number}, because it would restore {revoked}"
        else:
            return _roll_back(ctx, target, what)
    paused = evolve(
        status,
        state=UpdateState.ROLLBACK_PAUSED if back else UpdateState.PAUSED,
        message=f"{'rollback' if back else 'update'} paused: {what}",
    )
    return (Update(evolve(ctx.service, update_status=paused, updated_at=ctx.now)),)


def _roll_back(ctx: ServiceContext, target: Revision, what: str) -> Group:
    """Return to an earlier revision's spec, as a new revision. The failed one is not kept as the previous revision."""
    return next_revision(
        ctx.view,
        ctx.service,
        as_scaled_since(ctx.view, ctx.service, target),
        ctx.now,
        author=ctx.draft.author,
        note=f"automatic rollback to revision {target.number}: {what}",
        status=UpdateStatus(UpdateState.ROLLBACK_STARTED, started_at=ctx.now, message=f"rolled back: {what}"),
        previous=None,
    )


class SlotNeed(Enum):
    """What a slot needs, as far as a cheap test can tell."""

    NOTHING = "nothing"
    UPDATE_LATER = "update later"
    """To be replaced by an update when its turn comes."""
    EXAMINE = "examine"
    VACANT = "vacant"
    """The slot does not serve."""


def need_of_slot(ctx: ServiceContext, tasks: Collection[Task]) -> SlotNeed:
    """Nearly every slot needs nothing, or nothing but its turn. Any other has to be examined."""
    task = steady_task(ctx, tasks)
    if task is None:
        return SlotNeed.EXAMINE
    if ctx.is_clean(task):
        # A step that outlasted its update, on a node that was away, counts in the next one from the start.
        busy = is_step_starting(task) or (ctx.is_updating and any(is_busy_step(ctx, step) for step in tasks))
        return SlotNeed.EXAMINE if busy else SlotNeed.NOTHING
    is_other = ctx.is_halted or is_tried(ctx, tasks) or has_no_place((task,))
    return SlotNeed.EXAMINE if is_other else SlotNeed.UPDATE_LATER
