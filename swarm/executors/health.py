"""Acts on the results of a task's health check, in the same way for all executors, and reports them to the agent."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import Protocol, TypeAlias, runtime_checkable

import trio

from swarm.executors.base import Exit, TaskExited, Workload
from swarm.model.health import FailedProbe, ProbeStage, describe_failure
from swarm.model.objects import TaskAddress
from swarm.plan.nodes.health_limits import FailingTask, choose_recovery_period_s, extend_start_period_s

ProbeListener: TypeAlias = Callable[[FailedProbe, tuple[TaskAddress, ...]], Awaitable[None]]
"""A function that takes a starting task's latest failed probe, and the task's addresses on cluster networks."""
HealthListener: TypeAlias = Callable[[FailedProbe | None], Awaitable[None]]
"""A function that takes the probe that has made a running task unhealthy, or None when the task has recovered."""
AddressListener: TypeAlias = Callable[[tuple[TaskAddress, ...], str], Awaitable[None]]
"""A function that takes a starting task's addresses on cluster networks, and its `Running.hostname`."""


@runtime_checkable
class ReportsAddresses(Protocol):
    """A controller whose task can be reached by its peers before it is healthy."""

    def report_addresses_to(self, listener: AddressListener) -> None:
        """Call `listener` when `start` begins to wait for the health check."""
        ...


@runtime_checkable
class ReportsProbes(Protocol):
    """A controller that reports why its task has not started yet."""

    def report_probes_to(self, listener: ProbeListener) -> None:
        """Call `listener` every few seconds for as long as `start` waits and the health check is failing."""
        ...


class HealthCheckFailed(TaskExited):
    """Raised when a task has been stopped because of its health check."""

    def __init__(self, text: str, exit: Exit, probe: FailedProbe) -> None:
        super().__init__(text, exit)
        self.probe = probe


class HealthMonitor:
    """Applies `plan/nodes/health_limits.py` to one task. The recovery period starts over if the daemon restarts."""

    def __init__(self, workload: Workload, is_database: Callable[[], Awaitable[bool]]) -> None:
        self._workload = workload
        self._is_database = is_database
        self._is_update = workload.is_update
        self._listener: HealthListener | None = None
        self._healthy_at = -math.inf
        self._failure: FailedProbe | None = None
        """The probe that has made the task unhealthy, until it recovers."""
        self._failed_at = 0.0

    def report_to(self, listener: HealthListener, reported: FailedProbe | None) -> None:
        """Set the listener. `reported` is the failure that the task's status already shows, as after a daemon restart."""
        self._listener, self._failure, self._failed_at = listener, reported, trio.current_time()

    def record_restart(self) -> None:
        self._is_update = False

    def record_start(self) -> None:
        """Note that the task has passed its first probe."""
        self._healthy_at, self._failure = trio.current_time(), None

    async def extend_start_period_s(self, *, has_own_period: bool, is_listening: bool) -> float:
        """Return the task's extended start period, or 0 if it gets none. See `health_limits.extend_start_period_s`."""
        task, given_s = await self._describe_task(), self._workload.start_period_s
        return extend_start_period_s(task, given_s, has_own_period=has_own_period, is_listening=is_listening)

    async def watch(
        self,
        wait_until_unhealthy: Callable[[], Awaitable[str]],
        probe_again: Callable[[], Awaitable[bool | None]],
        stop: Callable[[], Awaitable[Exit]],
    ) -> None:
        """Monitor the task's health until the task exits. If it stays unhealthy for too long, stop it and raise
        `HealthCheckFailed`.

        `wait_until_unhealthy` returns the last probe's result, or an empty string if the task exits first.
        `probe_again` pauses, and returns whether one more probe passes, or None if the task has exited.
        """
        while True:
            if self._failure is None:
                if not (result := await wait_until_unhealthy()):
                    return
                uptime_s = trio.current_time() - self._healthy_at
                if not (period_s := choose_recovery_period_s(await self._describe_task(), uptime_s)):
                    raise _make_health_error(result, await stop())
                await self._report(FailedProbe(result, ProbeStage.OVERDUE, period_s))
                continue
            # Stop the task only if a probe that began after the recovery period fails. An earlier result may be stale,
            # because the daemon may have been frozen since.
            is_last = trio.current_time() >= self._failed_at + self._failure.default_period_s
            if (has_passed := await probe_again()) is None:
                return
            if has_passed:
                await self._report(None)
            elif is_last:
                raise _make_health_error(self._failure.result, await stop())

    def check_exit(self, exit: Exit) -> Exit:
        """Return `exit`, or raise `HealthCheckFailed` if an unhealthy task has exited with code 0 and was not
        interrupted.

        Such a task must not count as completed, because the previous daemon may have stopped it for being unhealthy.
        """
        if self._failure is not None and exit.code == 0 and not exit.is_interrupted:
            raise _make_health_error(self._failure.result, exit)
        return exit

    async def _describe_task(self) -> FailingTask:
        workload = self._workload
        return FailingTask(workload.spec, await self._is_database(), self._is_update, workload.one_off is not None)

    async def _report(self, failure: FailedProbe | None) -> None:
        if self._listener is not None:
            await self._listener(failure)
        self._failure, self._failed_at = failure, trio.current_time()


@runtime_checkable
class MonitorsHealth(Protocol):
    """A controller whose `wait` gives an unhealthy task time to recover."""

    health_monitor: HealthMonitor


def _make_health_error(result: str, exit: Exit) -> HealthCheckFailed:
    probe = FailedProbe(result, ProbeStage.FAILED)
    return HealthCheckFailed(describe_failure(probe), exit, probe)
