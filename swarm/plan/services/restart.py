"""Decides whether, when and how a terminated task is replaced in its slot. Pure; called by the orchestrators.

All input is in the task records: `restarts` counts the slot's restarts under its revision, `origin` and `created_at`
place them in the policy's time window, and `start_after` holds the delay. A new leader therefore continues exactly
where the old one stopped. A replacement caused by a drain, a lost node or an update is not the task's fault, so it is
neither delayed nor counted as a restart. The restarts of a node without a leader count, and are in the task's status.
"""

from __future__ import annotations

from collections.abc import Iterable

from attrs import evolve

from swarm.classes import frozen
from swarm.model.ids import Instant, RevisionNumber
from swarm.model.objects import Task
from swarm.model.one_shot import ONE_SHOT_RUN_S_MAX, can_complete_early, looks_like_server
from swarm.model.readiness import compute_request_drain_s
from swarm.model.reports.progress import compute_stable_period_s
from swarm.model.specs import ContainerSpec, ProcessSpec, RestartPolicy, ServiceSpec
from swarm.model.states import RestartCondition, TaskOrigin, TaskState

OLD_TASK_STOP_TIMEOUT_S = 60.0
"""The maximum number of seconds that a replacement waits for its predecessor to stop, as in SwarmKit."""
UNLIMITED_TIMEOUT_S = 1e9
"""A timeout of about thirty years, used for waits that must never expire."""
STOP_TIMEOUT_MARGIN_S = 30.0
"""Seconds added to a long stop grace period, to allow for killing the task and reporting its exit."""
RESTART_BACKOFF_MAX_S = 60.0
"""The upper limit of the automatic restart backoff, in seconds, as in the Docker Engine."""
RESTARTS_BEFORE_BACKOFF = 4
"""The number of restarts of a slot before the restart delay starts to grow. These first restarts give a dependency,
such as a database, 20 s to start.
"""
STABLE_UPTIME_S = 30.0
"""Seconds of uptime after which a task is considered stable, which resets the restart backoff."""
NODE_CLOCK_TOLERANCE_S = 1.0
"""Seconds by which a node may date a task's exit before the leader has dated its start."""
NODE_LOSS_STATES = (TaskState.SHUTDOWN, TaskState.ORPHANED)
"""The terminal states that a task reaches because of its node rather than its own failure. The node either left the
cluster and stopped the task (SHUTDOWN), or was lost (ORPHANED).
"""


@frozen
class RestartDecision:
    """The decision whether to restart a terminated task. `text` gives the attempt number if the task is restarted, and
    otherwise the reason why it is not.
    """

    restart: bool
    text: str = ""


def resolve_restart_policy(task: Task, spec: ServiceSpec) -> RestartPolicy:
    """Return the policy that applies to a terminated task with this spec. See `completion.py` for one-shot services."""
    is_complete = task.status.state is TaskState.COMPLETE
    if is_complete and can_complete_early(spec) and not has_run_as_server(task, spec, get_end_time(task)):
        return evolve(spec.task.restart, condition=RestartCondition.ON_FAILURE)
    return spec.task.restart


def was_stable(task: Task, spec: ServiceSpec, now: Instant) -> bool:
    """Return True if the task, or a task that it follows, has run for its monitor period without a break."""
    return _has_run_for(task, compute_stable_period_s(spec, None), now)


def has_run_as_server(task: Task, spec: ServiceSpec, now: Instant) -> bool:
    """Return True if the task, or a task that it follows, has run for too long to belong to a one-shot service."""
    return was_stable(task, spec, now) and (looks_like_server(spec) or _has_run_for(task, ONE_SHOT_RUN_S_MAX, now))


def _has_run_for(task: Task, period_s: float, now: Instant) -> bool:
    status, in_place = task.status, task.status.in_place_restarts
    if task.follows_stable_task or (in_place is not None and in_place.was_stable):
        return True
    if status.state is TaskState.RUNNING:
        started_at, ended_at = status.running_at or get_end_time(task), now
    else:
        started_at, ended_at = status.running_at, get_end_time(task)
        # An exit is committed late if there is no leader, so the node's time is used unless its clock is clearly off.
        if started_at - NODE_CLOCK_TOLERANCE_S <= status.at < ended_at:
            ended_at = status.at
    if in_place is not None:
        started_at, ended_at = in_place.running_at, status.at if status.state.is_terminal else now
    return bool(started_at) and ended_at - started_at >= period_s


def evaluate_task_end(
    ended_task: Task,
    policy: RestartPolicy,
    history: Iterable[Task],
    revision: RevisionNumber,
    *,
    is_job_task: bool = False,
) -> RestartDecision:
    """Decide whether to restart a task, however it ended. See `evaluate_restart`. A task that was lost or stopped from
    outside uses no attempt, so only the condition none keeps it down.
    """
    if ended_task.status.state in NODE_LOSS_STATES and policy.condition is not RestartCondition.NONE:
        return RestartDecision(True)
    return evaluate_restart(ended_task, policy, history, revision, is_job_task=is_job_task)


def evaluate_restart(
    ended_task: Task,
    policy: RestartPolicy,
    history: Iterable[Task],
    revision: RevisionNumber,
    *,
    is_job_task: bool = False,
) -> RestartDecision:
    """Decide whether to restart a task that exited on its own, according to the policy in its own spec.

    `history` holds all tasks of its slot, including this one. `revision` is the service's current revision; a task from
    another revision starts a new count. A job's completed task is never restarted.
    """
    state = ended_task.status.state
    if policy.condition is RestartCondition.NONE:
        return RestartDecision(False, "its restart condition is none")
    if state is TaskState.COMPLETE and (is_job_task or policy.condition is RestartCondition.ON_FAILURE):
        return RestartDecision(False, "the task completed")
    if not policy.max_attempts or ended_task.revision != revision:
        return RestartDecision(True)
    if policy.window_s <= 0:
        count, within = ended_task.restart_attempts, ""
    else:
        count, within = _count_recent_restarts(ended_task, policy.window_s, history), f" within {policy.window_s:g} s"
    if count >= policy.max_attempts:
        return RestartDecision(
            False, f"the restart limit was reached ({count} of {policy.max_attempts} attempts{within})"
        )
    return RestartDecision(True, f"attempt {count + 1} of {policy.max_attempts}{within}")


def _count_recent_restarts(ended_task: Task, window_s: float, history: Iterable[Task]) -> int:
    """Count the slot's restarts under the task's revision during the `window_s` seconds before the task terminated."""
    end = get_end_time(ended_task)
    count = 0
    for task in history:
        if task.revision == ended_task.revision:
            count += task.origin is TaskOrigin.RESTART and end - window_s < task.created_at < end
            if (in_place := task.status.in_place_restarts) is not None:
                count += sum(end - window_s < failed_at for failed_at in in_place.failed_at)
    return count


def get_end_time(task: Task) -> Instant:
    """Return the time at which the task's last status was committed, by the leader's clock. If that is unknown, return
    the time at which the node reported the status.
    """
    return task.status.applied_at or task.status.at


def compute_restart_delay_s(ended_task: Task, policy: RestartPolicy) -> float:
    """Return the number of seconds to wait before starting the replacement of a task that exited on its own.

    Unless the user has set a delay, a task that ran for `STABLE_UPTIME_S` is replaced at once. After shorter runs, the
    first few restarts use the default delay, which then doubles with each failure. The previous delay is derived from
    the record of `ended_task`, so no other state is needed.
    """
    if has_stayed_up(ended_task) and not policy.has_explicit_delay:
        return 0.0
    is_growing = policy.has_backoff and ended_task.status.state is not TaskState.COMPLETE
    if not is_growing or ended_task.restart_attempts < RESTARTS_BEFORE_BACKOFF:
        return max(0.0, policy.delay_s)
    last_s = ended_task.start_after - ended_task.created_at if ended_task.start_after else 0.0
    if ended_task.status.in_place_restarts is not None:
        last_s = ended_task.status.in_place_restarts.delay_s
    return min(max(policy.delay_s, 2 * last_s), RESTART_BACKOFF_MAX_S)


def describe_restart_delay(task: Task, now: Instant) -> str:
    """Describe when a task that is waiting out its restart delay will start. Return an empty string for any other task."""
    if not task.is_live or task.desired is not TaskState.READY or task.start_after <= now:
        return ""
    return f"starts in {task.start_after - now:.0f} s, after its restart delay"


def has_stayed_up(ended_task: Task) -> bool:
    """Return True if a terminated task ran long enough to be considered stable."""
    if (in_place := ended_task.status.in_place_restarts) is not None:
        return bool(in_place.running_at) and ended_task.status.at - in_place.running_at >= STABLE_UPTIME_S
    return (
        bool(ended_task.status.running_at)
        and get_end_time(ended_task) - ended_task.status.running_at >= STABLE_UPTIME_S
    )


def compute_restart_count(ended_task: Task, revision: RevisionNumber, policy: RestartPolicy) -> int:
    """Return the restart count for the replacement of `ended_task` under `revision`.

    If the policy limits attempts, every restart counts. Otherwise the count is reset once a task has stayed up.
    """
    begins = ended_task.revision != revision or (not policy.max_attempts and has_stayed_up(ended_task))
    return 1 if begins else ended_task.restart_attempts + 1


def compute_old_task_timeout_s(spec: ServiceSpec | None) -> float:
    """Return how many seconds a replacement waits for a task with this spec to stop.

    The timeout is at least a minute, and is extended for open requests and a longer stop grace period so that the two
    tasks do not overlap. For an at-most-one task, the wait is unlimited.
    """
    if spec is not None and spec.at_most_one:
        return UNLIMITED_TIMEOUT_S
    grace_s = (
        spec.task.runtime.stop_grace_s if spec and isinstance(spec.task.runtime, ProcessSpec | ContainerSpec) else None
    )
    drain_s = 0.0 if spec is None else compute_request_drain_s(spec)
    return drain_s + max(OLD_TASK_STOP_TIMEOUT_S, grace_s + STOP_TIMEOUT_MARGIN_S if grace_s else 0.0)


def describe_termination(task: Task) -> str:
    """Describe how a task terminated, or why it is unreachable, for use in the reason text of later decisions."""
    status = task.status
    is_stopped_or_running = status.state in (TaskState.RUNNING, TaskState.SHUTDOWN)
    if status.readiness is not None and status.readiness.is_overdue and is_stopped_or_running:
        return status.readiness.describe()
    word = {
        TaskState.COMPLETE: "completed",
        TaskState.FAILED: "failed",
        TaskState.REJECTED: "was rejected",
        TaskState.SHUTDOWN: "was stopped",
        TaskState.ORPHANED: "was lost with its node",
    }.get(status.state, "ended")
    detail = status.error or (f"exit code {status.exit_code}" if status.exit_code else "")
    return f"{word} ({detail})" if detail else word
