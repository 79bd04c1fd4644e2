"""Defines the stored history of a job's runs."""

from __future__ import annotations

from enum import StrEnum

from attrs import field

from swarm.classes import frozen
from swarm.model.features import ungated
from swarm.model.ids import Instant, NodeId
from swarm.model.released_phrases import ReleasedPhrase
from swarm.model.visibility import Redacted, Shown

RUN_HISTORY_MAX = 10
"""The maximum number of past runs to keep, not counting those that are still active."""
TIME_LIMIT_MIN_S = 1.0
"""The shortest time limit for a run. Starting a task takes about this long."""
TIME_LIMIT_MAX_S = 365 * 86_400.0
TIME_LIMIT_NOTE_PREFIX = ReleasedPhrase.TIME_LIMIT_EXCEEDED.value
"""The beginning of the note of a run that was stopped by its time limit, and of the reason for stopping its tasks."""
STARTED_BY_SCHEDULE = "schedule"
"""The value of `JobRun.by` for a run that the cron schedule started."""


class RunState(StrEnum):
    """The state of a job run."""

    WAITING = "waiting"
    """The run is queued, and starts when the previous run has finished."""
    RUNNING = "running"
    COMPLETED = "completed"
    FAILED = "failed"
    STOPPED = "stopped"
    """The run was stopped and replaced by another run."""
    SKIPPED = "skipped"
    """The run was due but never started."""


ACTIVE_RUN_STATES = (RunState.WAITING, RunState.RUNNING)


@frozen(weakref_slot=False)
class JobRun:
    """One run of a job, or a scheduled run that was skipped."""

    number: Shown[int]
    """The run's number, which starts at 1 (`job_iteration` starts at 0). It is 0 for a run that has not started."""
    state: Shown[RunState] = RunState.RUNNING
    due_at: Shown[Instant] = Instant(0.0)
    """The time at which the run was due, or 0 if no schedule triggered it."""
    started_at: Shown[Instant] = Instant(0.0)
    ended_at: Shown[Instant] = Instant(0.0)
    exit_code: Shown[int | None] = None
    """The exit code of the task that failed, or 0."""
    by: Shown[str] = ""
    """The initiator of the run: `schedule`, or the node on which the command was issued."""
    note: Redacted[str] = ""
    """The reason why the run was skipped or failed, or the nodes that it has left out."""
    times: Shown[int] = 1
    """The number of consecutive runs that were skipped for the same reason. `due_at` refers to the last of them."""
    missed_nodes: Shown[tuple[NodeId, ...]] = ()
    """The lost or paused nodes that a global job's run is waiting for, or has ended without. In the latter case, the next
    run does not wait for them again.
    """
    is_timed_out: Shown[bool] = field(default=False, metadata=ungated("`note` says the same"))
    """Whether the run reached the job's time limit. Read it with `has_timed_out`."""
    is_canceled: Shown[bool] = field(default=False, metadata=ungated("`note` says the same"))
    """Whether the run was skipped because its schedule was paused or removed. Read it with `was_canceled`."""

    @property
    def is_open(self) -> bool:
        """Whether the run is still running or waiting to start."""
        return self.state in ACTIVE_RUN_STATES
