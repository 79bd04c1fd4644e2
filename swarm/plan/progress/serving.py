"""Counts the slots of a service that are served as it asks for."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import groupby

from attrs import define, field

from swarm.model.ids import Instant
from swarm.model.objects import NEVER, Task
from swarm.model.specs import Global, GlobalJob, Replicated, ReplicatedJob
from swarm.model.states import TaskState
from swarm.plan.progress.stall_detection import Prospects
from swarm.plan.services.context import NodeCondition, ServiceContext
from swarm.plan.services.eligible import Standing, standing_of
from swarm.plan.services.jobs import SlotProgress, progress_of, tasks_of_run
from swarm.plan.services.keys import ON_NODE, slot_id_of
from swarm.plan.services.slots import Slot, finished_task, given_up_task, slot_of

_RUNNING = TaskState.RUNNING
"""Enum look-ups take longer than the comparison, which runs for every task."""


@define
class Count:
    """A service's slots, and the tasks that say what it waits for."""

    desired: int = 0
    began_max: Instant = NEVER
    """When the newest task that serves a slot began to run."""
    served: int = 0
    """Slots with the right task running, or finished successfully."""
    lost: int = 0
    """Slots that failed permanently."""
    surplus: int = 0
    prospects: Prospects = field(factory=Prospects)
    """The outlook of slots that have live tasks but are not clearly served."""
    stopping: int = 0
    notable: list[Task] = field(factory=list)
    """Tasks that may need more than a count in the report."""
    waits: dict[str, None] = field(factory=dict)
    failure: Task | None = None
    """The newest failure of the present revision, and during a rollback also of the revision that it undoes.

    When waiting is hopeless, a failure in a slot that makes it so.
    """


def count_slots(ctx: ServiceContext, tasks: Collection[Task], count: Count) -> Iterator[None]:
    """Count slot by slot, or node by node, and yield after each. `tasks` must be ordered by slot."""
    mode = ctx.spec.mode
    if isinstance(mode, Replicated):
        count.desired = mode.replicas
    else:
        count.notable += tasks
    if isinstance(mode, ReplicatedJob):
        count.desired = mode.total_completions
        if mode.total_completions and not mode.max_concurrent:
            count.waits["nothing starts: --max-concurrent is 0"] = None
    if ctx.is_job:
        tasks = tasks_of_run(ctx, tasks)
    if isinstance(mode, Global | GlobalJob):
        yield from _count_nodes(ctx, tasks, count)
        return
    for number, in_slot in groupby(tasks, _number_of):
        found = tuple(in_slot)
        if len(found) == 1 and _is_right(ctx, found[0]):
            count.served += 1  # the common case
            count.began_max = max(count.began_max, _began(found[0]))
        else:
            _count_slot(ctx, slot_of(ctx.service.id, str(number), found), count)
            if isinstance(mode, Replicated):
                count.notable += found
        yield


def _count_nodes(ctx: ServiceContext, tasks: Collection[Task], count: Count) -> Iterator[None]:
    on_nodes: dict[str, list[Task]] = {}
    for task in tasks:
        on_nodes.setdefault(slot_id_of(task), []).append(task)
    for node in tuple(ctx.view.nodes()):
        slot = slot_of(ctx.service.id, ON_NODE + node.id, on_nodes.get(ON_NODE + node.id, ()))
        standing = standing_of(ctx, node)
        is_over = ctx.is_job and progress_of(slot) in (SlotProgress.DONE, SlotProgress.FAILED)
        if standing is Standing.OPEN or is_over:
            count.desired += 1
            _count_slot(ctx, slot, count)
        elif not ctx.is_job and standing in (Standing.DRAINED, Standing.UNSUITABLE):
            count.surplus += len(slot.live)
        yield


def _count_slot(ctx: ServiceContext, slot: Slot, count: Count) -> None:
    if ctx.is_job:
        progress = progress_of(slot)
        count.served += progress is SlotProgress.DONE
        count.lost += progress is SlotProgress.FAILED
        if progress is SlotProgress.ACTIVE:
            count.prospects.note(ctx, slot)
        return
    live = slot.live
    if live:
        count.prospects.note(ctx, slot)
    right = [task for task in live if _is_right(ctx, task)]
    if right:
        count.served += 1
        count.began_max = max(count.began_max, min(map(_began, right)))
        count.surplus += len(live) - 1
    elif live:
        if given_up_task(ctx, slot) is not None and all(ctx.place_of(task) is not NodeCondition.LOST for task in live):
            count.lost += 1  # a task still runs, but not the wanted one, which has already been tried
    elif (finished := finished_task(ctx, slot)) is not None:
        if finished.status.state is TaskState.COMPLETE:
            count.served += 1
        else:
            count.lost += 1


def _is_right(ctx: ServiceContext, task: Task) -> bool:
    return (
        task.status.state is _RUNNING
        and task.desired is _RUNNING
        and ctx.place_of(task) is NodeCondition.FINE
        and ctx.is_clean(task)
    )


def _began(task: Task) -> Instant:
    """When a running task started, by a leader's clock."""
    return task.status.running_at or task.status.applied_at or task.status.at


def _number_of(task: Task) -> int:
    return task.slot
