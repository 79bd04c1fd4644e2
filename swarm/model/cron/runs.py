"""What is remembered of a job's runs."""

from __future__ import annotations

from enum import StrEnum

from attrs import frozen

from swarm.model.ids import Instant

RUNS_MAX = 10
"""Runs that are remembered, besides those that still go on."""
SCHEDULE = "schedule"
"""Who started a run that was due."""


class RunState(StrEnum):
    """What became of a run."""

    WAITING = "waiting"
    """It starts when the one before has ended."""
    RUNNING = "running"
    COMPLETED = "completed"
    FAILED = "failed"
    STOPPED = "stopped"
    """Another run took its place."""
    SKIPPED = "skipped"
    """It was due, and never began."""


OPEN = (RunState.WAITING, RunState.RUNNING)


@frozen(weakref_slot=False)
class Run:
    """One run of a job, or one that was due and left out."""

    number: int
    """1 and up: `job_iteration` counts from 0. 0 for a run that has not begun."""
    state: RunState = RunState.RUNNING
    due_at: Instant = Instant(0.0)
    """0 for a run that nobody's schedule asked for."""
    started_at: Instant = Instant(0.0)
    ended_at: Instant = Instant(0.0)
    exit_code: int | None = None
    """That of the task that failed, or 0."""
    by: str = ""
    """Who or what started it: `schedule`, or the node on which a command was typed."""
    note: str = ""
    """Why it was left out, or how it failed."""
    times: int = 1
    """Runs in a row that were left out for the same reason. `due_at` is that of the last one."""

    @property
    def is_open(self) -> bool:
        """Whether it still goes on, or has yet to begin."""
        return self.state in OPEN
