"""Decides when a release runs a job, and how a rollback restores a job without running it. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from attrs import evolve

from swarm.model.cron.runs import JobRun, RunState
from swarm.model.ids import Instant
from swarm.model.objects import Service, Task
from swarm.model.specs import ServiceSpec, StartCondition
from swarm.model.specs.services import is_job
from swarm.model.stacks import ReleaseStep, StackDeclaration, StepStage, StepVerb
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView
from swarm.plan.cron import history
from swarm.plan.cron.run_status import evaluate_run
from swarm.plan.services.job_triggers import has_different_work

ROLLED_BACK_NOTE = "the stack was rolled back"


def is_unscheduled_job(spec: ServiceSpec) -> bool:
    """Return True if the service is a job without a cron schedule."""
    return is_job(spec) and spec.schedule is None


def find_awaited_names(specs: Iterable[ServiceSpec]) -> set[str]:
    """Return the names of the services whose completion one of these services waits for."""
    return {need.service for spec in specs for need in spec.after if need.condition is StartCondition.COMPLETED}


def _list_current_tasks(view: StoreView, job: Service) -> list[Task]:
    return [task for task in view.tasks_of_service(job.id) if task.job_iteration == job.job_iteration]


def is_job_executing(view: StoreView, job: Service) -> bool:
    """Return True if a program of the job's current run is executing."""
    return find_executing_task(view, job) is not None


def find_executing_task(view: StoreView, job: Service) -> Task | None:
    """Return a task of the job's current run whose program is executing, or None."""
    live = (task for task in _list_current_tasks(view, job) if task.is_live)
    return next((task for task in live if TaskState.STARTING <= task.status.state <= TaskState.RUNNING), None)


def adapt_to_removed_job(view: StoreView, declaration: StackDeclaration, step: ReleaseStep) -> ReleaseStep:
    """Return the step, or one that creates its job if the step was to change an awaited job that has been removed.

    Removing the job is the way to stop a hanging migration, so it must not fail the release that was waiting for it.
    """
    is_change = step.kind == "service" and step.stage is StepStage.JOBS and step.verb in (StepVerb.UPDATE, StepVerb.RUN)
    if not is_change or view.get_service_by_name(step.name) is not None:
        return step
    is_job_step = any(spec.name == step.name and is_unscheduled_job(spec) for spec in declaration.services)
    return evolve(step, verb=StepVerb.CREATE) if is_job_step else step


def needs_retry(view: StoreView, service: Service) -> bool:
    """Return True if the service is a job whose last run did the work of its current spec, and failed or is failing.

    After a rollback, the failed run belongs to the spec that was replaced, so the restored job is not retried.
    """
    if not is_unscheduled_job(service.spec) or is_job_executing(view, service):
        return False
    tasks = _list_current_tasks(view, service)
    if not tasks or has_different_work(view.spec_of(tasks[-1]) or service.spec, service.spec):
        return False
    has_failure = any(task.status.state in (TaskState.FAILED, TaskState.REJECTED) for task in tasks)
    was_ended = any(run.number == service.job_iteration + 1 and run.state is RunState.FAILED for run in service.runs)
    return (has_failure or was_ended) and not evaluate_run(view, service).has_completed


def waive_run(view: StoreView, job: Service, now: Instant) -> Service:
    """Return the job in a state in which it starts no task and no service waits for it, until somebody runs it again."""
    if not job.last_execution:
        # The job was recreated. Its first iteration is used up, so that the next run is not mistaken for the waived one.
        skipped = JobRun(job.job_iteration + 1, RunState.SKIPPED, ended_at=now, note=ROLLED_BACK_NOTE)
        job = evolve(job, last_execution=now, runs=(*job.runs, skipped))
    job = history.stop_open_runs(history.record_current_run(view, job, now), now, ROLLED_BACK_NOTE)
    return evolve(job, is_dormant=True, waived_iteration=job.job_iteration)
