"""Jobs: tasks that run to completion, a number of them in numbered slots, or one on every suitable node.

Each change of the service begins a new run, its `job_iteration`. Tasks of older runs are stopped and kept as history,
so that the output of last night's backup is still there after the next one.

In a run, a slot is free, active, done (one of its tasks completed) or failed (its last task ended and may not be
restarted). A failed slot is not used again, so a job without restarts runs each task once. A node that joins later gets
its task of a global job.

The end of a task costs a look at its slot, however many slots the job has, since the planner remembers the active
slots. When it does not know them, it examines a limited number of slots per call.

If a task's node is lost, the task runs again elsewhere. A drain lets a task that has started run to completion, because
stopping it discards its work and it may fit on no other node. A task that has not started, or whose node is drained with
`--stop-pinned`, stops before its replacement starts. So two tasks of one slot never run at the same time, unless the first
one's node is lost.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Mapping
from enum import Enum
from itertools import count

from attrs import evolve

from swarm.model.changes import Advance
from swarm.model.objects import Node, Service, Task
from swarm.model.placement_reasons import ReasonCode
from swarm.model.specs import GlobalJob, ReplicatedJob
from swarm.model.states import TaskState
from swarm.plan.services.context import NodeCondition, ServiceContext, because
from swarm.plan.services.eligible import Standing, concerns, evict, standing_of
from swarm.plan.services.keys import ITSELF, ON_NODE, SlotId, tasks_of
from swarm.plan.services.moves import may_not_move, move, stay
from swarm.plan.services.orchestrator import Orchestrator
from swarm.plan.services.repair import best_of, keeps_delay, restart, stop_others
from swarm.plan.services.slots import Slot, slot_of, stop
from swarm.plan.services.successor import Repair, new_task, promote, wake_at_loss
from swarm.plan.services.work import Work
from swarm.plan.slices import Slices

REMEMBERED_FROM = 100
"""Jobs with this many completions are remembered between calls. Examining a smaller one takes only 0.2 ms."""


class SlotProgress(Enum):
    """The progress of a slot in the job's current run."""

    FREE = "free"
    ACTIVE = "active"
    DONE = "done"
    FAILED = "failed"


def progress_of(slot: Slot) -> SlotProgress:
    if any(task.status.state is TaskState.COMPLETE for task in slot.tasks):
        return SlotProgress.DONE
    if any(task.is_live for task in slot.tasks):
        return SlotProgress.ACTIVE
    newest = slot.newest
    given_up = newest is not None and newest.has_reason(ReasonCode.NOT_RESTARTED)
    return SlotProgress.FAILED if given_up else SlotProgress.FREE


class JobsPlanner(Orchestrator):
    """The planner `jobs`, for both kinds of jobs."""

    name = "jobs"
    watched_from = TaskState.COMPLETE

    def owns(self, service: Service) -> bool:
        return isinstance(service.spec.mode, ReplicatedJob | GlobalJob)

    def is_on_every_node(self, service: Service) -> bool:
        return isinstance(service.spec.mode, GlobalJob)

    def owns_task(self, task: Task) -> bool:
        return task.job_iteration is not None

    def may_leave(self, task: Task) -> bool:
        return task.is_live and task.status.state is not TaskState.COMPLETE

    def node_concerns(self, before: Node | None, after: Node | None) -> bool:
        return concerns(before, after)

    def plan_slot(self, ctx: ServiceContext, slot_id: SlotId) -> SlotId | None:
        """Always plan the whole service: the end of one task lets the next one start."""
        return slot_id

    def work(self, work: Work) -> Slices[None]:
        """Stop older runs, repair running tasks, and start those that may start."""
        service = work.ctx.service
        if service.open_iterations != (service.job_iteration,):
            return _several_runs(work)
        if isinstance(service.spec.mode, ReplicatedJob):
            return _run(work, service.spec.mode)
        return _run_on_nodes(work)


def tasks_of_run(ctx: ServiceContext, tasks: Iterable[Task]) -> list[Task]:
    """The tasks of the job's current run."""
    return [task for task in tasks if task.job_iteration == ctx.service.job_iteration]


# --- replicated jobs -----------------------------------------------------------------------------------------------
def _run(work: Work, mode: ReplicatedJob) -> Slices[None]:
    """Examine every slot once, and then those with news. Start tasks as others end."""
    active: set[int] = set()
    """Slots that run or are about to."""
    free = 0
    """No lower slot is free."""
    work.changed.clear()
    unseen = deque(map(int, work.ctx.view.slots_of_service(work.ctx.service.id)))
    while True:
        ctx, draft = work.ctx, work.draft
        named = sorted({0 if slot_id.startswith(ON_NODE) else int(slot_id) for slot_id in work.news()})
        known = deque(number for number in named if not unseen or number < unseen[0])
        while known or (unseen and not draft.is_spent):
            number = (known or unseen).popleft()
            draft.slots_left -= 1
            progress = repair_slot(ctx, _slot_at(ctx, number))
            (active.add if progress is SlotProgress.ACTIVE else active.discard)(number)
            if progress is SlotProgress.FREE:
                free = min(free, number)
            elif number == free:
                free += 1
        if not unseen:
            free = _fill(ctx, mode, active, free)
        if draft.is_spent:
            yield
        elif mode.total_completions >= REMEMBERED_FROM:
            yield from work.rest()
        else:
            return


def _fill(ctx: ServiceContext, mode: ReplicatedJob, active: set[int], number: int) -> int:
    """Start tasks in the lowest free slots, up to the limit. Returns the slot number to continue from."""
    reason = because(ReasonCode.JOB, f"one of {mode.total_completions} completions, {mode.max_concurrent} at a time")
    while len(active) < mode.max_concurrent and number < mode.total_completions and not ctx.draft.is_spent:
        ctx.draft.slots_left -= 1
        if number not in active:
            slot = _slot_at(ctx, number)
            progress = progress_of(slot)
            if progress is SlotProgress.FREE:
                ctx.draft.spend(new_task(ctx, slot, reason))
            if progress in (SlotProgress.FREE, SlotProgress.ACTIVE):
                active.add(number)
        number += 1
    return number


def _slot_at(ctx: ServiceContext, number: int) -> Slot:
    return _current(ctx, str(number), tasks_of(ctx.view, ctx.service.id, str(number)))


def _current(ctx: ServiceContext, slot_id: SlotId, tasks: Iterable[Task]) -> Slot:
    """The slot in the current run. Tasks of older runs stay as history while the job has such a slot."""
    mode, slot = ctx.spec.mode, slot_of(ctx.service.id, slot_id, tasks_of_run(ctx, tasks))
    is_over = isinstance(mode, ReplicatedJob) and slot.number >= mode.total_completions
    older = TaskState.REMOVE if is_over else TaskState.SHUTDOWN
    running = (ctx.service.job_iteration, *ctx.service.open_iterations)
    for task in tasks:
        if task.job_iteration not in running and task.desired < older:
            ctx.draft.spend(stop(task, because(ReasonCode.JOB, "a new run of its job began"), older))
    return slot


# --- global jobs ---------------------------------------------------------------------------------------------------
def _run_on_nodes(work: Work) -> Slices[None]:
    """Plan the nodes with news, or all that exist or have tasks of the job. Nothing is worth remembering."""
    ctx, named = work.ctx, work.take_changed()
    slots: dict[SlotId, Collection[Task]] = {}
    if ITSELF in named:
        slots = {ON_NODE + node_id: tasks for node_id, tasks in ctx.tasks_by_node().items()}
        ctx.draft.slots_left -= len(slots)
    else:
        slots = {slot_id: tasks_of(ctx.view, ctx.service.id, slot_id) for slot_id in sorted(named)}
    _plan_nodes(ctx, slots)
    yield from ()


def _plan_nodes(ctx: ServiceContext, slots: Mapping[SlotId, Collection[Task]]) -> None:
    for slot_id, tasks in slots.items():
        if ctx.draft.changes_left <= 0:
            ctx.plan_again(slot_id)
            continue
        slot = _current(ctx, slot_id, tasks)
        standing = standing_of(ctx, ctx.view.node(slot.node))
        # The eviction of the slot waits until its task has finished.
        is_finishing = any(_may_finish(ctx, task) for task in slot.live)
        if (not is_finishing and evict(ctx, slot, standing)) or standing in (Standing.SILENT, Standing.PAUSED):
            continue
        if repair_slot(ctx, slot) is SlotProgress.FREE and standing is Standing.OPEN:
            name = ctx.name_of(slot.node)
            reason = because(ReasonCode.JOB, f"one run on every node: node {name} had none")
            ctx.draft.spend(new_task(ctx, slot, reason))


# --- schedules -----------------------------------------------------------------------------------------------------
def _several_runs(work: Work) -> Slices[None]:
    """Plan each run of a schedule that goes on: none between two of them, several if they may overlap. What is left of the
    others stops."""
    work.take_changed()
    service, draft = work.ctx.service, work.draft
    over = because(ReasonCode.JOB, "its run is over")
    for task in work.ctx.view.tasks_of_service(service.id):
        is_left = task.is_live and not task.status.state.is_terminal
        if is_left and task.job_iteration not in service.open_iterations:
            draft.spend(stop(task, over))
    for iteration in service.open_iterations:
        ctx = ServiceContext(draft, evolve(service, job_iteration=iteration))
        if isinstance(service.spec.mode, ReplicatedJob):
            numbers = map(int, ctx.view.slots_of_service(service.id))
            slots = {number: repair_slot(ctx, _slot_at(ctx, number)) for number in numbers}
            active = {number for number, progress in slots.items() if progress is SlotProgress.ACTIVE}
            # Nothing is remembered between calls, so a search from slot 0 could use up every call's budget on the same slots.
            free = next(number for number in count() if slots.get(number, SlotProgress.FREE) is SlotProgress.FREE)
            _fill(ctx, service.spec.mode, active, free)
        else:
            _plan_nodes(ctx, {ON_NODE + node_id: tasks for node_id, tasks in ctx.tasks_by_node().items()})
    if draft.is_spent:
        work.ctx.plan_again(ITSELF)
    yield from ()


# --- one slot ------------------------------------------------------------------------------------------------------
def repair_slot(ctx: ServiceContext, slot: Slot) -> SlotProgress:
    """Restart, move or promote the slot's task. Returns the slot's progress afterwards."""
    progress = progress_of(slot)
    over = [task for task in slot.live if task.status.state.is_terminal]
    standing = [task for task in slot.live if not task.status.state.is_terminal]
    if progress is not SlotProgress.ACTIVE and not (standing and progress is SlotProgress.DONE):
        return progress
    if ctx.draft.changes_left <= 0:
        ctx.draft.again[slot.key] = None
        return progress
    work = Repair()
    if progress is SlotProgress.DONE:  # a task on a lost node completed after all, beside its replacement
        for task in standing:
            work.stop(task, ReasonCode.SURPLUS, "its slot was completed by another task")
    elif (kept := best_of(standing)) is not None:
        stop_others(kept, standing, work)
        for task in over:
            work.stop(task, ReasonCode.SURPLUS, "another task serves its slot")
        progress = _keep(ctx, slot, kept, work)
    else:
        *others, newest = over
        for task in others:
            work.stop(task, ReasonCode.SURPLUS, "another task of its slot ended after it")
        if not keeps_delay(ctx, slot, newest) and not restart(ctx, slot, newest, work):
            progress = SlotProgress.FAILED
    ctx.draft.spend(*work.changes)
    return progress


def _keep(ctx: ServiceContext, slot: Slot, task: Task, work: Repair) -> SlotProgress:
    """Promote the task, or run it again elsewhere. If its node can be reached, it stops first."""
    if _may_finish(ctx, task):
        node = ctx.name_of(task.node_id)
        work.wait(task, f"node {node} is being drained; job {ctx.spec.name} runs to completion first")
        wake_at_loss(ctx, slot, task)
    elif slot.node or ctx.place(task.node_id) is NodeCondition.FINE:
        if task.has_reason(ReasonCode.WAITING) and task.status.state >= TaskState.STARTING:
            work.changes.append(Advance(task.id, reason=because(ReasonCode.PLACED, "its node is available again")))
        if task.desired is TaskState.READY:
            promote(ctx, slot, task, work)
        if not slot.node:
            wake_at_loss(ctx, slot, task)
    elif not may_not_move(ctx, task):
        move(ctx, slot, task, work, at_once=True)
    else:
        stay(ctx, task, "run again", work)
        return SlotProgress.FAILED if ctx.place(task.node_id) is NodeCondition.DRAINED else SlotProgress.ACTIVE
    return SlotProgress.ACTIVE


def _may_finish(ctx: ServiceContext, task: Task) -> bool:
    """Return whether the task has started on a node that is now drained, and the drain has to wait for it."""
    # A STARTING task already executes its program; only its first health check is outstanding.
    has_started = TaskState.STARTING <= task.status.state <= TaskState.RUNNING
    return has_started and ctx.place(task.node_id) is NodeCondition.DRAINED and not ctx.stops_stuck(task.node_id)
