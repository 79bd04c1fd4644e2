"""Counts the slots of a service that have reached their desired state."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import groupby

from attrs import define, field

from swarm.model.ids import Instant, NodeId
from swarm.model.objects import NEVER, Task
from swarm.model.specs import Global, GlobalJob, Replicated, ReplicatedJob
from swarm.model.states import TaskState
from swarm.plan.progress.stall_detection import StallDetector
from swarm.plan.services.completion import has_succeeded
from swarm.plan.services.context import NodeCondition, ServiceContext
from swarm.plan.services.eligible import NodeEligibility, get_node_eligibility
from swarm.plan.services.jobs import SlotProgress, filter_current_run, get_slot_progress
from swarm.plan.services.keys import NODE_KEY_PREFIX, get_slot_id
from swarm.plan.services.readiness import find_failed_prefetch
from swarm.plan.services.slots import Slot, build_slot, find_abandoned_task, find_finished_task
from swarm.plan.services.stranded import find_lost_node, list_displaced_tasks

_RUNNING = TaskState.RUNNING
"""An alias for `TaskState.RUNNING`. Every task is compared with it, and looking up the enum member would cost more than
the comparison.
"""


@define
class SlotCounts:
    """A service's slot counts, along with the tasks that explain why the service has not converged."""

    desired: int = 0
    began_max: Instant = NEVER
    """The latest start time among the running tasks that count toward `served`."""
    served: int = 0
    """The number of slots that are running an up-to-date task or have finished successfully."""
    completed: int = 0
    """The number of `served` slots of a one-shot service that have finished."""
    outdated: int = 0
    """The number of replicas that still run only their old task, because the update has not reached them."""
    lost: int = 0
    """The number of slots that have failed permanently."""
    without_image: int = 0
    """The number of slots that keep their old task because their node could not pull the new image."""
    unserved_tasks: int = 0
    """The number of live tasks in slots that have no running, up-to-date task."""
    surplus: int = 0
    prospects: StallDetector = field(factory=StallDetector)
    """The stall detector that classifies the slots that have live tasks but may not have reached their desired state."""
    stopping: int = 0
    notable: list[Task] = field(factory=list)
    """The tasks that may need to be described in the report, not just counted."""
    waits: dict[str, None] = field(factory=dict)
    failure: Task | None = None
    """The newest failed task of the current revision or, during a rollback, of the revision being undone.

    If the service has stalled, this is instead a failed task in a stalled slot.
    """
    displaced: int = 0
    """The number of stateless replicas that were on a node before, and whose up-to-date task now cannot be scheduled."""
    lost_nodes: list[NodeId] = field(factory=list)
    """The lost nodes on which the slots have had tasks, with one entry for each such slot."""

    @property
    def stranded(self) -> int:
        """The number of replicas that are missing only because nodes are lost, or 0 if no replica runs.

        Only the counts are compared. A slot from a lost node may take the last free capacity, so that a different slot
        is the one without a node.
        """
        return min(self.displaced, len(self.lost_nodes)) if self.served else 0


def count_slots(ctx: ServiceContext, tasks: Collection[Task], counts: SlotCounts) -> Iterator[None]:
    """Add each slot of the service to `counts`, yielding after each slot. For a global service, each node is a slot.
    `tasks` must be ordered by slot.
    """
    mode = ctx.spec.mode
    if isinstance(mode, Replicated):
        counts.desired = mode.replicas
    else:
        counts.notable += tasks
    if isinstance(mode, ReplicatedJob):
        counts.desired = mode.total_completions
        if mode.total_completions and not mode.max_concurrent:
            counts.waits["no task can start: --max-concurrent is 0"] = None
    if ctx.is_job:
        tasks = filter_current_run(ctx, tasks)
    if isinstance(mode, Global | GlobalJob):
        yield from _count_global_service_slots(ctx, tasks, counts)
        return
    for number, in_slot in groupby(tasks, _get_slot_number):
        slot_tasks = tuple(in_slot)
        if len(slot_tasks) == 1 and _is_running_up_to_date(ctx, slot_tasks[0]):
            counts.served += 1  # the common case
            counts.began_max = max(counts.began_max, _get_start_time(slot_tasks[0]))
        else:
            _count_slot(ctx, build_slot(ctx.service.id, str(number), slot_tasks), counts)
            if isinstance(mode, Replicated):
                counts.notable += slot_tasks
        yield
    if counts.served >= counts.desired:
        counts.surplus += counts.unserved_tasks  # the orchestrator has yet to act on a scale-down


def _count_global_service_slots(ctx: ServiceContext, tasks: Collection[Task], counts: SlotCounts) -> Iterator[None]:
    on_nodes: dict[str, list[Task]] = {}
    for task in tasks:
        on_nodes.setdefault(get_slot_id(task), []).append(task)
    for node in tuple(ctx.view.nodes()):
        slot = build_slot(ctx.service.id, NODE_KEY_PREFIX + node.id, on_nodes.get(NODE_KEY_PREFIX + node.id, ()))
        eligibility = get_node_eligibility(ctx, node)
        is_over = ctx.is_job and get_slot_progress(slot) in (SlotProgress.DONE, SlotProgress.FAILED)
        if eligibility is NodeEligibility.OPEN or is_over:
            counts.desired += 1
            _count_slot(ctx, slot, counts)
        elif not ctx.is_job and eligibility in (NodeEligibility.DRAINED, NodeEligibility.UNSUITABLE):
            counts.surplus += len(slot.live)
        yield


def _count_slot(ctx: ServiceContext, slot: Slot, counts: SlotCounts) -> None:
    if ctx.is_job:
        progress = get_slot_progress(slot)
        counts.served += progress is SlotProgress.DONE
        counts.lost += progress is SlotProgress.FAILED
        if progress is SlotProgress.ACTIVE:
            counts.prospects.add_slot(ctx, slot)
        return
    live = slot.live
    if live:
        counts.prospects.add_slot(ctx, slot)
        _count_displacement(ctx, slot, counts)
    right = [task for task in live if _is_running_up_to_date(ctx, task)]
    counts.unserved_tasks += 0 if right else len(live)
    if right:
        counts.served += 1
        counts.began_max = max(counts.began_max, min(map(_get_start_time, right)))
        counts.surplus += len(live) - 1
    elif find_failed_prefetch(ctx, live) is not None:
        counts.without_image += 1
    elif live:
        counts.outdated += any(task.status.state is _RUNNING and not ctx.is_clean(task) for task in live)
        if find_abandoned_task(ctx, slot) is not None and all(
            ctx.get_task_node_condition(task) is not NodeCondition.LOST for task in live
        ):
            counts.lost += 1  # an old task is still running, but its replacement has already failed
    elif (finished := find_finished_task(ctx, slot)) is not None:
        if not has_succeeded(ctx, finished):
            counts.lost += 1
        elif ctx.is_clean(finished):
            counts.served += 1
            counts.completed += 1
        else:
            counts.outdated += 1


def _count_displacement(ctx: ServiceContext, slot: Slot, counts: SlotCounts) -> None:
    counts.displaced += any(map(ctx.is_clean, list_displaced_tasks(ctx, slot)))
    if node_id := find_lost_node(ctx, slot):
        counts.lost_nodes.append(node_id)


def _is_running_up_to_date(ctx: ServiceContext, task: Task) -> bool:
    return (
        task.status.state is _RUNNING
        and task.desired is _RUNNING
        and not task.status.is_unready
        and ctx.get_task_node_condition(task) is NodeCondition.FINE
        and ctx.is_clean(task)
    )


def _get_start_time(task: Task) -> Instant:
    """Return when a running task became ready, by a leader's clock."""
    if task.status.readiness is not None or task.status.member is not None:
        return task.status.applied_at
    return task.status.running_at or task.status.applied_at or task.status.at


def _get_slot_number(task: Task) -> int:
    return task.slot
