"""Declares the conditions of services that do not run as declared. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarm.model.alerts import AlertKind
from swarm.model.cron.runs import RunState
from swarm.model.features import Feature
from swarm.model.ids import NEVER, Instant
from swarm.model.objects import Service, Task
from swarm.model.readiness import list_routed_ports
from swarm.model.reports.conditions import Check, Level
from swarm.model.specs import Global, Replicated
from swarm.model.states import ACTIVE_UPDATE_STATES, PAUSED_UPDATE_STATES, NodeState, TaskState, UpdateState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import pluralize
from swarm.plan.conditions.phrases import truncate_node_text
from swarm.plan.conditions.rules import RECOVERY_HOLD_S, Evaluation, Healthy, Problem, append_reason, condition
from swarm.plan.conditions.subjects import SERVICE
from swarm.plan.conditions.task_volumes import is_waiting_for_volume
from swarm.plan.progress.counts import count_service_tasks

TASKS_UNHEALTHY = "tasks-unhealthy"
SERVICE_GRACE_S = 60.0
"""Seconds for which a service must lack a running task. A restart or a stop-first update takes less."""
SERVICE_STARTUP_GRACE_S = 600.0
"""The grace period while a task's first attempt is in progress. An image pull or a start period may take minutes."""
TASK_START_GRACE_S = 60.0
"""Seconds for which a new task may be starting before it is reported."""
SITE_GAP_S = 10.0
"""Seconds for which the proxies hold the requests of a route without a task."""
PAUSE_GRACE_S = 60.0
"""Seconds for which an update must stay paused. A stack's release rolls a paused update back in less time."""


@condition("service-down", SERVICE, Check.SERVICE, alert=Feature.ALERTS)
def assess_outage(view: StoreView, service: Service, now: Instant) -> Evaluation:
    """Report a service that should have a running task and has none. Jobs are never reported."""
    mode = service.spec.mode
    if not isinstance(mode, Replicated | Global) or mode == Replicated(0):
        return Healthy("the service was scaled to 0")
    tasks = view.tasks_of_service(service.id)
    running = next((task for task in tasks if _is_serving(view, task)), None)
    if running is not None:
        # The task may have been running all along, on a node that was down.
        node = view.node(running.node_id)
        since = max(running.status.running_at or running.status.applied_at, node.status.since if node else NEVER)
        return Healthy(
            "the service is running again",
            RECOVERY_HOLD_S,
            may_relapse=running.restarts > 0,
            since=since,
            running_task_id=running.id,
        )
    newest = {task.slot or task.node_id: task for task in tasks if task.desired is not TaskState.REMOVE}.values()
    if newest and all(task.has_completed for task in newest):
        return Healthy("the service's tasks have completed")
    if isinstance(mode, Global) and not any(_is_missed_on_its_node(view, task) for task in newest):
        return Healthy("no node is eligible for the service", RECOVERY_HOLD_S)
    return _describe_outage(
        view, service, now, is_starting=any(_is_first_attempt_in_progress(view, it) for it in newest)
    )


def _is_serving(view: StoreView, task: Task) -> bool:
    """Return True if the task runs, is healthy and, if it has routes, serves at least one of them."""
    if not task.is_healthy or _is_on_down_node(view, task):
        return False
    readiness, spec = task.status.readiness, view.spec_of(task)
    return (
        readiness is None
        or spec is None
        or not readiness.closed_ports
        or readiness.closed_ports != list_routed_ports(spec)
    )


def _describe_outage(view: StoreView, service: Service, now: Instant, *, is_starting: bool) -> Problem:
    counts, reason = count_service_tasks(view, service), _explain_outage(view, view.tasks_of_service(service.id))
    is_expected = 0 < counts.desired - counts.completed <= _count_explained_delays(view, service, now)
    since, tasks = _estimate_outage_start(view, service, now), view.tasks_of_service(service.id)
    # However normal the successor's start is, visitors get errors once the proxies stop holding their requests.
    if list_routed_ports(service.spec) and now - since >= SITE_GAP_S and any(task.status.was_ready for task in tasks):
        is_expected = False
    lack = "task that accepts connections" if any(it.is_up and it.status.is_unready for it in tasks) else "running task"
    if any(it.is_up and it.status.is_unhealthy for it in tasks):
        lack = "healthy task"
    is_firing = view.alerts.get_firing(AlertKind.SERVICE_DOWN, service.id) is not None
    return Problem(
        Level.PENDING if is_expected and not is_firing else Level.ERROR,
        "down",
        append_reason(f"service {service.spec.name} has no {lack}", truncate_node_text(reason)),
        grace_s=SERVICE_STARTUP_GRACE_S if is_starting else SERVICE_GRACE_S,
        revision=service.revision,
        since=since,
    )


@condition("tasks-missing", SERVICE, Check.SERVICE)
def assess_task_count(view: StoreView, service: Service, now: Instant) -> Iterator[Problem]:
    """Report a service or job that runs fewer tasks than it should, unless `service-down` or `members-unready` covers it."""
    counts, is_job = count_service_tasks(view, service), not isinstance(service.spec.mode, Replicated | Global)
    missing = counts.desired - counts.running - (0 if is_job else counts.completed)
    is_updating = service.update_status is not None and service.update_status.state in ACTIVE_UPDATE_STATES
    if (
        missing <= 0
        or is_updating
        or service.spec.members is not None
        or isinstance(assess_outage(view, service, now), Problem)
    ):
        return
    if is_job and service.runs and service.runs[-1].state is RunState.FAILED:
        return
    level = Level.NOTICE if is_job else Level.WARNING
    if missing <= _count_explained_delays(view, service, now):
        level = Level.PENDING
    text = f"service {service.spec.name} has {counts.running} of {pluralize(counts.desired, 'task')} running"
    yield Problem(level, f"{missing} missing", text)


@condition(TASKS_UNHEALTHY, SERVICE, Check.SERVICE, alert=Feature.UNHEALTHY_TASKS)
def assess_health(view: StoreView, service: Service, now: Instant) -> Evaluation:
    """Report running tasks that fail their health check, and get no traffic until they recover."""
    tasks = view.tasks_of_service(service.id)
    unhealthy = [it for it in tasks if it.status.is_unhealthy and it.is_up and not _is_on_down_node(view, it)]
    if not unhealthy:
        return Healthy("no running task is unhealthy", RECOVERY_HOLD_S)
    text = f"service {service.spec.name} has {pluralize(len(unhealthy), 'unhealthy task')}"
    return Problem(Level.ERROR, "unhealthy", text, grace_s=0.0)


@condition("tasks-slow", SERVICE, Check.SERVICE)
def assess_slow_starts(view: StoreView, service: Service, now: Instant) -> Iterator[Problem]:
    """Report tasks that take long to pull their image or to pass their first health check."""
    tasks = view.tasks_of_service(service.id)
    if slow := sum(_is_task_warming_up(task) and now - task.created_at >= TASK_START_GRACE_S for task in tasks):
        yield Problem(
            Level.NOTICE, "slow to start", f"service {service.spec.name} has {pluralize(slow, 'task')} still starting"
        )


@condition("update-paused", SERVICE, Check.SERVICE, alert=Feature.CONDITIONS)
def assess_update(view: StoreView, service: Service, now: Instant) -> Iterator[Problem]:
    """Report an update or a rollback that has failed and waits for an operator."""
    status = service.update_status
    if status is not None and status.state in PAUSED_UPDATE_STATES and service.spec.mode != Replicated(0):
        label = "update paused" if status.state is UpdateState.PAUSED else "rollback paused"
        text = f"service {service.spec.name}: {truncate_node_text(status.message) or label}"
        yield Problem(Level.ERROR, label, text, grace_s=PAUSE_GRACE_S, since=service.updated_at)


def _count_explained_delays(view: StoreView, service: Service, now: Instant) -> int:
    return sum(_is_delay_explained(view, task, now) for task in view.tasks_of_service(service.id))


def _is_delay_explained(view: StoreView, task: Task, now: Instant) -> bool:
    """Return True if the task is starting normally, or is waiting for a volume, which has its own conditions."""
    if task.is_up and task.status.is_unready:
        return not task.is_unreachable and not task.restarts and not task.status.is_unhealthy
    if not task.is_live or task.status.state >= TaskState.RUNNING:
        return False
    if task.status.error:
        return is_waiting_for_volume(view, task)
    # A replacement for a failed task is new too, but in a crash loop it always is.
    return _is_task_warming_up(task) or (not task.restarts and now - task.created_at < TASK_START_GRACE_S)


def _is_task_warming_up(task: Task) -> bool:
    """Return True if a slot's first attempt is pulling its image or awaiting its first health check, without an error."""
    is_starting = task.status.state in (TaskState.PREPARING, TaskState.STARTING)
    return is_starting and task.is_live and not task.restarts and not task.status.error


def _estimate_outage_start(view: StoreView, service: Service, now: Instant) -> Instant:
    """Return the time at which the service last changed or last had a running task, ignoring the brief uptimes of a
    crash loop.
    """
    tasks = view.tasks_of_service(service.id)
    # Tasks before the oldest stored one have been deleted, and may have been running until then.
    times = [service.created_at, service.updated_at, min((task.created_at for task in tasks), default=NEVER)]
    for task in tasks:
        status, node = task.status, view.node(task.node_id)
        if status.state is TaskState.RUNNING and status.is_unready:
            # Unless it was ready before, the task has only continued an outage.
            times.append(status.applied_at if task.status.was_ready else NEVER)
        elif status.state is TaskState.RUNNING:
            times.append(node.status.since if node is not None and _is_on_down_node(view, task) else now)
        elif status.running_at and not (_has_failed(task) and status.applied_at - status.running_at < RECOVERY_HOLD_S):
            times.append(status.applied_at)
    return max(times)


def _is_on_down_node(view: StoreView, task: Task) -> bool:
    node = view.node(task.node_id)
    return node is not None and node.status.state is NodeState.DOWN


def _has_failed(task: Task) -> bool:
    return task.status.state in (TaskState.FAILED, TaskState.REJECTED)


def _is_missed_on_its_node(view: StoreView, task: Task) -> bool:
    """Return True unless a global service's task was stopped on purpose, by a drain or a constraint."""
    return task.is_live or _has_failed(task) or _is_on_down_node(view, task)


def _is_first_attempt_in_progress(view: StoreView, task: Task) -> bool:
    is_first = not task.restarts and not task.is_unreachable and not (task.is_up and task.status.was_ready)
    return task.is_live and task.is_on_node and is_first and not _is_on_down_node(view, task)


def _explain_outage(view: StoreView, tasks: Iterable[Task]) -> str:
    """Return the most useful reason why none of the tasks is running, or an empty string."""
    newest_first = sorted(tasks, key=lambda task: -task.created_at)
    for task in newest_first:
        if task.is_live and task.wait_text:
            return task.wait_text
        if task.is_up and task.status.is_unhealthy:
            return ""  # the probe's output may contain secrets
        if task.is_up and task.status.readiness is not None and not task.status.readiness.is_ready:
            return f"its task {task.status.readiness.describe()}"
        if task.status.error and (task.is_live or _has_failed(task)):
            return task.status.error
        if task.is_on_node and _is_on_down_node(view, task):
            return f"node {format_node_name(view, task.node_id)} is down"
    return ""
