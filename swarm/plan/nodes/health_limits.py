"""Decides how long a task may fail its health check before its node stops it. Pure.

The invariant: **an unhealthy task loses its traffic at once, but is stopped only after it has had time to recover, or
while an update is monitoring it.** Docker Compose never stops an unhealthy container, so the checks in Compose files
say whether a program is ready, and not whether a restart would help. They fail while a database recovers, while a
migration runs, and on all replicas together while a dependency is down.

This applies to databases and to the services of stacks. Other services, jobs and one-off tasks are stopped as soon as
they become unhealthy, as in Docker Swarm.
"""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.health import DEFAULT_START_PERIOD_S, is_from_stack
from swarm.model.readiness import compute_trial_s
from swarm.model.specs import ServiceSpec, UpdateConfig
from swarm.model.specs.services import is_job

DATABASE_RECOVERY_PERIOD_S = 600.0
"""Seconds that an unhealthy database keeps running. A stop would make its crash recovery begin again."""
RECOVERY_PERIOD_S = 120.0
"""Seconds that any other unhealthy task of a stack keeps running. A hung task is replaced that much later."""


@frozen
class FailingTask:
    """The facts about a task that has used up its health check's retries."""

    spec: ServiceSpec
    is_database: bool = False
    is_update: bool = False
    """Whether an update or a rollback created the task, and it has not been restarted since."""
    is_one_off: bool = False


def choose_recovery_period_s(task: FailingTask, uptime_s: float) -> float:
    """Return the seconds that an unhealthy task gets to recover, or 0 if it must be stopped at once.

    `uptime_s` is the time since the task first passed its health check.
    """
    monitored_s = compute_trial_s(task.spec) + (task.spec.update or UpdateConfig()).monitor_s
    if task.is_one_off or is_job(task.spec) or (task.is_update and uptime_s <= monitored_s):
        return 0.0
    if task.is_database:
        return DATABASE_RECOVERY_PERIOD_S
    return RECOVERY_PERIOD_S if is_from_stack(task.spec) else 0.0


def extend_start_period_s(task: FailingTask, given_s: float, *, has_own_period: bool, is_listening: bool) -> float:
    """Return the seconds from its start that a task gets to pass its first probe, or 0 if its period is not extended.

    `given_s` is `Task.start_period_s`. `has_own_period` says that the health check sets a start period. `is_listening`
    says that the task has had an open port for as long as the check's retries take.
    """
    # A database listens during crash recovery, so `is_listening` is ignored. An update stops the old task cleanly, so
    # its new task needs no recovery.
    may_be_recovering = task.is_database and not task.is_update
    # A migration runs before the server opens its port. A server that listens and still fails is a bad release.
    may_be_migrating = is_from_stack(task.spec) and not has_own_period and not is_listening
    if task.is_one_off or not (may_be_recovering or may_be_migrating):
        return 0.0
    return max(given_s, DEFAULT_START_PERIOD_S)
