"""Implements the scheduler as a planner, which assigns pending tasks to nodes or records why no node fits.

The tasks of one revision of a service form a group and are placed together, so the filters run at most once per group.
Usually they run even less often, because all groups with the same requirements share a pool of filtered nodes. Tasks
that are preassigned to a node come first and are checked only against that node. Each plan places a limited number of
tasks and then asks to be called again, keeping its pools, so every call stays short however many tasks are pending.

The scheduler only decides where a task runs. It never moves, stops or creates tasks.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from itertools import islice

from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant, TaskId
from swarm.model.objects import Cluster, Node, Task
from swarm.model.states import PENDING
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.quarantine import working_on
from swarm.plan.scheduler.groups import place_group
from swarm.plan.scheduler.memory import CONTINUE_PLANNING_KEY, RETRY_BLOCKED_GROUPS_KEY, PendingGroup, SchedulerMemory
from swarm.plan.scheduler.one_off import place_one_off_task
from swarm.plan.scheduler.singletons import place_singletons
from swarm.plan.scheduler.turn import PLACEMENTS_PER_PLAN_MAX, SchedulerRun, is_no_longer_pending

TASKS_LOADED_PER_PLAN_MAX = 5_000
"""The maximum number of pending tasks that a new leader loads in one plan, which takes about 4 ms."""
# Enum lookups cost more than the comparisons, which run for every task and every event.
_TASK_KIND = Kind.TASK


class Scheduler:
    """The `scheduler` planner, which assigns pending tasks to nodes.

    Its keys are group keys (`service.revision`), IDs of preassigned tasks, `RETRY_BLOCKED_GROUPS_KEY` and
    `CONTINUE_PLANNING_KEY`.
    """

    name = "scheduler"
    slice_keys = PLACEMENTS_PER_PLAN_MAX

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[SchedulerMemory, Iterable[str]]:
        """Return an empty memory and the key that plans every pending task."""
        memory = SchedulerMemory(frozenset(quarantined_ids))
        memory.start(view)
        return memory, (CONTINUE_PLANNING_KEY,)

    def dirty(self, event: Event, memory: SchedulerMemory) -> Iterable[str]:
        """Update the memory from this event, and return the keys whose tasks may now be placeable."""
        before, after = event.before, event.after
        kind = event.kind
        if kind is _TASK_KIND:
            assert after is None or isinstance(after, Task)
            # A preassigned task already has its node and may change while its confirmation is being committed, so the
            # state must be checked too.
            if after is not None and memory.in_flight.get(after.id) == after.node_id and after.status.state > PENDING:
                del memory.in_flight[after.id]  # its own decision: the most frequent event, so checked first
                return ()
            assert before is None or isinstance(before, Task)
            keys = memory.handle_task_change(before, after)
            if before is not None and before.one_off is not None and memory.blocked:
                return (*keys, RETRY_BLOCKED_GROUPS_KEY)  # even a pending one-off task holds back at-most-one tasks
            return keys
        if kind is Kind.NODE:
            assert before is None or isinstance(before, Node)
            assert after is None or isinstance(after, Node)
            return memory.handle_node_change(before, after)
        if kind is Kind.SERVICE and after is None:
            memory.handle_service_removal(event.object.id)  # type: ignore[arg-type]  # the kind says that it is a service
        elif memory.blocked and (
            kind in (Kind.VOLUME, Kind.DRIVER_VOLUME, Kind.DATA_MOUNT, Kind.STACK_PATHS)
            or (kind is Kind.CLUSTER and event.alters(Cluster, lambda cluster: cluster.settings))
        ):
            return (RETRY_BLOCKED_GROUPS_KEY,)
        return ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: SchedulerMemory, now: Instant, ids: IdGenerator
    ) -> Plan[SchedulerMemory]:
        """Place pending tasks, a limited number at a time."""
        memory.resolve_in_flight(view)
        memory.expire(now)
        memory.wakeups += any(key != CONTINUE_PLANNING_KEY for key in keys)
        for key in keys:
            if key in memory.groups:
                memory.queue[key] = None
            elif key == RETRY_BLOCKED_GROUPS_KEY:
                memory.queue.update(memory.blocked)
            elif key in memory.polled:
                memory.preassigned[TaskId(key)] = None
        turn = SchedulerRun(view, memory, now)
        if memory.fleet.refresh(view, turn.nodes_left) and memory.load(view, TASKS_LOADED_PER_PLAN_MAX):
            _schedule_pending_work(turn)
        memory.trim_pools()
        memory.trim_requirements()
        return Plan(
            memory=memory,
            groups=tuple(turn.groups),
            wake=turn.wake,
            again=(CONTINUE_PLANNING_KEY,) if memory.has_work else (),
        )


def _schedule_pending_work(scheduler_run: SchedulerRun) -> None:
    """Handle all pending work in priority order, until the plan's work budget runs out."""
    memory = scheduler_run.memory
    for id in list(islice(memory.stopped, scheduler_run.changes_left)):
        del memory.stopped[id]
        scheduler_run.stop(id)
    for id in list(islice(memory.preassigned, scheduler_run.changes_left)):
        del memory.preassigned[id]
        task = scheduler_run.view.task(id)
        if task is None or is_no_longer_pending(task):
            continue
        if task.one_off is not None:
            with working_on(task.service_id):
                is_done = place_one_off_task(scheduler_run, task)
            if not is_done:
                # The next plan resumes with this task, so that no other task can evict its half-built pool.
                memory.preassigned = {id: None, **memory.preassigned}
                return
        elif task.node_id:
            with working_on(task.service_id):
                scheduler_run.confirm(task)
        else:  # the task waited for its predecessor to release a node (see `prefetched.py`)
            memory.enqueue(memory.add(task))
    # Preassigned tasks can run on only one node, so no group may use up capacity before all of them are handled.
    if memory.preassigned:
        return
    services: set[str] = set()
    nodes_left = scheduler_run.nodes_left
    unplaced = place_singletons(scheduler_run, list(islice(memory.queue, scheduler_run.changes_left)))
    # The fast path can spend the whole budget on pools that are evicted again, so the other tasks get their own.
    scheduler_run.nodes_left = nodes_left
    for key in unplaced:
        if scheduler_run.changes_left <= 0:
            return
        group = _resolve_group(scheduler_run, key)
        if group is None:
            memory.queue.pop(key, None)
        elif group.service_id not in services:
            # A second group of the same service must see what this plan has done for the first.
            services.add(group.service_id)
            with working_on(group.service_id):
                is_done = place_group(scheduler_run, key, group)
            if not is_done:
                return


def _resolve_group(scheduler_run: SchedulerRun, key: str) -> PendingGroup | None:
    """Return the group for a key. If its only task is no longer pending, forget the group and return None."""
    entry = scheduler_run.memory.groups.get(key)
    if entry is None or isinstance(entry, PendingGroup):
        return entry
    task = scheduler_run.view.task(entry)
    if task is None or is_no_longer_pending(task):
        scheduler_run.memory.forget(key)
        return None
    return scheduler_run.memory.get_group(key, task.service_id, task.revision)
