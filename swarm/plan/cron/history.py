"""Records the start, end and skipping of job runs in the job's service object. Pure."""

from __future__ import annotations

from attrs import evolve

from swarm.model.cron.runs import STARTED_BY_SCHEDULE, TIME_LIMIT_NOTE_PREFIX, JobRun, RunState
from swarm.model.ids import Instant
from swarm.model.objects import NEVER, Service
from swarm.model.released_phrases import ReleasedPhrase
from swarm.model.specs import CronSchedule, OverlapPolicy
from swarm.model.text.durations import format_exact_duration
from swarm.plan.cron.run_status import JobRunOutcome
from swarm.plan.services.run_records import record_current_run as record_current_run
from swarm.plan.services.run_records import replace_runs as replace_runs
from swarm.plan.services.run_records import stop_open_runs as stop_open_runs

STILL_RUNNING_SKIP_REASON = "the previous run was still in progress"
CONCURRENT_RUNS_MAX = 100
"""The maximum number of concurrent runs of one job. Without this limit, the runs of a job that hangs would gradually
fill the cluster.
"""
MISSED_DEADLINE_SKIP_REASON = "there was no leader before the deadline"
SCHEDULE_STOPPED_SKIP_REASON = ReleasedPhrase.SCHEDULE_STOPPED.value
LATE_RUN_TOLERANCE_S = 10.0
"""The delay in seconds that is always tolerated when starting a scheduled run, even if the run's deadline is shorter.
The leader may be busy or newly elected.
"""


def handle_due_time(service: Service, schedule: CronSchedule, due_time: Instant, now: Instant) -> Service:
    """Return the service after `due_time` has arrived, with either a new run or a record of why the run was skipped.

    The due time is stored in the same change as the run, so that no leader starts the run twice.
    """
    service = evolve(service, due_after=due_time)
    if schedule.deadline_s is not None and now - due_time >= max(schedule.deadline_s, LATE_RUN_TOLERANCE_S):
        return _record_skipped_run(service, due_time, MISSED_DEADLINE_SKIP_REASON)
    return request_run(service, schedule.overlap, now, started_by=STARTED_BY_SCHEDULE, due_at=due_time)


def request_run(
    service: Service, overlap: OverlapPolicy, now: Instant, *, started_by: str, due_at: Instant = NEVER
) -> Service:
    """Request a new run of the job, and return the updated service. If other runs are in progress, `overlap` decides
    whether the new run is skipped, is queued, replaces them, or runs alongside them.
    """
    going_on = [run for run in service.runs if run.is_open]
    if going_on and overlap is OverlapPolicy.SKIP:
        return _record_skipped_run(service, due_at, STILL_RUNNING_SKIP_REASON)
    if going_on and overlap is OverlapPolicy.QUEUE:
        if any(run.state is RunState.WAITING for run in going_on):
            return _record_skipped_run(service, due_at, "another run was already queued")
        return replace_runs(service, [*service.runs, JobRun(0, RunState.WAITING, due_at, by=started_by)])
    if overlap is OverlapPolicy.ALLOW and len(going_on) >= CONCURRENT_RUNS_MAX:
        return _record_skipped_run(service, due_at, f"{CONCURRENT_RUNS_MAX} runs were already in progress")
    if overlap is not OverlapPolicy.ALLOW:
        service = stop_open_runs(service, now, "replaced by the next run")
    return start_run(service, now, started_by=started_by, due_at=due_at)


def start_run(service: Service, now: Instant, *, started_by: str, due_at: Instant = NEVER) -> Service:
    """Return the service with a new run started. The `jobs` planner then creates its tasks."""
    iteration = service.job_iteration + 1 if service.last_execution else service.job_iteration
    service = evolve(service, job_iteration=iteration, last_execution=now, is_dormant=False)
    return replace_runs(service, [*service.runs, JobRun(iteration + 1, due_at=due_at, started_at=now, by=started_by)])


def cancel_queued_scheduled_run(service: Service) -> Service:
    """Skip the run that the schedule has queued, if any. A run that a user has queued stays in the queue."""
    runs = [
        evolve(run, state=RunState.SKIPPED, note=SCHEDULE_STOPPED_SKIP_REASON, is_canceled=True)
        if run.state is RunState.WAITING and run.by == STARTED_BY_SCHEDULE
        else run
        for run in service.runs
    ]
    return replace_runs(service, runs)


def start_queued_run(service: Service, now: Instant) -> Service:
    """Start the queued run, if there is one and no other run is in progress."""
    waiting = next((run for run in service.runs if run.state is RunState.WAITING), None)
    if waiting is None or any(run.state is RunState.RUNNING for run in service.runs):
        return service
    service = replace_runs(service, [run for run in service.runs if run is not waiting])
    return start_run(service, now, started_by=waiting.by, due_at=waiting.due_at)


def finish_run(run: JobRun, outcome: JobRunOutcome, now: Instant) -> JobRun:
    """Return the run marked as completed or failed.

    The run may have ended long before `now`, if the cluster had no leader or if an earlier release did not record runs.
    """
    ended_at = min(max(outcome.last_end, run.started_at) if outcome.last_end else now, now)
    if outcome.failed is None:
        return evolve(run, state=RunState.COMPLETED, ended_at=ended_at, exit_code=0)
    code = outcome.failed.status.exit_code
    return evolve(run, state=RunState.FAILED, ended_at=ended_at, exit_code=code, note=outcome.failure)


def enforce_time_limit(service: Service, now: Instant) -> Service:
    """Return the service with every run that has reached the time limit marked as failed. The `jobs` planner then stops
    the run's tasks.
    """
    limit_s = service.spec.time_limit_s
    overdue = [run for run in service.runs if (end := _get_run_deadline(run, limit_s)) is not None and end <= now]
    if limit_s is None or not overdue:
        return service
    note = f"{TIME_LIMIT_NOTE_PREFIX} of {format_exact_duration(limit_s)}"
    runs = [
        evolve(run, state=RunState.FAILED, ended_at=now, note=note, is_timed_out=True) if run in overdue else run
        for run in service.runs
    ]
    # Unless it is dormant, a job without a schedule would fill the slots of the stopped tasks again.
    return replace_runs(evolve(service, is_dormant=service.spec.schedule is None), runs)


def list_run_deadlines(service: Service) -> list[Instant]:
    """Return the times at which the runs in progress will reach the job's time limit."""
    return [end for run in service.runs if (end := _get_run_deadline(run, service.spec.time_limit_s)) is not None]


def _get_run_deadline(run: JobRun, limit_s: float | None) -> Instant | None:
    return Instant(run.started_at + limit_s) if limit_s is not None and run.state is RunState.RUNNING else None


def _record_skipped_run(service: Service, due_at: Instant, note: str) -> Service:
    """Record a skipped run. Consecutive skips for the same reason share one history entry, so that they do not push all
    other runs out of the history.
    """
    last = service.runs[-1] if service.runs else None
    if last is not None and last.state is RunState.SKIPPED and last.note == note:
        return evolve(service, runs=(*service.runs[:-1], evolve(last, due_at=due_at, times=last.times + 1)))
    return replace_runs(
        service, [*service.runs, JobRun(0, RunState.SKIPPED, due_at, by=STARTED_BY_SCHEDULE, note=note)]
    )
