"""Creates the next task of a slot, and decides when it may start."""

from __future__ import annotations

from collections.abc import Iterable

from attrs import define, evolve, field

from swarm.model.changes import Advance, Change, Create
from swarm.model.ids import Instant, RevisionNumber, TaskId
from swarm.model.ids import Slot as Number
from swarm.model.objects import NEVER, Task
from swarm.model.one_shot import can_complete_early
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.prefetch import PrefetchRequest
from swarm.model.readiness import list_routed_ports
from swarm.model.states import TaskOrigin, TaskState
from swarm.model.store.references import find_missing_references
from swarm.model.update_order import can_overlap
from swarm.plan.access.requirements import find_revoked_option
from swarm.plan.nodes.leases import get_strictest_spec
from swarm.plan.services.completion import has_been_stable
from swarm.plan.services.context import ServiceContext, make_task_reason
from swarm.plan.services.data_checks import build_data_check
from swarm.plan.services.handover import find_incumbent
from swarm.plan.services.keys import list_slot_tasks
from swarm.plan.services.order import has_exclusive_data, list_network_writers, may_update_start_first, needs_standby
from swarm.plan.services.restart import compute_old_task_timeout_s
from swarm.plan.services.slots import Slot, is_still_stopping, make_stop_change, must_wait_for_stop
from swarm.plan.services.start_period import choose_start_period_s

TIMESTAMP_RESOLUTION_S = 1e-6
"""The smallest increment in seconds that a floating-point Unix timestamp can reliably represent."""


@define
class SlotRepair:
    """The changes for one slot. `ended` lists the tasks whose termination these changes handle."""

    changes: list[Change] = field(factory=list)
    ended: list[Task] = field(factory=list)
    given_up: Task | None = None
    """The newest terminated task that will not be restarted."""
    is_image_missing: bool = False
    """Whether the changes record that the slot's node could not pull the update's image."""

    def stop(self, task: Task, code: ReasonCode, text: str) -> None:
        """Add a change that asks the task to stop."""
        self.changes.append(make_stop_change(task, make_task_reason(code, text)))

    def mark_waiting(self, task: Task, text: str) -> None:
        """Set the task's reason to `text`, which explains why the task is still running on a node that it should leave."""
        reason = make_task_reason(ReasonCode.WAITING, text)
        if task.reason != reason:
            self.changes.append(Advance(task.id, reason=reason))


def make_task_creation_change(
    ctx: ServiceContext,
    slot: Slot,
    reason: TaskReason,
    *,
    stopping: Iterable[Task] = (),
    start_after: Instant = NEVER,
    origin: TaskOrigin = TaskOrigin.CREATED,
    restarts: int = 0,
    revision: RevisionNumber | None = None,
) -> Create:
    """Return the change that creates a task of `revision`, which defaults to the current revision.

    The task's desired state is READY while it must wait for a delay or for other tasks to stop. `stopping` lists the
    tasks that the same plan stops. Committing a new task does not by itself trigger replanning, so this function also
    schedules the wakeup at which the slot is reexamined.
    """
    service, now = ctx.service, ctx.now
    stored = None if revision is None else ctx.view.revision(service.id, revision)
    number, spec = (service.revision, ctx.spec) if stored is None else (stored.number, stored.spec)
    blockers = [task for task in (*slot.tasks, *slot.leaving) if is_still_stopping(ctx, task)]
    blockers += [task for task in stopping if must_wait_for_stop(ctx, task)]
    blockers = [task for task in blockers if not _may_start_beside(ctx, task)]
    blockers += list_network_writers(ctx, (*slot.tasks, *slot.leaving))
    if start_after > now:
        ctx.draft.wake_at(slot.key, start_after)
    elif blockers:
        ctx.draft.wake_at(
            slot.key,
            Instant(now + max(compute_old_task_timeout_s(get_strictest_spec(ctx.view, task)) for task in blockers)),
        )
    # A node's slot is ordered by creation time, so the new task must sort last even if an earlier leader's clock was ahead.
    before = list_slot_tasks(ctx.view, service.id, slot.id) if slot.node else ()
    task = Task(
        TaskId(ctx.draft.ids.new()),
        service.id,
        number,
        Number(slot.number),
        node_id=slot.node,
        desired=TaskState.READY if blockers or start_after > now or _is_standby(ctx, slot, origin) else ctx.goal,
        created_at=max([now, *(Instant(other.created_at + TIMESTAMP_RESOLUTION_S) for other in before)]),
        job_iteration=service.job_iteration if ctx.is_job else None,
        reason=reason,
        origin=origin,
        restarts=restarts,
        start_after=start_after,
        waits_for=", ".join([needed.service for needed in spec.after]),
        prefetch=None if number == service.revision else _find_prefetch_request(ctx, slot),
        follows_stable_task=can_complete_early(spec) and has_been_stable(ctx, slot),
        start_period_s=choose_start_period_s(ctx, slot, number),
        data_check=build_data_check(ctx, slot, number, spec),
    )
    return Create(task)


def _is_standby(ctx: ServiceContext, slot: Slot, origin: TaskOrigin) -> bool:
    """Return True if the slot's next task must stay READY because the old task is still running."""
    return find_incumbent(ctx, slot) is not None or any(needs_standby(ctx, task, origin) for task in slot.tasks)


def _find_prefetch_request(ctx: ServiceContext, slot: Slot) -> PrefetchRequest | None:
    """Return the slot's request for the current revision's image. A restarted old task inherits it, because only a
    successful pull makes the update try the slot again.
    """
    return next((task.prefetch for task in slot.tasks if task.prefetch and task.prefetch.id == ctx.prefetch_id), None)


def choose_replacement_revision(ctx: ServiceContext, task: Task) -> RevisionNumber:
    """Return the revision of the task that replaces `task` after a failure or a move.

    This is normally the current revision. If that revision is known not to start, because the update is waiting for a
    dependency or could not pull its image, the task's own revision keeps the slot serving. The same holds for a site or a
    member whose new version has not worked.
    """
    status, spec = ctx.service.update_status, ctx.spec_of(task)
    is_blocked = ctx.awaits_dependencies or (status is not None and status.is_image_missing)
    is_blocked = is_blocked or is_last_good_version(ctx, task)
    if ctx.is_job or not is_blocked or ctx.is_clean(task):
        return ctx.service.revision
    # The old revision must not use a secret that was removed, or bring back an option that an admin has taken away.
    if find_missing_references(ctx.view, evolve(spec, routes=())) or find_revoked_option(ctx.view, ctx.spec, spec):
        return ctx.service.revision
    # The enforcer applies the current constraints to every task, and would reject one that was placed by the old ones.
    is_placed_alike = set(ctx.spec.task.placement.constraints) <= set(spec.task.placement.constraints)
    return task.revision if is_placed_alike else ctx.service.revision


def is_last_good_version(ctx: ServiceContext, task: Task) -> bool:
    """Return True if the task is an outdated member or one behind a route, and the update is paused or has no ready
    task yet.

    A task that was asked to stop is excluded, because the new version may have changed its data since.
    """
    if not (task.is_live and (ctx.is_halted or ctx.is_updating)):
        return False
    if ctx.spec_of(task).members is None and not list_routed_ports(ctx.spec_of(task)):
        return False
    if ctx.is_job or ctx.is_clean(task):
        return False
    return ctx.is_halted or task.revision in ctx.scan_once(_find_fallback_revisions)


def _find_fallback_revisions(ctx: ServiceContext) -> set[RevisionNumber]:
    """Return the revisions that have had a ready task, or none if an up-to-date task is ready."""
    revisions: set[RevisionNumber] = set()
    for task in ctx.view.tasks_of_service(ctx.service.id):
        if task.is_ready and ctx.is_clean(task):
            return set()
        if task.status.was_ready:
            revisions.add(task.revision)
    return revisions


def _may_start_beside(ctx: ServiceContext, stopping_task: Task) -> bool:
    """Return True if a site's next task need not wait for this one, whose open requests may take half a minute."""
    return (
        can_overlap(ctx.spec) and can_overlap(ctx.spec_of(stopping_task)) and may_update_start_first(ctx, stopping_task)
    )


def choose_vacant_slot_revision(ctx: ServiceContext, slot: Slot) -> RevisionNumber:
    """Return the revision of the next task of a slot without live tasks, such as one that a volume move has stopped."""
    last = next((task for task in reversed(slot.tasks) if task.status.running_at), None)
    return ctx.service.revision if last is None else choose_replacement_revision(ctx, last)


def promote_task(ctx: ServiceContext, slot: Slot, task: Task, repair: SlotRepair) -> None:
    """Let a READY task start if its delay has expired and its predecessors have stopped. Otherwise schedule a wakeup."""
    if ctx.get_start_time(task) > ctx.now:
        ctx.draft.wake_at(slot.key, task.start_after)
        return
    stopping = [other for other in (*slot.tasks, *slot.leaving) if is_still_stopping(ctx, other)]
    writers = list_network_writers(ctx, (*slot.tasks, *slot.leaving))
    if writers := writers + [other for other in stopping if has_exclusive_data(ctx, other)]:
        for writer in writers:  # never overdue, because the two tasks must not overlap
            schedule_loss_wakeup(ctx, slot, writer)
        return
    if _is_standby(ctx, slot, task.origin):
        return
    # The time that an update's task spent pending does not count toward the old task's stop timeout.
    since = max(task.created_at, task.status.applied_at) if task.origin is TaskOrigin.UPDATE else task.created_at
    overdue_at = NEVER
    for other in (it for it in stopping if not _may_start_beside(ctx, it)):
        timeout_s = compute_old_task_timeout_s(get_strictest_spec(ctx.view, other))
        overdue_at = max(overdue_at, Instant(since + timeout_s))
        schedule_loss_wakeup(ctx, slot, other)
    if overdue_at > ctx.now:
        ctx.draft.wake_at(slot.key, overdue_at)
    else:
        repair.changes.append(Advance(task.id, desired=ctx.goal))


def schedule_loss_wakeup(ctx: ServiceContext, slot: Slot, task: Task) -> None:
    """Schedule the slot to be reexamined when the task's node will be considered lost."""
    if (loss := ctx.get_task_loss_time(task)) is not None:
        ctx.draft.wake_at(slot.key, loss)


def get_inherited_restarts(ctx: ServiceContext, task: Task) -> int:
    """Return the restart count that a moved task passes on to its replacement."""
    return task.restart_attempts if task.revision == choose_replacement_revision(ctx, task) else 0
