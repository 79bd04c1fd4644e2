"""Places groups: the waiting tasks of one revision of a service."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

from attrs import evolve

from swarm.model.ids import Instant, TaskId
from swarm.model.objects import Task
from swarm.model.placement_reasons import Reason, ReasonCode
from swarm.model.specs import ServiceSpec
from swarm.model.states import COMPLETE, PENDING
from swarm.plan.scheduler import report
from swarm.plan.scheduler.by_volume import by_stay, claim, why_not_there
from swarm.plan.scheduler.filters import no_node_text
from swarm.plan.scheduler.memory import PendingGroup, Scan
from swarm.plan.scheduler.place import Pour
from swarm.plan.scheduler.pools import GroupStanding, Pool
from swarm.plan.scheduler.requirements import Demand
from swarm.plan.scheduler.sidecars import companion_of, is_bound
from swarm.plan.scheduler.turn import Turn
from swarm.plan.volumes.placement import Stay

EXPLAIN_AGAIN_S = 1.0
"""Seconds between two updates of a blocked group's explanation."""
SHARED_TASKS_MAX = 4096
"""A service with more tasks gets its own pool as soon as it places one; see `_uses_shared_pool`."""
SHARED_TASKS_MIN = 16


def place_group(turn: Turn, key: str, group: PendingGroup) -> bool:
    """Distribute the group over its candidates.

    False when the plan's limits are reached before the group is done.
    """
    view, memory = turn.view, turn.memory
    revision = view.revision(group.service_id, group.revision)
    if revision is None or view.service(group.service_id) is None:
        memory.forget(key)
        return True
    if is_bound(view, revision.spec):
        return _place_at_homes(turn, key, group, revision.spec)
    demand = memory.demand(revision.spec, view)
    found = _candidates(turn, key, group, demand)
    if found is None:
        return False
    pool, standing = found
    pour = Pour(pool, demand, standing)
    everything = _pour(turn, group, pour)
    pour.close()
    if not everything:
        memory.blocked.pop(key, None)
        return False
    if not group.tasks:
        memory.forget(key)
        return True
    return _blocked(turn, key, group, pour)


def _place_at_homes(turn: Turn, key: str, group: PendingGroup, spec: ServiceSpec) -> bool:
    """As `place_group`, for tasks that go where their volumes are.

    One blocked task says nothing about the next, so all are examined. A call that reaches the plan's limits has always made
    progress, and the next one continues behind it.
    """
    view, memory, service = turn.view, turn.memory, turn.view.service(group.service_id)
    assert service is not None, "the caller has looked"
    if group.scan is None:
        may_explain = group.explained_at + EXPLAIN_AGAIN_S <= turn.now
        group.scan = Scan(dict.fromkeys(group.next(len(group.tasks))), memory.wakeups, may_explain)
    scan = group.scan
    memory.blocked[key] = None  # so that events which free a node cause a wakeup during the scan
    standing = _standing(turn, group)
    standing.set_faults(memory.faulty(key, group, view, turn.now), memory.fleet)
    ids = list(islice(scan.left, turn.changes_left))
    waiting = _find_waiting(turn, group, [id for id in ids if id in group.tasks])
    for id in {*ids} - {task.id for task in waiting}:
        del scan.left[id]
    for tasks, stay in by_stay(view, service, spec, waiting, turn.claims):
        pour = _prepare_pour(turn, memory.demand(spec, view), stay, standing)
        if pour is None:
            return False
        placed = _put(turn, group, tasks, pour)
        for task in tasks[:placed]:
            claim(view, turn.claims, service, spec, task, memory.in_flight[task.id])
        if placed < len(tasks) and scan.may_explain:
            blocked = () if stay else report.blocked(pour)
            error = why_not_there(view, stay, pour.demand, memory.fleet, service) if stay else no_node_text(blocked)
            for task in tasks[placed:]:
                turn.explain(task, error, Reason(ReasonCode.NO_NODE, error, blocked))
        pour.close()
        for task in tasks:
            del scan.left[task.id]
        if turn.nodes_left <= 0:
            break
    if scan.left:
        return False
    _end_scan(turn, key, group, spec, scan)
    return True


def _prepare_pour(turn: Turn, demand: Demand, stay: Stay | None, standing: GroupStanding) -> Pour | None:
    """Return a node chooser limited to the nodes of `stay`, if any. None if filtering needs another scheduler run."""
    if stay is None:
        pool = turn.memory.shared_pool(demand.need)
        turn.nodes_left -= pool.catch_up(turn.view, max(1, turn.nodes_left))
        return Pour(pool, demand, standing) if pool.is_current else None
    # This pool is not cached. Each slot can have another one, and they would evict each other before they are used.
    demand = evolve(demand, need=evolve(demand.need, stay=stay))
    pool = Pool(Demand(demand.need), turn.memory.fleet)
    turn.nodes_left -= pool.catch_up(turn.view, len(stay.nodes) + 1)
    return Pour(pool, demand, standing)


def _end_scan(turn: Turn, key: str, group: PendingGroup, spec: ServiceSpec, scan: Scan) -> None:
    """Forget a group whose tasks are all placed, or keep it for a retry."""
    memory, group.scan = turn.memory, None
    if not group.tasks:
        memory.forget(key)
        return
    if scan.may_explain:
        group.explained_at = turn.now
    memory.queue.pop(key, None)
    # No timer runs during a scan: it would count as a wakeup, and a slow scan would then repeat forever.
    if scan.wakeups != memory.wakeups:
        memory.queue[key] = None  # behind the other groups
    elif companion_of(spec):  # nothing else tells when the other task gets its node
        turn.wake[key] = Instant(turn.now + EXPLAIN_AGAIN_S)
    elif not scan.may_explain:
        turn.wake[key] = Instant(group.explained_at + EXPLAIN_AGAIN_S)


def _candidates(turn: Turn, key: str, group: PendingGroup, demand: Demand) -> tuple[Pool, GroupStanding] | None:
    """The group's pool, up to date, and its view of the nodes. None when updating the pool takes another call."""
    view, memory = turn.view, turn.memory
    faults = memory.faulty(key, group, view, turn.now)
    pool = memory.group_pool(key)
    if pool is None and _uses_shared_pool(turn, group):
        pool, standing = memory.shared_pool(demand.need), _standing(turn, group)
    else:
        if pool is None:
            pool = memory.new_group_pool(key, demand, GroupStanding(group.service_id))
        assert pool.group is not None, "a group's own pool knows its group"
        standing = pool.group
    # Before the pool reads the changes: a node whose failures have expired would otherwise keep its bad rank.
    standing.set_faults(faults, memory.fleet)
    turn.nodes_left -= pool.catch_up(view, turn.nodes_left)
    return None if turn.nodes_left <= 0 else (pool, standing)


def _uses_shared_pool(turn: Turn, group: PendingGroup) -> bool:
    """Whether reading the service's own tasks is cheaper than building its own pool, which examines every node."""
    tasks = turn.view.count_tasks_of_service(group.service_id)
    return tasks <= max(SHARED_TASKS_MIN, min(SHARED_TASKS_MAX, len(turn.memory.fleet) // 4))


def _standing(turn: Turn, group: PendingGroup) -> GroupStanding:
    """The nodes that have tasks of a small service."""
    standing = GroupStanding(group.service_id)
    if turn.view.count_tasks_of_service(group.service_id) > len(group.tasks):
        tasks = turn.view.tasks_of_service(group.service_id)
        fleet = turn.memory.fleet
        for node_id in dict.fromkeys(task.node_id for task in tasks if task.node_id):
            room = fleet.get(node_id)
            if room is not None:
                standing.read(room, turn.view)
    return standing


def _pour(turn: Turn, group: PendingGroup, pour: Pour) -> bool:
    """Place tasks. True when none is left or none fits, False when the plan's limits are reached."""
    _put(turn, group, _find_waiting(turn, group, group.next(turn.changes_left)), pour)
    return not group.tasks or pour.is_full


def _find_waiting(turn: Turn, group: PendingGroup, ids: Sequence[TaskId]) -> list[Task]:
    """Return the tasks in `ids` that are still pending, and remove the others from the group."""
    task_of = turn.view.task
    tasks: list[Task] = []
    for id in ids:
        task = task_of(id)
        if task is None or task.status.state > PENDING or task.desired > COMPLETE:
            group.drop(id)
        else:
            tasks.append(task)
    return tasks


def _put(turn: Turn, group: PendingGroup, tasks: Sequence[Task], pour: Pour) -> int:
    """Give these tasks nodes, in order, as long as there are any. Returns how many got one."""
    placed = report.PlacementReasons(pour.pool).placed
    choices = pour.take(len(tasks))
    for task, (room, replicas, active, claimed) in zip(tasks, choices, strict=False):
        turn.assign(task, room.node.id, turn.assigned, claimed, placed(room, replicas, active))
        group.drop(task.id)
    return len(choices)


def _blocked(turn: Turn, key: str, group: PendingGroup, pour: Pour) -> bool:
    """Keep a group that no node takes for a retry, and update its explanation at most once a second."""
    memory = turn.memory
    memory.blocked[key] = None
    blocked = report.blocked(pour)
    error = no_node_text(blocked)
    reason = Reason(ReasonCode.NO_NODE, error, blocked)
    if group.reason != reason:
        may_explain_at = Instant(group.explained_at + EXPLAIN_AGAIN_S)
        if group.reason is not None and turn.now < may_explain_at:
            turn.wake[key] = may_explain_at
            memory.queue.pop(key, None)
            return True
        group.error, group.reason, group.unexplained = error, reason, dict(group.tasks)
    if group.unexplained:
        for id in list(group.unexplained):
            task = turn.view.task(id) if id in group.tasks else None
            if task is not None:
                if turn.changes_left <= 0:
                    return False
                turn.explain(task, group.error, reason)
            del group.unexplained[id]
        group.explained_at = turn.now
    memory.queue.pop(key, None)
    return True
