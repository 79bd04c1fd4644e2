"""The scheduler as a planner: turns pending tasks into assignments, or into reasons why no node fits.

The tasks of one revision of a service form a group and are placed together, so the filters run once per group. Mostly
not even that: all groups with the same need share a pool of filtered nodes. Tasks that were made for a certain node
come first, and are only checked against that node. A plan places a limited number of tasks and then asks to be called
again, with its pools kept, so that each call stays short however many tasks wait.

The scheduler only decides where a task goes. It never moves, stops or creates one.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from itertools import islice

from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.model.ids import Ids, Instant
from swarm.model.objects import Cluster, Node, Task
from swarm.model.states import PENDING
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.quarantine import about
from swarm.plan.scheduler.groups import place_group
from swarm.plan.scheduler.memory import GO_ON, RETRY, PendingGroup, SchedulerMemory
from swarm.plan.scheduler.singletons import place_lone
from swarm.plan.scheduler.turn import PLACEMENTS_A_PLAN, Turn, is_settled

TASKS_A_PLAN = 5_000
"""Most pending tasks that a new leader reads in one plan: about 4 ms."""
# Enum look-ups take longer than the comparisons, which run for every task and every event.
_TASK = Kind.TASK


class Scheduler:
    """The planner `scheduler`.

    Its keys are groups (`service.revision`), ids of tasks with a node, `RETRY` and `GO_ON`.
    """

    name = "scheduler"
    slice_keys = PLACEMENTS_A_PLAN

    def start(self, view: StoreView, aside: Collection[str] = ()) -> tuple[SchedulerMemory, Iterable[str]]:
        """A new leader starts with an empty memory, and plans every pending task."""
        memory = SchedulerMemory(frozenset(aside))
        memory.start(view)
        return memory, (GO_ON,)

    def dirty(self, event: Event, memory: SchedulerMemory) -> Iterable[str]:
        """The keys that this event may allow to be placed."""
        before, after = event.before, event.after
        kind = event.kind
        if kind is _TASK:
            assert after is None or isinstance(after, Task)
            # A task that was made for its node already has one: it may change while its confirmation is being
            # committed.
            if after is not None and memory.in_flight.get(after.id) == after.node_id and after.status.state > PENDING:
                del memory.in_flight[after.id]  # its own decision: the most frequent event, so checked first
                return ()
            assert before is None or isinstance(before, Task)
            return memory.task_changed(before, after)
        if kind is Kind.NODE:
            assert before is None or isinstance(before, Node)
            assert after is None or isinstance(after, Node)
            return memory.node_changed(before, after)
        if kind is Kind.SERVICE and after is None:
            memory.service_removed(event.object.id)  # type: ignore[arg-type]  # the kind says that it is a service
        elif memory.blocked and (
            kind in (Kind.VOLUME, Kind.DRIVER_VOLUME)
            or (kind is Kind.CLUSTER and event.alters(Cluster, lambda cluster: cluster.settings))
        ):
            return (RETRY,)
        return ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: SchedulerMemory, now: Instant, ids: Ids
    ) -> Plan[SchedulerMemory]:
        """Place pending tasks, a limited number at a time."""
        memory.settle(view)
        memory.expire(now)
        memory.wakeups += any(key != GO_ON for key in keys)
        for key in keys:
            if key in memory.groups:
                memory.queue[key] = None
            elif key == RETRY:
                memory.queue.update(memory.blocked)
        turn = Turn(view, memory, now)
        if memory.fleet.refresh(view, turn.nodes_left) and memory.load(view, TASKS_A_PLAN):
            _run(turn)
        memory.trim_pools()
        return Plan(
            memory=memory,
            groups=tuple(turn.groups),
            wake=turn.wake,
            again=(GO_ON,) if memory.has_work else (),
        )


def _run(turn: Turn) -> None:
    """Handle all pending work in order of importance, until the plan's limits are reached."""
    memory = turn.memory
    for id in list(islice(memory.stopped, turn.changes_left)):
        del memory.stopped[id]
        turn.stop(id)
    for id in list(islice(memory.preassigned, turn.changes_left)):
        del memory.preassigned[id]
        task = turn.view.task(id)
        if task is not None and not is_settled(task):
            with about(task.service_id):
                turn.confirm(task)
    if memory.preassigned:
        return
    services: set[str] = set()
    for key in place_lone(turn, list(islice(memory.queue, turn.changes_left))):
        if turn.changes_left <= 0:
            return
        group = _as_group(turn, key)
        if group is None:
            memory.queue.pop(key, None)
        elif group.service_id not in services:
            # A second group of the same service must see what this plan has done for the first.
            services.add(group.service_id)
            with about(group.service_id):
                is_done = place_group(turn, key, group)
            if not is_done:
                return


def _as_group(turn: Turn, key: str) -> PendingGroup | None:
    """The group behind a key. If its only task no longer waits, forgets the group and returns None."""
    found = turn.memory.groups.get(key)
    if found is None or isinstance(found, PendingGroup):
        return found
    task = turn.view.task(found)
    if task is None or is_settled(task):
        turn.memory.forget(key)
        return None
    return turn.memory.group(key, task.service_id, task.revision)
