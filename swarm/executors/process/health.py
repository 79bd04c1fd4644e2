"""Health checks of process tasks: a command runs beside the task at intervals, and exit code 0 means healthy.

A task counts as started once the command has succeeded. After that, it is unhealthy after a number of failures in a
row. Nothing is stored: after a restart of the daemon, failures are counted from zero.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from functools import partial

import trio
from attrs import frozen

from swarm.executors.process.disk_state import Remains
from swarm.executors.race import first_of
from swarm.model.specs import HealthCheck
from swarm.ports.probes import ProbeResult
from swarm.ports.system import processes

DEFAULT_INTERVAL_S = 30.0
DEFAULT_TIMEOUT_S = 30.0
DEFAULT_RETRIES = 3
"""The same defaults as engines use for containers."""
FIRST_PAUSE_S_MAX = 1.0
"""Seconds between checks until the first success, so that a task counts as started soon after it is ready."""


@frozen
class Rhythm:
    """When a health check runs, in seconds, with defaults filled in."""

    interval_s: float = DEFAULT_INTERVAL_S
    timeout_s: float = DEFAULT_TIMEOUT_S
    retries: int = DEFAULT_RETRIES
    start_period_s: float = 0.0
    start_interval_s: float = FIRST_PAUSE_S_MAX

    @property
    def patience_s(self) -> float:
        """Seconds that a task may take until its first success: as long as the failures that count would take."""
        return self.start_period_s + self.retries * self.interval_s


def has_test(health: HealthCheck) -> bool:
    """Whether the health check names a command. Only images have checks of their own."""
    return health.test[:1] in (("CMD",), ("CMD-SHELL",)) and len(health.test) > 1


def rhythm_of(health: HealthCheck) -> Rhythm:
    """The rhythm that a spec asks for; 0 means the default."""
    return Rhythm(
        health.interval_s or DEFAULT_INTERVAL_S,
        health.timeout_s or DEFAULT_TIMEOUT_S,
        health.retries or DEFAULT_RETRIES,
        health.start_period_s,
        health.start_interval_s or min(health.interval_s or DEFAULT_INTERVAL_S, FIRST_PAUSE_S_MAX),
    )


@frozen
class HealthProbe:
    """One task's health check. `ask` runs the command once."""

    remains: Remains
    rhythm: Rhythm
    ask: Callable[[float], Awaitable[ProbeResult]]
    """The argument is the command's timeout in seconds."""

    async def first_success(self) -> str:
        """Return once the task is healthy or has ended. If that took too long, return the last check's output."""
        deadline = trio.current_time() + self.rhythm.patience_s
        while (answer := await self._answer()) is not None and answer.code != 0:
            if trio.current_time() >= deadline:
                return self._text(answer)
            await self._ended_within(self.rhythm.start_interval_s)
        return ""

    async def failure(self) -> str:
        """Return once the task has ended. If it becomes unhealthy before that, return the last check's output."""
        failures = 0
        while not await self._ended_within(self.rhythm.interval_s) and (answer := await self._answer()) is not None:
            failures = 0 if answer.code == 0 else failures + 1
            if failures >= self.rhythm.retries:
                return self._text(answer)
        return ""

    async def _answer(self) -> ProbeResult | None:
        """The result of one check. None when the task ended before it, since the result means nothing then."""
        first = await first_of(partial(self.ask, self.rhythm.timeout_s), partial(self._ended_within, math.inf))
        return first if isinstance(first, ProbeResult) and self.remains.live_shell() is not None else None

    async def _ended_within(self, seconds: float) -> bool:
        shell = self.remains.live_shell()
        if shell is not None:
            with trio.move_on_after(seconds):
                await processes.ended(shell)
                return True
        return shell is None

    def _text(self, answer: ProbeResult) -> str:
        if answer.code is None:
            return answer.output or f"it took longer than {self.rhythm.timeout_s:g} s"
        return answer.output or f"exit code {answer.code}"


Watch = HealthProbe
"""The released name."""
