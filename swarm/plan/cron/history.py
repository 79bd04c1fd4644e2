"""How a job's runs begin, end and are left out, as they are stored in its service. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from attrs import evolve

from swarm.model.cron.runs import RUNS_MAX, SCHEDULE, Run, RunState
from swarm.model.ids import Instant
from swarm.model.objects import NEVER, Service
from swarm.model.specs import Overlap, Schedule
from swarm.plan.cron.run_status import RunVerdict

GOES_ON = "the last run still went on"
AT_ONCE_MAX = 100
"""Runs of a job that may go on at a time. A program that hangs would otherwise fill the cluster, run by run."""
TOO_LATE = "no manager led in time"
ON_TIME_S = 10.0
"""A run that begins within this time is not late, whatever its deadline: leaders may be busy, or just elected."""


def due(service: Service, schedule: Schedule, at: Instant, now: Instant) -> Service:
    """The service after a time of its schedule has come: with a new run, or with a note why there is none.

    The time is written together with the run, so that no leader starts it again.
    """
    service = evolve(service, due_after=at)
    if schedule.deadline_s is not None and now - at >= max(schedule.deadline_s, ON_TIME_S):
        return _left_out(service, at, TOO_LATE)
    return start(service, schedule.overlap, now, by=SCHEDULE, due_at=at)


def start(service: Service, overlap: Overlap, now: Instant, *, by: str, due_at: Instant = NEVER) -> Service:
    """The service with another run, or with what `overlap` makes of it while others go on."""
    going_on = [run for run in service.runs if run.is_open]
    if going_on and overlap is Overlap.SKIP:
        return _left_out(service, due_at, GOES_ON)
    if going_on and overlap is Overlap.QUEUE:
        if any(run.state is RunState.WAITING for run in going_on):
            return _left_out(service, due_at, "another run waited already")
        return with_runs(service, [*service.runs, Run(0, RunState.WAITING, due_at, by=by)])
    if overlap is Overlap.ALLOW and len(going_on) >= AT_ONCE_MAX:
        return _left_out(service, due_at, f"{AT_ONCE_MAX} runs went on already")
    if overlap is not Overlap.ALLOW:
        service = stop_open_runs(service, now, "the next run took its place")
    return begin(service, now, by=by, due_at=due_at)


def begin(service: Service, now: Instant, *, by: str, due_at: Instant = NEVER) -> Service:
    """The service with a new run, which its planner finds."""
    iteration = service.job_iteration + 1 if service.last_execution else service.job_iteration
    service = evolve(service, job_iteration=iteration, last_execution=now)
    return with_runs(service, [*service.runs, Run(iteration + 1, due_at=due_at, started_at=now, by=by)])


def begin_waiting(service: Service, now: Instant) -> Service:
    """Begin the run that waits, if there is one and no other goes on."""
    waiting = next((run for run in service.runs if run.state is RunState.WAITING), None)
    if waiting is None or any(run.state is RunState.RUNNING for run in service.runs):
        return service
    service = with_runs(service, [run for run in service.runs if run is not waiting])
    return begin(service, now, by=waiting.by, due_at=waiting.due_at)


def ended(run: Run, verdict: RunVerdict, now: Instant) -> Run:
    """The run with its end, which may be long ago: nobody led, or an earlier version did not remember runs."""
    at = min(max(verdict.last_end, run.started_at) if verdict.last_end else now, now)
    if verdict.failed is None:
        return evolve(run, state=RunState.COMPLETED, ended_at=at, exit_code=0)
    code = verdict.failed.status.exit_code
    return evolve(run, state=RunState.FAILED, ended_at=at, exit_code=code, note=verdict.failure)


def stop_open_runs(service: Service, now: Instant, note: str) -> Service:
    """The service with no run going on. Its planner stops their tasks."""
    runs = [
        evolve(run, state=RunState.STOPPED, ended_at=now, note=note) if run.is_open else run for run in service.runs
    ]
    return with_runs(service, runs)


def with_runs(service: Service, runs: Iterable[Run]) -> Service:
    """The service with these runs. Of those that are over the last ones are kept."""
    found = list(runs)
    surplus = sum(not run.is_open for run in found) - RUNS_MAX
    for run in tuple(found):
        if surplus > 0 and not run.is_open:
            found.remove(run)
            surplus -= 1
    return service if tuple(found) == service.runs else evolve(service, runs=tuple(found))


def _left_out(service: Service, due_at: Instant, note: str) -> Service:
    """Runs in a row that are left out for one reason are one entry, or they would push all others out."""
    last = service.runs[-1] if service.runs else None
    if last is not None and last.state is RunState.SKIPPED and last.note == note:
        return evolve(service, runs=(*service.runs[:-1], evolve(last, due_at=due_at, times=last.times + 1)))
    return with_runs(service, [*service.runs, Run(0, RunState.SKIPPED, due_at, by=SCHEDULE, note=note)])
