"""Describes one-shot services, which are not jobs, but exit when their work is done.

`plan/services/completion.py` has the rules that decide whether a task has completed. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Task
from swarm.model.specs import GenericSpec, ServiceSpec
from swarm.model.states import RestartCondition, TaskState

ONE_SHOT_RUN_S_MAX = 1800.0
"""Seconds that a task must run before its service counts as a server, unless `looks_like_server` is true of the spec.
This is well below one hour, because queue workers are commonly configured to exit every hour and must be restarted.
"""


def looks_like_server(spec: ServiceSpec) -> bool:
    """Return True if the spec has settings that usually belong to a long-running program."""
    health = None if isinstance(spec.task.runtime, GenericSpec) else spec.task.runtime.health
    has_health_check = health is not None and health.test[:1] != ("NONE",)
    return bool(spec.routes or spec.ports or spec.autoscale) or has_health_check


def is_restart_open(spec: ServiceSpec) -> bool:
    """Return True if the author has not said whether a task that exits with code 0 is restarted."""
    return bool(spec.may_complete) and spec.task.restart.condition is RestartCondition.ANY


def can_complete_early(spec: ServiceSpec) -> bool:
    """Return True if the service counts as a one-shot service when its task exits early with code 0.

    Ports and a health check do not rule that out, because a one-shot service often copies the settings of a server.
    """
    return is_restart_open(spec) and not spec.routes and spec.autoscale is None and spec.members is None


def may_be_one_shot(spec: ServiceSpec) -> bool:
    """Return True if the service can complete early, and nothing in its spec suggests that it is a server."""
    return can_complete_early(spec) and not looks_like_server(spec)


def count_completed_slots(tasks: Iterable[Task]) -> int:
    """Count the slots, or the nodes of a global service, whose newest task completed and is not restarted.

    `tasks` must be in creation order within each slot.
    """
    newest = {task.slot or task.node_id: task for task in tasks if task.desired is not TaskState.REMOVE}
    return sum(task.has_completed for task in newest.values())


def format_one_shot_advice(spec: ServiceSpec) -> str:
    """Return what to write, in the author's syntax, so that a program that exits with code 0 is not restarted."""
    if STACK_LABEL not in spec.labels:
        return "to run a program that exits on its own, create a job with `--mode replicated-job`"
    advice = "to run it only once, set `restart: on-failure` in the Compose file"
    return f"{advice}; to keep restarting it, set `restart: always`" if is_restart_open(spec) else advice
