"""Reports services that do not run as declared, so that `swarm doctor` never calls such a cluster healthy. Pure."""

from __future__ import annotations

from swarm.model.cron.runs import RunState
from swarm.model.ids import Instant
from swarm.model.objects import Service, Task
from swarm.model.specs import Global, Replicated
from swarm.model.states import ACTIVE_UPDATE_STATES, PAUSED_UPDATE_STATES, TaskState, UpdateState
from swarm.model.store.view import StoreView
from swarm.plan.doctor.facts import Check, Finding
from swarm.plan.doctor.phrases import quote_for_shell, truncate_node_text
from swarm.plan.doctor.volume_findings import is_waiting_for_volume
from swarm.plan.formatting import pluralize
from swarm.plan.progress.counts import count_service_tasks, is_failing_repeatedly

TASK_START_GRACE_S = 60.0
"""Seconds for which a new task may be starting before it is reported."""


def check_service_health(view: StoreView, service: Service, now: Instant) -> list[Finding]:
    """Return a finding if the service lacks tasks, keeps failing or has a paused update, and a suggestion if it is slow
    to start or is a job whose last run failed.
    """
    name = service.spec.name
    if not isinstance(service.spec.mode, Replicated | Global):
        last_run = next((run for run in reversed(service.runs) if run.number), None)
        if last_run is None or last_run.state is not RunState.FAILED or service.is_run_waived:
            return []
        text = f"run {last_run.number} of job {name} failed"
        return [Finding(Check.SERVICE, text, f"swarm svc runs {quote_for_shell(name)}", is_suggestion=True)]
    problems = _list_problems(view, service, now)
    remedy = f"swarm svc why {quote_for_shell(name)}"
    if problems:
        return [Finding(Check.SERVICE, truncate_node_text(f"service {name} {' and '.join(problems)}"), remedy)]
    slow = sum(
        _is_task_warming_up(task) and now - task.created_at >= TASK_START_GRACE_S
        for task in view.tasks_of_service(service.id)
    )
    if not slow:
        return []
    text = f"service {name} has {pluralize(slow, 'task')} still starting"
    return [Finding(Check.SERVICE, text, remedy, is_suggestion=True)]


def _list_problems(view: StoreView, service: Service, now: Instant) -> list[str]:
    update = UpdateState.UNKNOWN if service.update_status is None else service.update_status.state
    counts, problems = count_service_tasks(view, service), []
    missing = counts.desired - counts.running - counts.completed
    # An update in progress is expected to lack some tasks, but not all of them.
    if missing > 0 and not (update in ACTIVE_UPDATE_STATES and counts.running):
        excused = sum(_is_delay_explained(view, task, now) for task in view.tasks_of_service(service.id))
        if missing > excused:
            problems.append(f"has {counts.running} of {pluralize(counts.desired, 'task')} running")
    if counts.desired and is_failing_repeatedly(view, service, now):
        problems.append("keeps failing")
    if counts.desired and update in PAUSED_UPDATE_STATES:
        problems.append(f"has a paused {'update' if update is UpdateState.PAUSED else 'rollback'}")
    return problems


def _is_delay_explained(view: StoreView, task: Task, now: Instant) -> bool:
    """Return True if the task is starting normally, or is waiting for a volume, which has its own checks."""
    if not task.is_live or task.status.state >= TaskState.RUNNING:
        return False
    if task.status.error:
        spec = view.spec_of(task)
        return spec is not None and is_waiting_for_volume(spec, task)
    # A replacement for a failed task is new too, but in a crash loop it always is.
    return _is_task_warming_up(task) or (not task.restarts and now - task.created_at < TASK_START_GRACE_S)


def _is_task_warming_up(task: Task) -> bool:
    """Return True if a slot's first attempt is pulling its image or awaiting its first health check, without an error."""
    is_starting = task.status.state in (TaskState.PREPARING, TaskState.STARTING)
    return is_starting and task.is_live and not task.restarts and not task.status.error
