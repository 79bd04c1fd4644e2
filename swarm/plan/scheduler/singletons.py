"""Places tasks that are the only one of their service: the fast way for most services of a large cluster.

10,000 of them get their nodes in 0.1 s. The full procedure of `groups.py` would take 0.5 s, and turns of 50 ms.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm.model.objects import Task
from swarm.model.specs import TaskSpec
from swarm.model.states import COMPLETE, PENDING
from swarm.plan.quarantine import Stumbled, about
from swarm.plan.scheduler import report
from swarm.plan.scheduler.memory import PendingGroup
from swarm.plan.scheduler.place import take_lone
from swarm.plan.scheduler.pools import Pool
from swarm.plan.scheduler.requirements import Need
from swarm.plan.scheduler.sidecars import is_bound
from swarm.plan.scheduler.turn import Turn, new_assign


def place_lone(turn: Turn, keys: Iterable[str]) -> list[str]:
    """Place tasks that are the only one of their service. Returns the keys that need the full procedure.

    Most groups of a busy cluster are like this, and do not need the steps that a larger group does. Consecutive
    tasks with the same need are placed together.
    """
    task_of, lone_spec = turn.view.task, turn.view.lone_spec
    waiting, failures = turn.memory.groups, turn.memory.failures.by_group
    asked: TaskSpec | None = None
    need: Need | None = None
    alike: list[tuple[str, Task]] = []
    left: list[str] = []
    for key in keys:
        id = waiting.get(key)
        task = None if id is None or isinstance(id, PendingGroup) else task_of(id)
        # `is_settled`, inlined here and in `groups.py`, since both run for every task.
        settled = task is None or task.status.state > PENDING or task.desired > COMPLETE
        spec = None if task is None or settled else lone_spec(task)
        if task is None or spec is None or spec.ports or key in failures or is_bound(turn.view, spec):
            left.append(key)
            continue
        if spec.task is not asked:  # equal specs in the store may be one object
            with about(task.service_id):
                asked, before, need = spec.task, need, turn.memory.need(spec, turn.view)
            if before is not None and before is not need:
                left += _place_together(turn, before, alike)
                alike = []
        alike.append((key, task))
    return left if need is None else left + _place_together(turn, need, alike)


def _place_together(turn: Turn, need: Need, alike: list[tuple[str, Task]]) -> list[str]:
    """As `_place_alike`. If it fails, all these tasks' services are set aside, since they have the same need."""
    try:
        return _place_alike(turn, need, alike)
    except Exception as bug:
        raise Stumbled([task.service_id for _, task in alike]) from bug


def _place_alike(turn: Turn, need: Need, alike: list[tuple[str, Task]]) -> list[str]:
    """Place single tasks with the same need. Returns the keys that need the full procedure."""
    pool = _pool_for_lone(turn, need)
    if pool is None:
        return [key for key, _ in alike]
    waiting, queue, in_flight = turn.memory.groups, turn.memory.queue, turn.memory.in_flight
    placed, assigned, groups = report.PlacementReasons(pool).placed, turn.assigned, turn.groups
    choices = take_lone(pool, len(alike))
    for (key, task), (room, _, active, claimed) in zip(alike, choices, strict=False):
        id, node_id = task.id, room.node.id
        groups.append((new_assign(id, task.version, node_id, assigned, claimed, placed(room, 0, active)),))
        in_flight[id] = node_id
        del waiting[key]
        queue.pop(key, None)
    return [key for key, _ in alike[len(choices) :]]


def _pool_for_lone(turn: Turn, need: Need) -> Pool | None:
    if need.preferences:
        return None
    pool = turn.memory.shared_pool(need)
    turn.nodes_left -= pool.catch_up(turn.view, turn.nodes_left)
    return pool if pool.is_current else None
