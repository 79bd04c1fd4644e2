"""Edits the run history in a job's service object, for both service updates and the `runs` planner. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from attrs import evolve

from swarm.model.cron.runs import RUN_HISTORY_MAX, JobRun, RunState
from swarm.model.ids import Instant
from swarm.model.objects import Service
from swarm.model.store.view import StoreView


def record_current_run(view: StoreView, service: Service, now: Instant) -> Service:
    """Return the service with a record of its latest run. A run that a service update starts has no record at first."""
    number = service.job_iteration + 1
    if not service.last_execution or any(run.number == number for run in service.runs):
        return service
    service = stop_open_runs(service, now, "the job was changed")
    revision = view.revision(service.id, service.revision)
    run = JobRun(number, started_at=service.last_execution, by="" if revision is None else revision.author)
    return replace_runs(service, [*service.runs, run])


def has_run_ended(job: Service, number: int) -> bool:
    """Return True if the run has ended. A run without a record is either too old to have one, or has only just started."""
    run = next((run for run in job.runs if run.number == number), None)
    return number <= job.job_iteration if run is None else not run.is_open


def stop_open_runs(service: Service, now: Instant, note: str) -> Service:
    """Return the service with all open runs marked as stopped. The `jobs` planner then stops their tasks."""
    runs = [
        evolve(run, state=RunState.STOPPED, ended_at=now, note=note) if run.is_open else run for run in service.runs
    ]
    return replace_runs(service, runs)


def replace_runs(service: Service, runs: Iterable[JobRun]) -> Service:
    """Return the service with its run history set to `runs`. Of the finished runs, only the most recent are kept."""
    history = list(runs)
    surplus = sum(not run.is_open for run in history) - RUN_HISTORY_MAX
    for run in tuple(history):
        # Without its record, `record_current_run` would take the latest run for a new one and reopen it.
        if surplus > 0 and not run.is_open and run.number != service.job_iteration + 1:
            history.remove(run)
            surplus -= 1
    return service if tuple(history) == service.runs else evolve(service, runs=tuple(history))
