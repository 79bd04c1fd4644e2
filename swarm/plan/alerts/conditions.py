"""Evaluates the alert conditions. Each is a pure function of the store, for one object at one instant.

A condition reports a `Problem` or `Healthy`, together with how long that result must last before it counts.
`planner.py` runs the timers.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final, TypeAlias

from swarm.classes import frozen
from swarm.model.alerts import AlertKind
from swarm.model.cron.runs import JobRun, RunState
from swarm.model.ids import NEVER, Instant, NodeId, ServiceId
from swarm.model.objects import Service, Task
from swarm.model.placement_reasons import ReasonCode
from swarm.model.specs import Global, Replicated
from swarm.model.stacks import ReleaseKind, ReleasePhase, ReleaseResult
from swarm.model.states import NodeState, TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.route_checks import get_ingress_settings
from swarm.model.store.view import StoreView
from swarm.plan.alerts.disks import describe_low_disk
from swarm.plan.cron.history import SCHEDULE_STOPPED_SKIP_REASON
from swarm.plan.formatting import format_span
from swarm.plan.ingress.certificate_health import (
    describe_expiry,
    get_expiring_time,
    get_renewal_alert_time,
    is_certificate_in_use,
    is_renewal_failing,
)
from swarm.plan.ingress.node_health import describe_proxy_failure, is_selected_for_ingress
from swarm.plan.volumes.replica_health import assess_replicas
from swarm.plan.volumes.replication import find_replication_error

NODE_GRACE_S = 20.0
"""Seconds for which a DOWN node must have been unreachable, including the time for which it was DISCONNECTED."""
DISCONNECTED_GRACE_S = 120.0
"""Seconds after which a DISCONNECTED node is reported. Such a node is normally marked DOWN much earlier, but each new
leader restarts that deadline.
"""
SERVICE_GRACE_S = 60.0
"""Seconds for which a service must lack a running task. A restart or a stop-first update takes less."""
SERVICE_STARTUP_GRACE_S = 600.0
"""The grace period while a task's first attempt is in progress. An image pull or a start period may take minutes."""
DISK_GRACE_S = 60.0
INGRESS_GRACE_S = 60.0
"""Seconds for which an ingress node may fail to serve routes before the alert fires. Restarting its proxy or upgrading
its daemon takes less time.
"""
EXPIRY_GRACE_S = 120.0
"""Seconds for which a certificate must be close to expiry before the alert fires. After an outage of the whole cluster,
renewal needs time to catch up.
"""
COPY_GRACE_S = 120.0
"""Seconds for which a copy must be overdue. After an outage of the whole cluster, replication needs time to catch up."""
FIRST_COPY_GRACE_S = 900.0
"""Seconds for which a replicated volume may have no copy at all while no transfer is making progress."""
RECOVERY_HOLD_S = 60.0
"""Seconds for which a node, a service or a disk must be healthy again before its alert is resolved.

It exceeds the uptime that resets a task's restart backoff, so a crash loop with long delays stays one alert.
"""
RUN_RECOVERY_HOLD_S = 90.0
"""The recovery period of jobs. It exceeds the shortest schedule, so a job that fails every other minute raises one alert."""


@frozen
class Problem:
    """The result of a condition that is met. The alert fires once the problem has lasted for `grace_s` seconds."""

    name: str
    text: str
    grace_s: float = 0.0
    revision: int = 0
    """The revision of the object's spec. The grace period starts over when it changes."""
    occurrence: int = 0
    """See `Alert.occurrence`."""
    since: Instant | None = None
    """The start of the problem as estimated from the store, or None. A new leader counts the grace period from it."""


@frozen
class Healthy:
    """The result of a condition that is not met. A firing alert is resolved once this has lasted for `hold_s` seconds."""

    resolution: str
    hold_s: float = 0.0
    may_relapse: bool = False
    """Whether a running grace period continues during `hold_s`. The brief uptimes of a crash loop must not reset it."""
    expires_at: Instant | None = None
    """The time at which the result may change even if the store does not."""
    since: Instant | None = None
    """The start of the recovery as estimated from the store, or None. A new leader counts `hold_s` from it."""
    running_task_id: str = ""
    """The running task that makes a service healthy. While it runs, changes to other tasks cannot affect the result."""


Evaluation: TypeAlias = Problem | Healthy | None
"""The result of a condition. None means that the store does not tell, so the alert stays as it is."""


def evaluate_node(view: StoreView, id: str, now: Instant) -> Evaluation:
    """Report a node that is down, or that has been disconnected for a long time."""
    node, name = view.node(NodeId(id)), format_node_name(view, NodeId(id))
    if node is None:
        return Healthy("the node was removed")
    status = node.status
    if status.state.is_unreachable:
        grace_s = NODE_GRACE_S if status.state is NodeState.DOWN else DISCONNECTED_GRACE_S
        text = _append_reason(f"node {name} is {status.state.name.lower()}", status.message)
        return Problem(name, text, grace_s, since=status.since)
    if status.state is NodeState.READY:
        return Healthy("the node is ready again", RECOVERY_HOLD_S, since=status.since)
    return None


def evaluate_disks(view: StoreView, id: str, now: Instant) -> Evaluation:
    """Report a node that has a nearly full disk."""
    node, name = view.node(NodeId(id)), format_node_name(view, NodeId(id))
    if node is None:
        return Healthy("the node was removed")
    if not node.description.low_disks:
        return Healthy("the disk has enough free space again", RECOVERY_HOLD_S)
    disks = "; ".join(map(describe_low_disk, node.description.low_disks))
    # The report has no timestamp, so a new leader assumes that the grace period is over.
    return Problem(name, f"a disk of node {name} is nearly full: {disks}", DISK_GRACE_S, since=NEVER)


def evaluate_service(view: StoreView, id: str, now: Instant) -> Evaluation:
    """Report a service that should have a running task and has none. Jobs are never reported."""
    service = view.service(ServiceId(id))
    if service is None:
        return Healthy("the service was removed")
    mode = service.spec.mode
    if not isinstance(mode, Replicated | Global) or mode == Replicated(0):
        return Healthy("the service was scaled to 0")
    tasks = view.tasks_of_service(service.id)
    running = next((task for task in tasks if task.is_up and not _is_on_down_node(view, task)), None)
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
    if newest and all(map(_has_finished_for_good, newest)):
        return Healthy("the service's tasks have completed")
    if isinstance(mode, Global) and not any(_is_missed_on_its_node(view, task) for task in newest):
        return Healthy("no node is eligible for the service", RECOVERY_HOLD_S)
    is_starting = any(_is_first_attempt_in_progress(view, task) for task in newest)
    name = service.spec.name
    text = _append_reason(f"service {name} has no running task", _explain_outage(view, tasks))
    grace_s = SERVICE_STARTUP_GRACE_S if is_starting else SERVICE_GRACE_S
    return Problem(name, text, grace_s, service.revision, since=_estimate_outage_start(view, service, now))


def _estimate_outage_start(view: StoreView, service: Service, now: Instant) -> Instant:
    """Return the time at which the service last changed or last had a running task, ignoring the brief uptimes of a
    crash loop.
    """
    tasks = view.tasks_of_service(service.id)
    # Tasks before the oldest stored one have been deleted, and may have been running until then.
    times = [service.created_at, service.updated_at, min((task.created_at for task in tasks), default=NEVER)]
    for task in tasks:
        status, node = task.status, view.node(task.node_id)
        if status.state is TaskState.RUNNING:
            times.append(node.status.since if node is not None and _is_on_down_node(view, task) else now)
        elif status.running_at and not (_has_failed(task) and status.applied_at - status.running_at < RECOVERY_HOLD_S):
            times.append(status.applied_at)
    return max(times)


def _is_on_down_node(view: StoreView, task: Task) -> bool:
    node = view.node(task.node_id)
    return node is not None and node.status.state is NodeState.DOWN


def _has_finished_for_good(task: Task) -> bool:
    return task.status.state is TaskState.COMPLETE and task.has_reason(ReasonCode.NOT_RESTARTED)


def _has_failed(task: Task) -> bool:
    return task.status.state in (TaskState.FAILED, TaskState.REJECTED)


def _is_missed_on_its_node(view: StoreView, task: Task) -> bool:
    """Return True unless a global service's task was stopped on purpose, by a drain or a constraint."""
    return task.is_live or _has_failed(task) or _is_on_down_node(view, task)


def _is_first_attempt_in_progress(view: StoreView, task: Task) -> bool:
    return task.is_live and task.is_on_node and not task.restarts and not _is_on_down_node(view, task)


def _explain_outage(view: StoreView, tasks: Iterable[Task]) -> str:
    """Return the most useful reason why none of the tasks is running, or an empty string."""
    newest_first = sorted(tasks, key=lambda task: -task.created_at)
    for task in newest_first:
        if task.is_live and task.wait_text:
            return task.wait_text
        if task.status.error and (task.is_live or _has_failed(task)):
            return task.status.error
        if task.is_on_node and _is_on_down_node(view, task):
            return f"node {format_node_name(view, task.node_id)} is down"
    return ""


def evaluate_release(view: StoreView, id: str, now: Instant) -> Evaluation:
    """Report a stack whose last deploy or rollback failed, even if the stack has returned to the release before it."""
    releases = [it for it in view.stacks.list_releases(id) if it.kind in (ReleaseKind.DEPLOY, ReleaseKind.ROLLBACK)]
    # `stack rm` deletes the history, but keeps the stack object while a volume or a secret is named after it.
    if view.stacks.get(id) is None or not releases:
        return Healthy("the stack was removed")
    for release in reversed(releases):
        # The error of a canceled release is only the reason for the cancellation, unless the release had already failed.
        if release.result is ReleaseResult.CANCELED and release.phase is not ReleasePhase.ROLLBACK:
            continue
        if release.error:
            text = f"release {release.number} of stack {id} failed: {release.error}"
            return Problem(id, text, occurrence=release.number)
        if release.result is ReleaseResult.SUCCEEDED:
            return Healthy(f"release {release.number} succeeded")
    return None


def evaluate_failed_run(view: StoreView, id: str, now: Instant) -> Evaluation:
    """Report a job whose last scheduled run failed. Any later run that completes ends the problem, even a manual one."""
    job = view.service(ServiceId(id))
    if job is None or job.spec.schedule is None:
        return Healthy("the job or its schedule was removed")
    run = _find_last_run(
        job, lambda run: run.state is RunState.COMPLETED or (run.state is RunState.FAILED and bool(run.due_at))
    )
    if run is None:
        return None
    if run.state is RunState.COMPLETED:
        return Healthy(f"run {run.number} completed", RUN_RECOVERY_HOLD_S, since=run.ended_at)
    return Problem(job.spec.name, _append_reason(f"scheduled run {run.number} of job {job.spec.name} failed", run.note))


def evaluate_missed_run(view: StoreView, id: str, now: Instant) -> Evaluation:
    """Report a job whose last scheduled run was skipped. Any later run that starts ends the problem."""
    job = view.service(ServiceId(id))
    if job is None or job.spec.schedule is None:
        return Healthy("the job or its schedule was removed")
    if job.spec.schedule.is_paused:
        return Healthy("the schedule was paused")
    run = _find_last_run(job, lambda run: bool(run.number) or _was_missed(run))
    if run is None:
        return None
    if run.state is not RunState.SKIPPED:
        return Healthy(f"run {run.number} started", RUN_RECOVERY_HOLD_S, since=run.started_at)
    return Problem(job.spec.name, _append_reason(f"job {job.spec.name} missed a scheduled run", run.note))


def _was_missed(run: JobRun) -> bool:
    return run.state is RunState.SKIPPED and run.note != SCHEDULE_STOPPED_SKIP_REASON


def _find_last_run(job: Service, is_relevant: Callable[[JobRun], bool]) -> JobRun | None:
    return next(filter(is_relevant, reversed(job.runs)), None)


def evaluate_copies(view: StoreView, id: str, now: Instant) -> Evaluation:
    """Report a replicated volume whose newest copy is too old, or whose first copy does not arrive."""
    volume = view.volumes.get_by_name(id)
    health = None if volume is None or volume.is_unlisted else assess_replicas(view, volume)
    if volume is None or health is None:
        return Healthy("the volume was removed or is no longer copied")
    # A copy on a node that is down is not overdue until it is too old; that node has an alert of its own.
    copied_at = max((copy.at for copy in health.available or volume.copies.kept), default=None)
    if copied_at is None:
        round = volume.copies.round
        is_transferring = round is not None and not round.error
        text = f"volume {volume.name} has no copy"
        grace_s = FIRST_COPY_GRACE_S + (health.stale_after_s if is_transferring else 0.0)
        since = volume.created_at
    elif now < (overdue_at := Instant(copied_at + health.stale_after_s)):
        return Healthy("the volume has a recent copy again", expires_at=overdue_at)
    else:
        text = f"the newest copy of volume {volume.name} is {format_span(now - copied_at)} old"
        grace_s, since = COPY_GRACE_S, overdue_at
    # Without an error, replication may be catching up after an outage, so a new leader grants a full grace period.
    error = find_replication_error(view, volume)
    return Problem(volume.name, _append_reason(text, error), grace_s, since=since if error else None)


def evaluate_ingress_node(view: StoreView, id: str, now: Instant) -> Evaluation:
    """Return a `Problem` if the node should serve routes and does not, and `Healthy` otherwise.

    Return None for an unreachable ingress node, which the `node-down` alert covers.
    """
    node = view.node(NodeId(id))
    if node is None:
        return Healthy("the node was removed")
    if not view.routes.has_routes or not is_selected_for_ingress(get_ingress_settings(view), node):
        return Healthy("the node no longer needs to serve routes")
    if node.status.state.is_unreachable:
        return None
    if text := describe_proxy_failure(view, node):
        # The report has no timestamp, so a new leader assumes that the grace period is over.
        return Problem(format_node_name(view, node.id), text, INGRESS_GRACE_S, since=NEVER)
    return Healthy("the node serves routes again", RECOVERY_HOLD_S)


def evaluate_renewal(view: StoreView, id: str, now: Instant) -> Evaluation:
    """Return a `Problem` if renewal of the certificate of host `id` has been failing long enough for an alert, and
    `Healthy` otherwise.

    A host that never had a certificate is not reported, because services are often deployed long before their DNS
    records point at the cluster.
    """
    certificate = view.certificates.get(id)
    if certificate is None or not is_certificate_in_use(view, certificate):
        return Healthy("the certificate is no longer in use")
    if not is_renewal_failing(certificate):
        return Healthy("renewal no longer fails")
    if now < (due_at := get_renewal_alert_time(certificate)):
        return Healthy("the certificate was renewed", expires_at=due_at)
    return Problem(id, describe_expiry(certificate, now))


def evaluate_expiry(view: StoreView, id: str, now: Instant) -> Evaluation:
    """Return a `Problem` if the automatic or custom certificate of host `id` is in use and has expired or is about to.
    Otherwise return `Healthy`.
    """
    certificate = view.certificates.get(id)
    if certificate is None or not is_certificate_in_use(view, certificate):
        return Healthy("the certificate is no longer in use")
    if now < (due_at := get_expiring_time(certificate)):
        return Healthy("the certificate was replaced", expires_at=due_at)
    return Problem(
        id, describe_expiry(certificate, now), EXPIRY_GRACE_S, since=due_at if certificate.is_custom else None
    )


def _append_reason(text: str, reason: str) -> str:
    return f"{text}: {reason}" if reason else text


CONDITIONS: Final[Mapping[str, Callable[[StoreView, str, Instant], Evaluation]]] = {
    AlertKind.NODE_DOWN: evaluate_node,
    AlertKind.SERVICE_DOWN: evaluate_service,
    AlertKind.RELEASE_FAILED: evaluate_release,
    AlertKind.RUN_FAILED: evaluate_failed_run,
    AlertKind.RUN_MISSED: evaluate_missed_run,
    AlertKind.DISK_LOW: evaluate_disks,
    AlertKind.COPY_OVERDUE: evaluate_copies,
    AlertKind.INGRESS_DOWN: evaluate_ingress_node,
    AlertKind.RENEWAL_FAILED: evaluate_renewal,
    AlertKind.CERTIFICATE_EXPIRING: evaluate_expiry,
}
"""The condition of each kind of alert, except those in `backups.py`. It takes the store key of the object to evaluate."""
