"""Declares the condition of a service that looks like a one-shot service, but is restarted. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.ids import Instant
from swarm.model.objects import Service, Task
from swarm.model.one_shot import format_one_shot_advice, is_restart_open
from swarm.model.placement_reasons import ReasonCode
from swarm.model.reports.conditions import Check, Level
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView
from swarm.plan.conditions.rules import Problem, condition
from swarm.plan.conditions.subjects import SERVICE
from swarm.plan.services.restart import STABLE_UPTIME_S, get_end_time

LOOP_PERIOD_MAX_S = 600.0
"""Seconds within which a slot's tasks must exit for that to count as a loop, if the author has set no restart policy."""


@condition("tasks-looping", SERVICE, Check.SERVICE)
def assess_exit_loop(view: StoreView, service: Service, now: Instant) -> Iterator[Problem]:
    """Report a service that keeps exiting with code 0 and being restarted. Two exits in a row count.

    With `restart: always`, a worker may exit on purpose every few minutes, so only short runs count.
    """
    is_open = is_restart_open(service.spec)
    period_s = LOOP_PERIOD_MAX_S if is_open else STABLE_UPTIME_S
    slots: dict[object, list[Task]] = {}
    for task in view.tasks_of_service(service.id):
        if task.restarts or task.status.state is TaskState.COMPLETE:
            slots.setdefault(task.slot or task.node_id, []).append(task)
    if any(_is_looping(tasks, period_s, now) for tasks in slots.values()):
        text = f"service {service.spec.name} keeps exiting with code 0 and being restarted"
        yield Problem(
            Level.WARNING if is_open else Level.NOTICE,
            "keeps exiting",
            f"{text}; {format_one_shot_advice(service.spec)}",
        )


def _is_looping(tasks: list[Task], period_s: float, now: Instant) -> bool:
    *earlier, newest = tasks
    exits = [
        task
        for task in earlier[-2:]
        if task.status.state is TaskState.COMPLETE
        and task.has_reason(ReasonCode.RESTARTED)
        and task.revision == newest.revision
        and get_end_time(task) - (task.status.running_at or get_end_time(task)) < period_s
    ]
    return len(exits) == 2 and newest.is_live and now - max(newest.created_at, newest.start_after) < period_s
