"""Drives rolling updates and rollbacks: decides which slots to replace next, and maintains the update status.

Pure; called by the orchestrators. All the state of an update is in the store: the service's `update_status` (state,
number of slots to replace, failures so far), the dirty slots, and the tasks that the update created (`origin` UPDATE).
The newest such task in a slot is the slot's *step*. A step is in progress until its task is ready or has terminated,
for `delay_s` after that, and until the slot's old task has stopped. A new leader therefore continues an update,
including its failure count, instead of starting over.

An update tries each slot once per revision. After that, the restart policy determines what happens to the slot.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable
from enum import Enum

from attrs import define, evolve, field

from swarm.model.changes import Change, Transaction, Update
from swarm.model.ids import Instant, RevisionNumber
from swarm.model.objects import NEVER, Revision, RollbackDetails, Task, UpdateStatus
from swarm.model.placement_reasons import ReasonCode
from swarm.model.readiness import compute_trial_s
from swarm.model.released_phrases import ReleasedPhrase
from swarm.model.specs import UpdateConfig
from swarm.model.states import (
    ACTIVE_UPDATE_STATES,
    PAUSED_UPDATE_STATES,
    FailureAction,
    TaskOrigin,
    TaskState,
    UpdateState,
)
from swarm.model.store.references import find_missing_references
from swarm.model.store.route_checks import find_route_port_conflicts
from swarm.model.update_order import may_start_first
from swarm.model.volumes.inventory import DataChoice
from swarm.plan.access.requirements import find_revoked_option
from swarm.plan.ingress.claims import record_route_claims
from swarm.plan.ingress.last_rules import record_last_rules
from swarm.plan.ingress.revocations import keep_revocations
from swarm.plan.ingress.rollback import keep_contested_hosts
from swarm.plan.scheduler.by_tie import must_outlast_placement
from swarm.plan.services.completion import is_successful_step
from swarm.plan.services.context import ServiceContext, make_task_reason, shorten_id
from swarm.plan.services.data_checks import find_last_ready_task, find_serving_revision
from swarm.plan.services.keys import SlotId
from swarm.plan.services.members import choose_members_to_update, has_members
from swarm.plan.services.order import (
    format_order_note,
    may_update_start_first,
)
from swarm.plan.services.outage_rollback import find_outage
from swarm.plan.services.readiness import await_image, find_failed_prefetch
from swarm.plan.services.repair import FAILURE_STATES, find_steady_task, is_update_attempted, select_task_to_keep
from swarm.plan.services.restart import compute_old_task_timeout_s, describe_termination, get_end_time
from swarm.plan.services.restart_revisions import find_lasting_target
from swarm.plan.services.revise import build_next_revision, build_rollback_spec
from swarm.plan.services.slots import Slot, find_finished_task, make_stop_change, must_wait_for_stop
from swarm.plan.services.successor import make_task_creation_change
from swarm.plan.services.volume_failover import describe_failover_conflict, find_newly_unprotected_volume

DEPENDENCY_FAILURE_PREFIX = ReleasedPhrase.DEPENDENCY_FAILED.value
DEPENDENCY_FAILURE_GRACE_S = 5.0
"""Seconds after the start of an update before a failed job triggers its failure action. `docker stack deploy` updates
services in any order, so the corrected job may be about to arrive.
"""


@define(eq=False)
class Rollout:
    """The slots involved in a rolling update, tracked so that each step of the update has to examine only a few slots.

    An instance is valid for only one store version of the service.
    """

    slot_at: Callable[[ServiceContext, SlotId], Slot | None]
    """A function that loads a slot, or returns None if the slot needs neither a repair nor an update."""
    waiting: deque[SlotId] = field(factory=deque)
    """The queue of slots that needed an update but no repair when the whole service was last scanned."""
    ran_at_max: Instant = NEVER
    """The time at which the update's newest task started running. The update's monitoring period is measured from this
    time.
    """
    open: set[SlotId] = field(factory=set)
    """Slots that are being replaced, delayed or repaired."""
    later: set[SlotId] = field(factory=set)
    """The subset of `open` that is waiting to be updated."""
    busy: set[SlotId] = field(factory=set)
    """The subset of `open` that counts toward the update's parallelism."""


@define
class UpdateStep:
    """The next step of an update: the slots to replace, in order, and the service changes to commit with them."""

    start: list[Slot] = field(factory=list)
    later: list[Slot] = field(factory=list)
    """The slots that must wait for a later step."""
    more: int = 0
    """The number of additional slots to take from the rollout's queue and replace, after the slots in `start`."""
    is_done: bool = False
    """Whether no known work remains. The caller must then scan the whole service and call again with `complete`."""
    changes: Transaction = ()


def is_update_task_starting(task: Task) -> bool:
    """Return True if the task was created by an update and is not ready yet."""
    if task.origin is not TaskOrigin.UPDATE or not task.is_live:
        return False
    return task.status.state < TaskState.RUNNING or (task.is_up and task.status.is_unready)


def counts_toward_parallelism(ctx: ServiceContext, task: Task) -> bool:
    """Return True if the task counts toward the update's parallelism limit.

    A task counts if the update created it, and it is still starting or the update delay has not passed yet.
    """
    if task.origin is not TaskOrigin.UPDATE:
        return False
    if is_update_task_starting(task) and not task.is_unreachable:
        return True
    delay_s = ctx.update_config.delay_s
    return ctx.correct_for_skew(get_end_time(task), delay_s) + delay_s > ctx.now and ctx.is_clean(task)


def is_slot_busy(ctx: ServiceContext, tasks: Collection[Task]) -> bool:
    """Return True if the slot with these tasks counts toward the update's parallelism limit."""
    return any(counts_toward_parallelism(ctx, task) for task in tasks) or _find_overlap_deadline(ctx, tasks) > ctx.now


def _find_overlap_deadline(ctx: ServiceContext, tasks: Collection[Task]) -> Instant:
    """Return the time until which a start-first update waits for the slot's old task to stop, or `NEVER` if it does not
    wait.

    The wait begins once the new task is ready. It makes `parallelism` also limit the number of extra tasks, which use
    the nodes' memory. As in a stop-first update, a task that is lost or does not stop in time is not waited for.
    """
    if len(tasks) < 2 or not may_start_first(ctx.spec, ctx.update_config):
        return NEVER
    new = next((task for task in tasks if task.is_ready and ctx.is_clean(task)), None)
    if new is None:
        return NEVER
    deadline = NEVER
    for old in tasks:
        if old.is_on_node and old.desired < TaskState.REMOVE and not ctx.is_clean(old) and must_wait_for_stop(ctx, old):
            wait_s = compute_trial_s(ctx.spec) + compute_old_task_timeout_s(ctx.spec_of(old))
            overdue_at = Instant(ctx.correct_for_skew(max(get_end_time(new), get_end_time(old)), wait_s) + wait_s)
            deadline = max(deadline, min(overdue_at, ctx.get_task_loss_time(old) or overdue_at))
    return deadline


def get_latest_update_task_start(ctx: ServiceContext, tasks: Iterable[Task]) -> Instant:
    """Return the latest start time among the running tasks in `tasks` that were created by an update, or `NEVER` if
    there is no such task.
    """
    steps = (task for task in tasks if task.origin is TaskOrigin.UPDATE and task.status.state is TaskState.RUNNING)
    return max((ctx.correct_for_skew(get_end_time(task), ctx.update_config.monitor_s) for task in steps), default=NEVER)


def is_slot_dirty(ctx: ServiceContext, slot: Slot) -> bool:
    """Return True if the slot needs an update: it counts as a replica, but none of its current tasks matches the
    service's spec.
    """
    live = [task for task in slot.tasks if task.is_live]
    if live:
        return not any(ctx.is_clean(task) for task in live)
    finished = find_finished_task(ctx, slot)
    return finished is not None and not ctx.is_clean(finished)


def is_unplaced_slot(live_tasks: Collection[Task]) -> bool:
    """Return True if a slot's only live task is waiting for a node that may never appear, as when replicas exceed capacity.

    Replacing such a task interrupts nothing, so it does not have to wait its turn in the update. However, an
    unschedulable task that the update itself created does hold up the update.
    """
    if len(live_tasks) != 1:
        return False
    (task,) = live_tasks
    is_refused = bool(task.status.error) and task.origin is not TaskOrigin.UPDATE
    return task.status.state <= TaskState.PENDING and (is_refused or task.origin is TaskOrigin.CREATED)


def can_fail(config: UpdateConfig) -> bool:
    """Return True if an update with these settings is paused or rolled back when none of its tasks can start."""
    return config.failure_action is not FailureAction.CONTINUE and config.max_failure_ratio < 1


def plan_update(
    ctx: ServiceContext,
    rollout: Rollout,
    slots: list[Slot],
    ended_tasks: list[Task],
    changed_slot_keys: set[str],
    *,
    is_full_scan: bool,
    is_image_missing: bool = False,
) -> UpdateStep:
    """Compute the next step of a rolling update.

    `slots` holds the slots that may need attention, and `rollout` tracks all other slots. `ended_tasks` lists the tasks
    whose termination this plan handles, and `changed_slot_keys` holds the keys of the slots that this plan already
    changes. The update is declared complete only if `is_full_scan` is true, because otherwise `slots` may not cover the
    whole service. `is_image_missing` means that one of `ended_tasks` records a failed pull.
    """
    status = ctx.service.update_status or UpdateStatus()
    # The slot has no server, and its data is unchanged, so the old version returns whatever the update's settings.
    if left := next((it for it in ended_tasks if _has_left_database(ctx, it)), None):
        text = f"task {shorten_id(left.id)} {describe_termination(left)}"
        failed = evolve(status, failed=status.failed + 1, waits_for="", dependency_failure="")
        target = find_serving_revision(ctx, left)
        return UpdateStep(changes=_apply_failure_action(ctx, failed, text, FailureAction.ROLLBACK, target))
    if status.state in PAUSED_UPDATE_STATES:
        return UpdateStep()
    under_way = status.state in ACTIVE_UPDATE_STATES
    config = ctx.update_config
    pending: list[Slot] = []
    unreachable: list[Task] = []
    busy, ran_at_max = len(rollout.busy), rollout.ran_at_max
    for slot in slots:
        latest = _find_update_task(ctx, slot)
        if latest is not None and latest.is_unreachable:
            unreachable.append(latest)
        elif latest is not None and is_update_task_starting(latest):
            busy += 1
            continue
        busy_until = _find_overlap_deadline(ctx, slot.tasks)
        if latest is not None:
            delayed_until = Instant(ctx.correct_for_skew(get_end_time(latest), config.delay_s) + config.delay_s)
            busy_until = max(busy_until, delayed_until)
            ran_at_max = max(ran_at_max, get_latest_update_task_start(ctx, (latest,)))
        if under_way and busy_until > ctx.now:
            busy += 1
            ctx.draft.wake_at(slot.key, busy_until)
        if slot.key not in changed_slot_keys and is_slot_dirty(ctx, slot) and not is_update_attempted(ctx, slot.tasks):
            pending.append(slot)
    dirty = len(pending) + len(rollout.waiting)
    if not under_way and not dirty:
        return UpdateStep()
    after = status if under_way else _make_started_status(ctx, dirty)
    if after.total == 0 and dirty:
        after = evolve(after, total=dirty)
    if is_image_missing:
        after = evolve(after, is_image_missing=True)
    failures = _find_failed_update_tasks(ctx, ended_tasks, config) if under_way else []
    after = evolve(after, failed=after.failed + len(failures)) if failures else after
    # An unreachable task does not end, so it could not be counted just once. It fails the update whatever the ratio.
    causes = failures if after.failed / max(after.total, 1) > config.max_failure_ratio else []
    if causes := causes or (unreachable if under_way and can_fail(config) else []):
        after = evolve(after, waits_for="", dependency_failure="")  # only the user may resume the update
        return UpdateStep(changes=_fail_update(ctx, after, causes[0]))
    if dirty and after.dependency_failure and after.checked_revision == ctx.service.revision and can_fail(config):
        due = Instant(ctx.correct_for_skew(after.started_at, DEPENDENCY_FAILURE_GRACE_S) + DEPENDENCY_FAILURE_GRACE_S)
        if due <= ctx.now:
            text = DEPENDENCY_FAILURE_PREFIX + after.dependency_failure
            return UpdateStep(changes=_apply_failure_action(ctx, after, text, config.failure_action))
        ctx.draft.wake_at(ctx.service.id, due)
    allowance = dirty if config.parallelism == 0 else max(0, config.parallelism - busy)
    if ctx.awaits_dependencies:
        allowance = 0
    step = UpdateStep(
        pending[:allowance], pending[allowance:], min(len(rollout.waiting), max(0, allowance - len(pending)))
    )
    if has_members(ctx) and not ctx.awaits_dependencies:
        start = choose_members_to_update(ctx, pending, is_busy=bool(busy))
        step = UpdateStep(start, [slot for slot in pending if slot not in start])
    # Every slot has been updated. The update completes after the monitoring period, once a full scan has confirmed this.
    if not dirty and not busy and not changed_slot_keys:
        monitored_s = 0.0 if config.failure_action is FailureAction.CONTINUE else config.monitor_s
        monitored_until = Instant(ran_at_max + monitored_s)
        if monitored_until > ctx.now:
            ctx.draft.wake_at(ctx.service.id, monitored_until)
        elif is_full_scan:
            after = _make_completed_status(ctx, after)
        else:
            step.is_done = True
    if after != status:
        is_completed = after.state is UpdateState.COMPLETED
        previous = find_lasting_target(ctx.view, ctx.service) if is_completed else ctx.service.previous
        step.changes = (Update(evolve(ctx.service, update_status=after, previous=previous, updated_at=ctx.now)),)
    return step


def replace_slot(ctx: ServiceContext, slot: Slot) -> list[Change]:
    """Return the changes that replace an outdated slot's task, in the order that `order.py` allows.

    The new task counts as a step of the update, unless the old task was never assigned to a node. If the old task must
    stop first and its node lacks the new image, the changes only request the image (see `readiness.py`).
    """
    running = [task for task in slot.live if task.status.state is TaskState.RUNNING]
    starts_first = all(may_update_start_first(ctx, task) for task in running)
    is_kept = must_outlast_placement(ctx.view, ctx.spec, running, starts_first=starts_first)
    kept_task = select_task_to_keep(running) if is_kept else None
    leaving = [task for task in slot.live if task is not kept_task]
    if (requests := await_image(ctx, leaving)) is not None:
        return requests
    code, word = (ReasonCode.ROLLED_BACK, "rollback") if ctx.rolling_back else (ReasonCode.UPDATED, "update")
    old = slot.newest
    text = f"{word} to revision {ctx.service.revision}"
    reason = make_task_reason(code, f"{text}: replaces {shorten_id(old.id)}" if old else text, old)
    origin = TaskOrigin.CREATED if is_unplaced_slot(slot.live) else TaskOrigin.UPDATE
    new = make_task_creation_change(ctx, slot, reason, stopping=leaving, origin=origin)
    return [
        *(
            make_stop_change(
                task,
                make_task_reason(
                    code, f"{text}: {shorten_id(new.object.id)} replaces it{format_order_note(ctx, task)}"
                ),
            )
            for task in leaving
        ),
        new,
    ]


# --- update progress -----------------------------------------------------------------------------------------------
def _find_update_task(ctx: ServiceContext, slot: Slot) -> Task | None:
    """Return the slot's newest task that was created by an update and still matches the spec, preferring a live one."""
    steps = [task for task in reversed(slot.tasks) if task.origin is TaskOrigin.UPDATE and ctx.is_clean(task)]
    return max(steps, key=lambda task: task.is_live, default=None)


def fails_update_late(ctx: ServiceContext, task: Task) -> bool:
    """Return True if an ended task must cause the rollback of an update that has already paused or completed.

    An update can pause or complete while a slot's node is unreachable. If that slot's first task with the new spec
    later fails its database check, the old version must still be restored.
    """
    if not _has_left_database(ctx, task):
        return False
    last = find_last_ready_task(ctx, task)
    return last is not None and not ctx.is_clean(last)


def _has_left_database(ctx: ServiceContext, task: Task) -> bool:
    return task.status.has_left_database and ctx.is_clean(task)


def _find_failed_update_tasks(ctx: ServiceContext, ended_tasks: list[Task], config: UpdateConfig) -> list[Task]:
    """Return the tasks in `ended_tasks` that were created by the update and terminated within `monitor_s` of being ready.

    Each termination is handled only once, so no failure is counted twice.
    """
    if config.failure_action is FailureAction.CONTINUE:
        return []
    return [
        task
        for task in ended_tasks
        if task.origin is TaskOrigin.UPDATE
        and ctx.is_clean(task)
        and task.status.state in FAILURE_STATES
        and _compute_ready_time_s(task) <= config.monitor_s
        and not is_successful_step(ctx, task)
    ]


def _compute_ready_time_s(ended_task: Task) -> float:
    """Return the number of seconds for which a task had been ready when it terminated."""
    status = ended_task.status
    if not status.running_at or status.is_unready:
        return 0.0
    return (
        get_end_time(ended_task) - status.running_at if status.readiness is None else status.at - status.readiness.since
    )


# --- status transitions --------------------------------------------------------------------------------------------
def _make_started_status(ctx: ServiceContext, total: int) -> UpdateStatus:
    return UpdateStatus(UpdateState.UPDATING, started_at=ctx.now, message="update in progress", total=total)


def make_resumed_status(status: UpdateStatus) -> UpdateStatus:
    """Return the status with which a paused update or rollback continues."""
    if status.state is UpdateState.ROLLBACK_PAUSED:
        return evolve(status, state=UpdateState.ROLLBACK_STARTED, message="rollback in progress")
    return evolve(status, state=UpdateState.UPDATING, message="update in progress")


def _make_completed_status(ctx: ServiceContext, status: UpdateStatus) -> UpdateStatus:
    back = status.state is UpdateState.ROLLBACK_STARTED
    return evolve(
        status,
        state=UpdateState.ROLLBACK_COMPLETED if back else UpdateState.COMPLETED,
        completed_at=ctx.now,
        waits_for="",
        dependency_failure="",
        message=f"{'rollback' if back else 'update'} completed",
    )


def _fail_update(ctx: ServiceContext, status: UpdateStatus, failed: Task) -> Transaction:
    """Apply the update's failure action after a task has failed. Roll back instead of pausing if that ends an outage
    safely.
    """
    text, action = f"task {shorten_id(failed.id)} {describe_termination(failed)}", ctx.update_config.failure_action
    outage = find_outage(ctx, failed) if action is FailureAction.PAUSE else None
    if outage is None:
        return _apply_failure_action(ctx, status, text, action)
    if outage.has_changed_data:
        text += (
            "; the previous version was not started again, because this one may have changed a database in its mounts"
        )
        return _apply_failure_action(ctx, status, text, action)
    return _apply_failure_action(ctx, status, text, FailureAction.ROLLBACK, outage.revision, ends_outage=True)


def _apply_failure_action(
    ctx: ServiceContext,
    status: UpdateStatus,
    failure_text: str,
    action: FailureAction,
    to: RevisionNumber | None = None,
    *,
    ends_outage: bool = False,
) -> Transaction:
    """Pause a failed update, or roll it back, by default to the previous revision. A failing rollback is paused, unless
    undoing it ends an outage.
    """
    back = status.state is UpdateState.ROLLBACK_STARTED
    if action is FailureAction.ROLLBACK and (ends_outage or not back):
        previous = to or ctx.service.previous
        target = ctx.view.revision(ctx.service.id, previous) if previous is not None else None
        missing = [] if target is None else find_missing_references(ctx.view, target.spec)
        if target is None or missing:
            failure_text += "; there is no earlier revision to roll back to"
            failure_text += f": {missing[0].text} was removed" if missing else ""
        elif volume := find_newly_unprotected_volume(
            ctx.view, ctx.service.id, build_rollback_spec(ctx.view, ctx.service, target)
        ):
            failure_text += (
                f"; cannot roll back to revision {target.number}: {describe_failover_conflict(target.spec, volume)}"
            )
        elif revoked := find_revoked_option(ctx.view, ctx.service.spec, target.spec):
            failure_text += (
                f"; only an admin may roll back to revision {target.number}, because it would restore {revoked}"
            )
        elif conflict := next(
            find_route_port_conflicts(ctx.view, ctx.service.id, build_rollback_spec(ctx.view, ctx.service, target)), ""
        ):
            failure_text += f"; cannot roll back to revision {target.number}: {conflict}"
        else:
            details = RollbackDetails(status.dependency_failure, outage=failure_text if ends_outage else "")
            return _roll_back(ctx, target, failure_text, details)
    paused = evolve(
        status,
        state=UpdateState.ROLLBACK_PAUSED if back else UpdateState.PAUSED,
        message=f"{'rollback' if back else 'update'} paused: {failure_text}",
    )
    return (Update(evolve(ctx.service, update_status=paused, updated_at=ctx.now)),)


def _roll_back(ctx: ServiceContext, target: Revision, failure_text: str, details: RollbackDetails) -> Transaction:
    """Restore an earlier revision's spec as a new revision. The failed revision does not become the rollback target."""
    spec, warnings = keep_revocations(ctx.view, build_rollback_spec(ctx.view, ctx.service, target))
    spec, hosts = keep_contested_hosts(ctx.view, ctx.service, spec)
    if hosts:
        more = f" and {len(hosts) - 1} more" if len(hosts) > 1 else ""
        warnings.append(f"the routes of {hosts[0]}{more} were not restored, because that would affect other services")
    rollback = evolve(details, warnings=tuple(warnings))
    failure_text += rollback.format_warnings()
    transaction = build_next_revision(
        ctx.view,
        ctx.service,
        spec,
        ctx.now,
        author=ctx.draft.author,
        note=f"automatic rollback to revision {target.number}: {failure_text}",
        status=UpdateStatus(UpdateState.ROLLBACK_STARTED, started_at=ctx.now, message=f"rolled back: {failure_text}"),
        previous=None,
        rollback=rollback,
        data_choice=DataChoice.RETURN,
    )
    left = {route.host for route in ctx.service.spec.routes} - {route.host for route in spec.routes}
    return record_last_rules(
        ctx.view, record_route_claims(ctx.view, transaction), ctx.service, left, lambda rule: False
    )


class SlotNeed(Enum):
    """The kind of action that a slot needs, as determined by the quick check in `classify_slot`."""

    NOTHING = "nothing"
    UPDATE_LATER = "update later"
    """The slot is outdated and is waiting for the update to reach it."""
    EXAMINE = "examine"
    VACANT = "vacant"
    """The slot does not count toward the replica count."""


def classify_slot(ctx: ServiceContext, tasks: Collection[Task]) -> SlotNeed:
    """Quickly classify a slot by the action that it needs.

    Most slots need no action or are only waiting for the update to reach them. The remaining slots must be examined in
    full.
    """
    task = find_steady_task(ctx, tasks)
    if task is None:
        return SlotNeed.EXAMINE
    if ctx.is_clean(task):
        # A step left over from an earlier update, on a node that was unreachable, counts toward the next update from
        # the start.
        busy = is_update_task_starting(task) or (ctx.is_updating and is_slot_busy(ctx, tasks))
        return SlotNeed.EXAMINE if busy else SlotNeed.NOTHING
    if task.origin is TaskOrigin.UPDATE and not task.node_id:
        return SlotNeed.EXAMINE  # an earlier update has left this slot down, so it goes before those that still run
    if task.status.is_unhealthy:
        return SlotNeed.EXAMINE  # update it first, or the update could stop the only healthy task
    if has_members(ctx):
        return SlotNeed.EXAMINE  # the order depends on which members are ready
    is_other = ctx.is_halted or is_update_attempted(ctx, tasks) or is_unplaced_slot((task,))
    return SlotNeed.EXAMINE if is_other or find_failed_prefetch(ctx, (task,)) else SlotNeed.UPDATE_LATER
