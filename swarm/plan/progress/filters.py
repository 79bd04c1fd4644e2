"""Delays the verdicts in a service's progress reports until they have lasted long enough to be believed."""

from __future__ import annotations

import math

from attrs import evolve

from swarm.model.ids import TaskId
from swarm.model.reports.progress import ServiceProgress
from swarm.model.specs import UpdateConfig

STABLE_PERIOD_AFTER_FAILURE_S = UpdateConfig().monitor_s
"""Seconds that a service's tasks must stay up after a task failure before the service is considered converged.

Without this period, a service whose task crashes after two seconds would be considered converged.
"""
STABLE_PERIOD_GROWTH_FACTOR = 1.5
"""The factor by which a replacement task must outlast the failed task before the service counts as converged.

Without this, a task that always crashes just after the stability period would count as converged.
"""
TASK_REJECTION_GRACE_S = 5.0
"""Seconds for which nodes must keep rejecting a task before the service is reported as stalled.

The period is short because a rejection resolves by itself only if its cause is a brief registry outage.
"""


class StableConvergenceFilter:
    """A progress filter that reports a service as converged only after its tasks have stayed up for a stability period.
    Completed jobs, and completed or stopped services are reported as converged immediately.

    The stability period starts when the newest task started. Tasks that an update has already monitored, or that remain
    after scaling down, are therefore not watched again. If a task fails during the wait, its replacements must stay up
    for an update's default monitor period, and clearly longer than the failed task did.
    """

    def __init__(self, stable_period_s: float) -> None:
        self._stable_period_s = stable_period_s
        self._since: float | None = None
        self._last_uptime_s = 0.0
        """Seconds that all tasks stayed up during the service's previous period of convergence."""
        self._known_failed_task: TaskId | None = None
        """The most recent task that had already failed when the client started waiting."""

    def evaluate(self, progress: ServiceProgress, now_s: float, steady_s: float = 0.0) -> ServiceProgress:
        """Return the progress to report. `now_s` is the current monotonic time. `steady_s` is the number of seconds for
        which all tasks have been running.
        """
        if self._since is not None and not progress.converged:
            self._last_uptime_s = now_s - self._since
        if self._known_failed_task is None:
            self._known_failed_task = progress.failed_task
        elif progress.failed_task != self._known_failed_task and self._stable_period_s:
            self._stable_period_s = max(
                self._stable_period_s, STABLE_PERIOD_AFTER_FAILURE_S, STABLE_PERIOD_GROWTH_FACTOR * self._last_uptime_s
            )
        if not progress.converged:
            self._since = None
            return progress
        if progress.mode.endswith("-job") or progress.completed == progress.desired:
            return progress  # nothing is running that could still fail
        if self._since is None:
            self._since = now_s
        left_s = self._stable_period_s - max(now_s - self._since, steady_s)
        if left_s <= 0:
            return progress
        tasks_are = "the task is" if progress.desired == 1 else "the tasks are"
        text = (
            f"{progress.running} of {progress.desired} running; waiting {math.ceil(left_s)} s to verify that "
            f"{tasks_are} stable"
        )
        return evolve(progress, converged=False, text=text)


class StallGracePeriod:
    """A filter that reports a service as stalled (`hopeless`) only after a grace period of `grace_s` seconds.

    A stall is never reported while all tasks are running, since they may stay up. If nodes reject the tasks, the
    shorter `TASK_REJECTION_GRACE_S` applies, because nothing can start in the meantime, unless `is_strict` is set.
    """

    def __init__(self, grace_s: float, *, is_strict: bool = False) -> None:
        self._is_strict = is_strict
        self._grace_s = grace_s
        self._since: float | None = None

    def evaluate(self, progress: ServiceProgress, now_s: float) -> ServiceProgress:
        """Return the progress to report, with `hopeless` cleared during the grace period. `now_s` is monotonic time."""
        if not progress.hopeless:
            self._since = None
            return progress
        if self._since is None:
            self._since = now_s
        patience_s = (
            min(self._grace_s, TASK_REJECTION_GRACE_S) if progress.is_refused and not self._is_strict else self._grace_s
        )
        is_over = patience_s > 0 and now_s - self._since >= patience_s
        return progress if is_over and not progress.converged else evolve(progress, hopeless="")
