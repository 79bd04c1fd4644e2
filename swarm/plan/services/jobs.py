"""Orchestrates jobs, whose tasks run to completion: a fixed number in numbered slots, or one on every eligible node.

A run is identified by `job_iteration`, and `job_triggers.py` decides which updates start one. Tasks of older runs are
stopped but kept as history, so that the output of last night's backup is still available after the next one.

Within a run, a slot is free, active, done (one of its tasks completed) or failed (its last task terminated and may not
be restarted). A failed slot is not reused, so a job without restarts runs each task once. A node that joins later still
gets its task of a global job.

When a task terminates, only its slot is examined, however many slots the job has, because the planner remembers the
active slots. When it does not know them yet, it examines a limited number of slots per call.

If a task's node is lost, the task runs again elsewhere. A drain lets a started task run to completion, because stopping
it would discard its work and it may not fit on any other node. A task that has not started, or whose node is drained
with `--stop-pinned`, is stopped before its replacement starts. Two tasks of one slot therefore never run at the same
time, unless the first one's node is lost.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Mapping
from enum import Enum
from itertools import count

from attrs import evolve

from swarm.model.changes import Advance
from swarm.model.ids import Instant
from swarm.model.objects import Node, Service, Task
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.released_facts import has_timed_out
from swarm.model.specs import GlobalJob, ReplicatedJob
from swarm.model.states import Availability, TaskState
from swarm.plan.scheduler.vacancies import RECHECK_INTERVAL_S, Vacancies
from swarm.plan.services.context import NodeCondition, ServiceContext, make_task_reason
from swarm.plan.services.eligible import NodeEligibility, affects_eligibility, evict_if_ineligible, get_node_eligibility
from swarm.plan.services.keys import NODE_KEY_PREFIX, SERVICE_ITSELF_SLOT, SlotId, list_slot_tasks
from swarm.plan.services.moves import handle_unmovable_task, is_move_forbidden, move_task
from swarm.plan.services.orchestrator import Orchestrator
from swarm.plan.services.repair import (
    defer_replacement_for_restart_delay,
    restart_task,
    select_task_to_keep,
    stop_other_tasks,
)
from swarm.plan.services.slots import Slot, build_slot, make_stop_change
from swarm.plan.services.successor import SlotRepair, make_task_creation_change, promote_task, schedule_loss_wakeup
from swarm.plan.services.work import ServiceWork
from swarm.plan.slices import Slices
from swarm.plan.volumes.copied_paths import OUTDATED_MOUNT_TEXT, is_stranded_by_copy

CACHED_JOB_COMPLETIONS_MIN = 100
"""The minimum number of required completions at which a job's state is cached between planner calls. Rescanning a
smaller job takes only 0.2 ms.
"""


class SlotProgress(Enum):
    """The progress of a slot in the job's current run."""

    FREE = "free"
    ACTIVE = "active"
    DONE = "done"
    FAILED = "failed"


def get_slot_progress(slot: Slot) -> SlotProgress:
    if any(task.status.state is TaskState.COMPLETE for task in slot.tasks):
        return SlotProgress.DONE
    if any(task.is_live for task in slot.tasks):
        return SlotProgress.ACTIVE
    newest = slot.newest
    given_up = newest is not None and newest.has_reason(ReasonCode.NOT_RESTARTED)
    return SlotProgress.FAILED if given_up else SlotProgress.FREE


class JobsPlanner(Orchestrator):
    """The `jobs` planner, which orchestrates replicated and global jobs."""

    name = "jobs"
    watched_from = TaskState.COMPLETE

    def owns(self, service: Service) -> bool:
        return isinstance(service.spec.mode, ReplicatedJob | GlobalJob)

    def is_on_every_node(self, service: Service) -> bool:
        return isinstance(service.spec.mode, GlobalJob)

    def owns_task(self, task: Task) -> bool:
        return task.job_iteration is not None

    def is_affected_by_node(self, task: Task) -> bool:
        return task.is_live and task.status.state is not TaskState.COMPLETE

    def is_node_change_relevant(self, before: Node | None, after: Node | None) -> bool:
        return affects_eligibility(before, after)

    def plan_slot(self, ctx: ServiceContext, slot_id: SlotId) -> SlotId | None:
        """Return the slot so that it is planned together with the whole job. A job's slots cannot be planned
        individually, because one task finishing allows the next task to start.
        """
        return slot_id

    def work(self, work: ServiceWork) -> Slices[None]:
        """Stop the tasks of older runs, repair active tasks, and start as many new tasks as allowed."""
        service = work.ctx.service
        if service.active_iterations != (service.job_iteration,):
            return _plan_scheduled_runs(work)
        if isinstance(service.spec.mode, ReplicatedJob):
            return _plan_replicated_job(work, service.spec.mode)
        return _plan_global_job(work)


def filter_current_run(ctx: ServiceContext, tasks: Iterable[Task]) -> list[Task]:
    """Return the tasks that belong to the job's current run."""
    return [task for task in tasks if task.job_iteration == ctx.service.job_iteration]


# --- replicated jobs -----------------------------------------------------------------------------------------------
def _plan_replicated_job(work: ServiceWork, mode: ReplicatedJob) -> Slices[None]:
    """Plan a replicated job, starting new tasks as running tasks finish.

    Every slot is examined once. After that, only the slots that change are examined.
    """
    active: set[int] = set()
    """The slots whose task is running or about to run."""
    free = 0
    """A lower bound for the number of the first free slot."""
    work.changed.clear()
    unseen = deque(map(int, work.ctx.view.slots_of_service(work.ctx.service.id)))
    while True:
        ctx, draft = work.ctx, work.draft
        changed = sorted(
            {0 if slot_id.startswith(NODE_KEY_PREFIX) else int(slot_id) for slot_id in work.drain_changed_slots()}
        )
        # A changed slot that the initial scan has not reached yet is left to that scan.
        revisit = deque(number for number in changed if not unseen or number < unseen[0])
        while revisit or (unseen and not draft.is_budget_spent):
            number = (revisit or unseen).popleft()
            draft.slots_left -= 1
            progress = repair_slot(ctx, _load_numbered_slot(ctx, number))
            (active.add if progress is SlotProgress.ACTIVE else active.discard)(number)
            if progress is SlotProgress.FREE:
                free = min(free, number)
            elif number == free:
                free += 1
        # Start tasks only after the scan is complete. Until then `active` is partial, and `max_concurrent` could be
        # exceeded.
        if not unseen:
            free = _fill_free_slots(ctx, mode, active, free)
        if draft.is_budget_spent:
            yield
        elif mode.total_completions >= CACHED_JOB_COMPLETIONS_MIN:
            yield from work.wait_for_changes()
        else:
            return


def _fill_free_slots(ctx: ServiceContext, mode: ReplicatedJob, active_slots: set[int], first_slot_number: int) -> int:
    """Start tasks in the lowest free slots, up to the concurrency limit. Return the slot number to continue from."""
    reason = make_task_reason(
        ReasonCode.JOB, f"one of {mode.total_completions} completions, {mode.max_concurrent} at a time"
    )
    while (
        len(active_slots) < mode.max_concurrent
        and first_slot_number < mode.total_completions
        and not ctx.draft.is_budget_spent
    ):
        ctx.draft.slots_left -= 1
        if first_slot_number not in active_slots:
            slot = _load_numbered_slot(ctx, first_slot_number)
            progress = get_slot_progress(slot)
            if progress is SlotProgress.FREE:
                ctx.draft.add_slot_changes(make_task_creation_change(ctx, slot, reason))
            if progress in (SlotProgress.FREE, SlotProgress.ACTIVE):
                active_slots.add(first_slot_number)
        first_slot_number += 1
    return first_slot_number


def _load_numbered_slot(ctx: ServiceContext, slot_number: int) -> Slot:
    return _load_current_run_slot(ctx, str(slot_number), list_slot_tasks(ctx.view, ctx.service.id, str(slot_number)))


def _load_current_run_slot(ctx: ServiceContext, slot_id: SlotId, tasks: Iterable[Task]) -> Slot:
    """Return the slot with only the current run's tasks, and stop any tasks from earlier runs.

    The tasks from earlier runs are kept as history as long as the job still has this slot.
    """
    mode, slot = ctx.spec.mode, build_slot(ctx.service.id, slot_id, filter_current_run(ctx, tasks))
    is_over = isinstance(mode, ReplicatedJob) and slot.number >= mode.total_completions
    older = TaskState.REMOVE if is_over else TaskState.SHUTDOWN
    running = (ctx.service.job_iteration, *ctx.service.active_iterations)
    for task in tasks:
        if task.job_iteration not in running and task.desired < older:
            ctx.draft.add_slot_changes(
                make_stop_change(task, _explain_job_stop(ctx.service, task, "a new run of the job started"), older)
            )
    return slot


def _explain_job_stop(job: Service, task: Task, default_text: str) -> TaskReason:
    """Return the reason for stopping a task of a run that is over: the time limit if the run exceeded it, and otherwise
    `default_text`.
    """
    run = next((run for run in job.runs if run.number - 1 == task.job_iteration), None)
    if run is not None and has_timed_out(run) and not task.status.state.is_terminal:
        return TaskReason(ReasonCode.JOB, run.note, is_timed_out=True)
    return make_task_reason(ReasonCode.JOB, default_text)


# --- global jobs ---------------------------------------------------------------------------------------------------
def _plan_global_job(work: ServiceWork) -> Slices[None]:
    """Plan a global job on the nodes that changed, or on all nodes if the service itself changed. No state is kept
    between calls.
    """
    ctx, changed = work.ctx, work.pop_changed_slots()
    slots: dict[SlotId, Collection[Task]] = {}
    if SERVICE_ITSELF_SLOT in changed:
        slots = {NODE_KEY_PREFIX + node_id: tasks for node_id, tasks in ctx.group_tasks_by_node().items()}
        ctx.draft.slots_left -= len(slots)
    else:
        slots = {slot_id: list_slot_tasks(ctx.view, ctx.service.id, slot_id) for slot_id in sorted(changed)}
    _plan_global_job_slots(ctx, slots)
    yield from ()


def _plan_global_job_slots(ctx: ServiceContext, slots: Mapping[SlotId, Collection[Task]]) -> None:
    for slot_id, tasks in slots.items():
        if ctx.draft.changes_left <= 0:
            ctx.plan_again(slot_id)
            continue
        slot = _load_current_run_slot(ctx, slot_id, tasks)
        eligibility = get_node_eligibility(ctx, ctx.view.node(slot.node))
        # The eviction of the slot waits until its task has finished.
        is_finishing = any(_may_finish_during_drain(ctx, task) for task in slot.live)
        if (not is_finishing and evict_if_ineligible(ctx, slot, eligibility)) or eligibility in (
            NodeEligibility.SILENT,
            NodeEligibility.PAUSED,
        ):
            continue
        if repair_slot(ctx, slot) is SlotProgress.FREE and eligibility is NodeEligibility.OPEN:
            name = ctx.get_node_name(slot.node)
            reason = make_task_reason(ReasonCode.JOB, f"global job: node {name} had no task for this run")
            ctx.draft.add_slot_changes(make_task_creation_change(ctx, slot, reason))


# --- schedules -----------------------------------------------------------------------------------------------------
def _plan_scheduled_runs(work: ServiceWork) -> Slices[None]:
    """Plan each active run of a scheduled or dormant job, and stop the remaining tasks of all other runs.

    A job has no active run between two scheduled runs, and can have several if runs may overlap.
    """
    work.pop_changed_slots()
    service, draft = work.ctx.service, work.draft
    for task in work.ctx.view.tasks_of_service(service.id):
        is_left = task.is_live and not task.status.state.is_terminal
        if is_left and task.job_iteration not in service.active_iterations:
            draft.add_slot_changes(make_stop_change(task, _explain_job_stop(service, task, "the job run has ended")))
    for iteration in service.active_iterations:
        ctx = ServiceContext(draft, evolve(service, job_iteration=iteration))
        if isinstance(service.spec.mode, ReplicatedJob):
            numbers = map(int, ctx.view.slots_of_service(service.id))
            slots = {number: repair_slot(ctx, _load_numbered_slot(ctx, number)) for number in numbers}
            active = {number for number, progress in slots.items() if progress is SlotProgress.ACTIVE}
            # Nothing is remembered between calls, so a search from slot 0 could use up every call's budget on the same slots.
            free = next(number for number in count() if slots.get(number, SlotProgress.FREE) is SlotProgress.FREE)
            _fill_free_slots(ctx, service.spec.mode, active, free)
        else:
            _plan_global_job_slots(
                ctx, {NODE_KEY_PREFIX + node_id: tasks for node_id, tasks in ctx.group_tasks_by_node().items()}
            )
    if draft.is_budget_spent:
        work.ctx.plan_again(SERVICE_ITSELF_SLOT)
    yield from ()


# --- one slot ------------------------------------------------------------------------------------------------------
def repair_slot(ctx: ServiceContext, slot: Slot) -> SlotProgress:
    """Restart or move the slot's task, or let it start if it is waiting in READY, as needed. Return the slot's
    resulting progress.
    """
    progress = get_slot_progress(slot)
    over = [task for task in slot.live if task.status.state.is_terminal]
    active = [task for task in slot.live if not task.status.state.is_terminal]
    if progress is not SlotProgress.ACTIVE and not (active and progress is SlotProgress.DONE):
        return progress
    if ctx.draft.changes_left <= 0:
        ctx.draft.again[slot.key] = None
        return progress
    work = SlotRepair()
    if progress is SlotProgress.DONE:  # a task on a lost node completed after it had been replaced
        for task in active:
            work.stop(task, ReasonCode.SURPLUS, "another task has completed this slot")
    elif (kept_task := select_task_to_keep(active)) is not None:
        stop_other_tasks(kept_task, active, work)
        for task in over:
            work.stop(task, ReasonCode.SURPLUS, "another task is active in the same slot")
        progress = _maintain_active_task(ctx, slot, kept_task, work)
    else:
        *others, newest = over
        for task in others:
            work.stop(task, ReasonCode.SURPLUS, "a newer task in the same slot has terminated")
        if not defer_replacement_for_restart_delay(ctx, slot, newest) and not restart_task(ctx, slot, newest, work):
            progress = SlotProgress.FAILED
    ctx.draft.add_slot_changes(*work.changes)
    return progress


def _maintain_active_task(ctx: ServiceContext, slot: Slot, task: Task, repair: SlotRepair) -> SlotProgress:
    """Let an active job task start if it is waiting in READY, or rerun it on another node if it must leave its node.

    If the task's node is reachable, the task is stopped before it is rerun.
    """
    if is_stranded_by_copy(ctx.view, task):
        repair.stop(task, ReasonCode.UPDATED, OUTDATED_MOUNT_TEXT)  # which frees the slot for the current revision
    elif _may_finish_during_drain(ctx, task):
        node = ctx.get_node_name(task.node_id)
        repair.mark_waiting(task, f"node {node} is being drained; job {ctx.spec.name} runs to completion first")
        schedule_loss_wakeup(ctx, slot, task)
    elif slot.node or ctx.get_node_condition(task.node_id) is NodeCondition.FINE:
        if task.has_reason(ReasonCode.WAITING) and task.status.state >= TaskState.STARTING:
            repair.changes.append(
                Advance(task.id, reason=make_task_reason(ReasonCode.PLACED, "the task's node is available again"))
            )
        if task.desired is TaskState.READY:
            promote_task(ctx, slot, task, repair)
        if not slot.node:
            schedule_loss_wakeup(ctx, slot, task)
    elif not is_move_forbidden(ctx, task) and _must_wait_for_node(ctx, task):
        node = ctx.get_node_name(task.node_id)
        repair.mark_waiting(
            task, f"node {node} is lost; no other node can run the task; waiting for the node to return"
        )
        ctx.draft.wake_at(slot.key, Instant(ctx.now + RECHECK_INTERVAL_S))
    elif not is_move_forbidden(ctx, task):
        move_task(ctx, slot, task, repair, stop_immediately=True)
    else:
        handle_unmovable_task(ctx, task, "run again", repair)
        return (
            SlotProgress.FAILED
            if ctx.get_node_condition(task.node_id) is NodeCondition.DRAINED
            else SlotProgress.ACTIVE
        )
    return SlotProgress.ACTIVE


def _must_wait_for_node(ctx: ServiceContext, task: Task) -> bool:
    """Return True if the task may still be running on its lost node, and no other node can run a replacement."""
    node = ctx.view.node(task.node_id)
    if node is None or node.spec.availability is Availability.DRAIN or task.status.state < TaskState.STARTING:
        return False
    return not ctx.scan_once(_find_vacancies).claim_elsewhere(ctx.service, task)


def _find_vacancies(ctx: ServiceContext) -> Vacancies:
    return Vacancies(ctx.view)


def _may_finish_during_drain(ctx: ServiceContext, task: Task) -> bool:
    """Return True if the task has started on a node that is now drained, so the drain must wait for it to finish."""
    # A STARTING task is already running its program; only its first health check is pending.
    has_started = TaskState.STARTING <= task.status.state <= TaskState.RUNNING
    return (
        has_started
        and ctx.get_node_condition(task.node_id) is NodeCondition.DRAINED
        and not ctx.is_force_drained(task.node_id)
    )
