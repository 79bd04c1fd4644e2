"""Declares the conditions of jobs. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from swarm.model.cron.runs import JobRun, RunState
from swarm.model.features import Feature
from swarm.model.ids import Instant
from swarm.model.objects import Service
from swarm.model.released_facts import was_canceled
from swarm.model.reports.conditions import Check, Level
from swarm.model.store.view import StoreView
from swarm.plan.conditions.phrases import quote_for_shell, truncate_node_text
from swarm.plan.conditions.rules import Evaluation, Healthy, Problem, append_reason, condition
from swarm.plan.conditions.subjects import SERVICE

RUN_RECOVERY_HOLD_S = 90.0
"""The recovery period of jobs. It exceeds the shortest schedule, so a job that fails every other minute raises one alert."""


@condition("run-failed", SERVICE, Check.SERVICE, alert=Feature.ALERTS)
def assess_failed_run(view: StoreView, job: Service, now: Instant) -> Evaluation:
    """Report a job whose last scheduled run failed. Any later run that completes ends the problem, even a manual one."""
    if job.spec.schedule is None:
        return Healthy("the schedule was removed")
    run = _find_last_run(
        job, lambda run: run.state is RunState.COMPLETED or (run.state is RunState.FAILED and bool(run.due_at))
    )
    if run is None:
        return None
    if run.state is RunState.COMPLETED:
        return Healthy(f"run {run.number} completed", RUN_RECOVERY_HOLD_S, since=run.ended_at)
    text = append_reason(f"scheduled run {run.number} of job {job.spec.name} failed", truncate_node_text(run.note))
    return Problem(Level.ERROR, f"run {run.number} failed", text, _format_runs_command(job))


@condition("job-failed", SERVICE, Check.SERVICE)
def assess_last_run(view: StoreView, job: Service, now: Instant) -> Iterator[Problem]:
    """Report a job whose last run failed, unless `run-failed` covers it. Whoever started the run has seen the failure."""
    run = _find_last_run(job, lambda run: bool(run.number))
    # After a stack rollback, the failed run belongs to a spec that has been replaced.
    if run is None or run.state is not RunState.FAILED or job.is_run_waived or (run.due_at and job.spec.schedule):
        return
    text = f"run {run.number} of job {job.spec.name} failed"
    yield Problem(Level.NOTICE, f"run {run.number} failed", text, _format_runs_command(job))


@condition("run-missed", SERVICE, Check.SERVICE, alert=Feature.ALERTS)
def assess_missed_run(view: StoreView, job: Service, now: Instant) -> Evaluation:
    """Report a job whose last scheduled run was skipped. Any later run that starts ends the problem."""
    if job.spec.schedule is None:
        return Healthy("the schedule was removed")
    if job.spec.schedule.is_paused:
        return Healthy("the schedule was paused")
    run = _find_last_run(job, lambda run: bool(run.number) or _was_missed(run))
    if run is None:
        return None
    if run.state is not RunState.SKIPPED:
        return Healthy(f"run {run.number} started", RUN_RECOVERY_HOLD_S, since=run.started_at)
    text = append_reason(f"job {job.spec.name} missed a scheduled run", run.note)
    return Problem(Level.WARNING, "missed a run", text, _format_runs_command(job))


def _was_missed(run: JobRun) -> bool:
    return run.state is RunState.SKIPPED and not was_canceled(run)


def _find_last_run(job: Service, is_relevant: Callable[[JobRun], bool]) -> JobRun | None:
    return next(filter(is_relevant, reversed(job.runs)), None)


def _format_runs_command(job: Service) -> str:
    return f"swarm svc runs {quote_for_shell(job.spec.name)}"
