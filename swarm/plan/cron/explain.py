"""Describes a job's runs for `swarm svc why`: those in progress, the latest failure, and when the next one starts. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime

from swarm.model.cron.runs import JobRun, RunState
from swarm.model.ids import Instant
from swarm.model.objects import Service
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.durations import format_exact_duration
from swarm.plan.cron.due import find_next_due, load_time_zone
from swarm.plan.cron.planner import find_awaited_release, get_handled_until
from swarm.plan.formatting import format_list
from swarm.plan.rehearsals import is_rehearsal

OPEN_RUNS_SHOWN_MAX = 5


def describe_job_runs(view: StoreView, job: Service, now: Instant) -> Iterator[str]:
    """Yield one line for each noteworthy run, followed by a line about the next run if the job waits for one."""
    started = [run for run in job.runs if run.number]
    for run in [run for run in started if run.is_open][-OPEN_RUNS_SHOWN_MAX:]:
        yield from _describe_open_run(view, job, run)
    if started and not started[-1].is_open and started[-1].note:
        yield f"run {started[-1].number}: {started[-1].note}"
    if any(run.state is RunState.WAITING for run in job.runs):
        yield "a run is queued, and starts when the run in progress has ended"
    if job.spec.schedule is not None and is_rehearsal(view):
        yield f"next run: none, a rehearsal pauses all schedules; start one with `swarm svc run {job.spec.name}`"
    else:
        yield from _describe_next_run(view, job, now)


def _describe_open_run(view: StoreView, job: Service, run: JobRun) -> Iterator[str]:
    if run.missed_nodes:
        names = format_list([format_node_name(view, id) for id in run.missed_nodes])
        yield f"run {run.number} is waiting for node {names}"
    if (limit_s := job.spec.time_limit_s) is not None:
        deadline = _format_time(run.started_at + limit_s)
        yield f"run {run.number} reaches the time limit of {format_exact_duration(limit_s)} at {deadline}"


def _describe_next_run(view: StoreView, job: Service, now: Instant) -> Iterator[str]:
    schedule, name = job.spec.schedule, job.spec.name
    if schedule is None:
        if job.is_dormant:
            yield f"next run: none is scheduled; start one with `swarm svc run {name}`"
        return
    if schedule.is_paused:
        yield f"next run: none, the schedule is paused; resume it with `swarm svc update {name} --schedule-resume`"
        return
    if (release := find_awaited_release(view, job)) is not None:
        yield f"next run: the schedule starts when release {release.number} of {release.stack} has ended"
        return
    handled_until = get_handled_until(job, now)
    due_at = find_next_due(schedule, name, max(handled_until, now))
    if due_at is None:
        yield "next run: none, the schedule has no further due time"
        return
    yield f"next run: {_format_time(due_at, schedule.time_zone)}, in {format_exact_duration(round(due_at - now))}"
    if due_at != find_next_due(schedule, name, now):
        yield (
            f"the leader's clock was set back: the schedule was already handled up to {_format_time(handled_until)}, "
            f"and runs are not repeated; to continue now, run `swarm svc update {name} --schedule-pause`, "
            "then `--schedule-resume`"
        )


def _format_time(instant: float, time_zone: str = "UTC") -> str:
    zone = UTC if time_zone == "UTC" else load_time_zone(time_zone)
    return f"{datetime.fromtimestamp(instant, zone):%Y-%m-%d %H:%M:%S} {time_zone}"
