"""Converts store changes into cluster events, which tell users and programs what changed, who changed it, and why. Pure.

`build_events` serves `swarm events`, the Docker API and the status page. Changes that matter only to planners and
agents, such as a task's state transitions before RUNNING, produce no event.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum

from attrs import evolve, field

from swarm.classes import frozen
from swarm.model.alerts import Alert
from swarm.model.audit import AuditRecord, AuditResult
from swarm.model.backups.operations import BackupOperation
from swarm.model.backups.targets import BackupTarget
from swarm.model.certificates import HostCertificate
from swarm.model.changes import Kind
from swarm.model.cron.runs import RunState
from swarm.model.events import Event
from swarm.model.ids import Instant, NodeId, Version, is_id
from swarm.model.objects import NEVER, Cluster, ClusterFile, Network, Node, Revision, Service, Task, Volume
from swarm.model.one_off import ONE_OFF_NAME_SUFFIX
from swarm.model.placement_reasons import ReasonCode
from swarm.model.released_facts import is_time_limit_reason
from swarm.model.specs import ContainerSpec, Replicated
from swarm.model.stacks import Release, ReleaseKind, ReleaseResult
from swarm.model.states import TaskState, UpdateState
from swarm.model.store.node_names import format_author_name, format_node_name
from swarm.model.store.view import StoreView
from swarm.model.users import USER_PREFIX
from swarm.model.visibility import Redacted, Shown
from swarm.plan.alerts.transitions import AlertTransition, list_transitions
from swarm.plan.backups.events import describe_target_change, find_operation_event
from swarm.plan.ingress.certificate_events import describe_certificate_change
from swarm.plan.volumes.events import find_volume_events

MANAGERS_AUTHOR = "managers"
"""The author of changes that no operator requested, such as an automatic rollback."""
EVENT_KINDS = frozenset(Kind) - {
    Kind.REVISION,
    Kind.FAILURE,
    Kind.DATA_MOUNT,
    Kind.AUDIT,
    Kind.STACK,
    Kind.STACK_PART,
    Kind.STACK_PATHS,
    Kind.ACME_ACCOUNT,
    Kind.ACME_BUCKET,
    Kind.BACKUP_REPOSITORY,
    Kind.BACKUP,
}
"""The store tables whose changes can produce events. Revisions are reported as part of their service's events."""


class EventSubject(StrEnum):
    """The type of object that an event is about."""

    CLUSTER = "cluster"
    NODE = "node"
    SERVICE = "service"
    TASK = "task"
    NETWORK = "network"
    SECRET = "secret"
    CONFIG = "config"
    JOB = "job"
    """A job run, including one that was skipped."""
    VOLUME = "volume"
    """A volume. In addition to changes by operators, a local volume has an event for each `VolumeAction`."""
    ALERT = "alert"
    """An alert. The action is its `AlertKind` when it fires, and `resolve` when it is resolved."""
    WEBHOOK = "webhook"
    """A webhook that receives alerts. Only admins may see these events."""
    RELEASE = "release"
    """A release of a stack. The event's name is the name of the stack."""
    USER = "user"
    """A user. Only admins may see these events."""
    CERTIFICATE = "certificate"
    """The certificate of a routed host. The action is a `CertificateAction`."""
    BACKUP = "backup"
    """A backup, restore or check that has ended. The action is a `BackupAction`. Users other than admins see only the
    events of their own volumes.
    """
    BACKUP_TARGET = "backup-target"
    """A backup target. Only admins may see these events."""


class EventAction(StrEnum):
    """The action that an event reports. Most objects use CREATE, UPDATE and REMOVE. Tasks use START and the members
    that follow it.
    """

    CREATE = "create"
    UPDATE = "update"
    REMOVE = "remove"
    START = "start"
    """The task has started running."""
    COMPLETE = "complete"
    STOP = "stop"
    """The task stopped because it was asked to shut down."""
    FAIL = "fail"
    """The task failed, could not start, or was lost along with its node."""
    EXEC = "exec"
    """An operator started an exec process in the task."""
    SKIP = "skip"
    """A job run was due but was not started."""
    LOGIN = "login"
    """A user logged in from a host."""


TASK_ACTIONS = {
    TaskState.RUNNING: EventAction.START,
    TaskState.COMPLETE: EventAction.COMPLETE,
    TaskState.SHUTDOWN: EventAction.STOP,
    TaskState.FAILED: EventAction.FAIL,
    TaskState.REJECTED: EventAction.FAIL,
    TaskState.ORPHANED: EventAction.FAIL,
}

RUN_ACTIONS = {
    RunState.RUNNING: EventAction.START,
    RunState.COMPLETED: EventAction.COMPLETE,
    RunState.FAILED: EventAction.FAIL,
    RunState.STOPPED: EventAction.STOP,
    RunState.SKIPPED: EventAction.SKIP,
}

RELEASE_ACTIONS = {
    ReleaseResult.RUNNING: EventAction.START,
    ReleaseResult.SUCCEEDED: EventAction.COMPLETE,
    ReleaseResult.FAILED: EventAction.FAIL,
    ReleaseResult.ROLLED_BACK: EventAction.FAIL,
    ReleaseResult.SUPERSEDED: EventAction.STOP,
    ReleaseResult.CANCELED: EventAction.STOP,
}


@frozen
class ClusterEvent:
    """A cluster event, as shown by `swarm events`, the Docker API and the status page."""

    subject: Shown[str]
    """An `EventSubject` value. Later releases may add other values."""
    action: Shown[str]
    """An `EventAction`, `VolumeAction`, `CertificateAction` or `BackupAction` value."""
    id: Shown[str]
    """The subject's ID in the store."""
    name: Shown[str]
    """The subject's name as commands accept it, such as `web.3` for a task."""
    at: Shown[Instant]
    by: Shown[str] = ""
    """The name of the node on which the command was run, or `managers`. Empty if unknown."""
    text: Redacted[str] = ""
    """A human-readable description of what changed and why. Parts of it come from users and tasks."""
    attributes: Shown[dict[str, str]] = field(factory=dict)
    """Machine-readable details. An update has `NAME.old` and `NAME.new` for each of the subject's main fields that changed.
    """
    born_at: Shown[Instant] = NEVER
    """The subject's creation time, which distinguishes two objects that had the same name."""
    index: Shown[Version] = Version(0)
    """The index of the Raft log entry that made the change, or 0 if unknown."""
    number: Shown[int] = 0
    """The event's sequence number within its log entry."""
    output: Shown[tuple[str, ...]] = ()
    """The last lines that a failed task wrote. Only `FollowEvents` sets it; the journal does not hold it."""
    output_note: Redacted[str] = ""
    """The reason why `output` is missing or incomplete, if it is."""


def build_events(view: StoreView, changes: Iterable[Event], now: Instant) -> Iterator[ClusterEvent]:
    """Yield the events for a committed batch of changes, in order.

    `view` is the state after the batch, and `now` is the time at which it was committed.
    """
    files: dict[str, ClusterEvent | None] = {}
    later: list[ClusterEvent] = []
    for change in changes:
        match change.object:
            case Task():
                yield from _build_task_events(view, change, now)
            case Service() as service:
                yield from _build_service_events(view, service, change, now)
                yield from _build_job_run_events(view, change, now)
            case Node() as node:
                yield from _build_node_events(view, node, change, now)
            case Network() as network:
                yield _make_event(
                    EventSubject.NETWORK, change, network.id, network.name, now, born_at=network.created_at
                )
            case Volume():
                later += _build_volume_events(view, change, now)
            case Alert() as alert if change.after is not None:  # the removal of an old alert is no event
                yield evolve(_build_alert_event(AlertTransition(alert, alert.is_firing)), index=alert.version)
            case Release():
                later += _build_release_events(view, change, now)
            case HostCertificate() as certificate:
                later += _build_certificate_events(certificate, change, now)
            case BackupOperation():
                later += _build_backup_events(view, change)
            case BackupTarget() as target:
                later += _build_backup_target_events(target, change, now)
            case Cluster() as cluster:
                yield from _build_cluster_events(cluster, change, now)
            case ClusterFile() as file if file.created_at != NEVER:  # other records only guard a transaction
                files[f"{file.kind}/{file.name}/{file.first_at}"] = _build_file_event(view, file, change, now)
    yield from filter(None, files.values())
    # Managers running an earlier release emit no volume or release events. Yielding these last keeps all other events
    # at the same positions on both releases.
    yield from later


def add_audited_events(events: Iterable[ClusterEvent], record: AuditRecord) -> Iterator[ClusterEvent]:
    """Yield the events of an operator's transaction, setting their author from the audit record. Also yield any events
    that can be derived only from the audit record.

    The author is needed because secrets, configs and networks do not store who changed them. For operators' changes to
    users and volumes, the audit record is the only source of events.
    """
    for event in events:
        is_unsigned = not event.by and event.subject not in (EventSubject.TASK, EventSubject.JOB)
        if event.subject == EventSubject.BACKUP_TARGET:  # a target does not store when it was last changed
            event = evolve(event, at=record.at)
        yield evolve(event, by=record.user) if is_unsigned else event
    subject, _, verb = record.action.partition(".")
    if (
        subject not in (EventSubject.USER, EventSubject.VOLUME, EventSubject.WEBHOOK)
        or record.result is not AuditResult.OK
    ):
        return
    action = verb if verb in (EventAction.CREATE, EventAction.REMOVE, EventAction.LOGIN) else EventAction.UPDATE
    text = record.detail if verb == action else f"{verb} {record.detail}".strip()
    for kind, _, name in (reference.partition("/") for reference in record.objects):
        if kind == subject:
            yield ClusterEvent(subject, action, name, name, record.at, record.user, text)


def _make_event(
    subject: EventSubject,
    change: Event,
    id: str,
    name: str,
    now: Instant,
    *,
    author: str = "",
    text: str = "",
    attributes: dict[str, str] | None = None,
    born_at: Instant = NEVER,
) -> ClusterEvent:
    action = EventAction.UPDATE
    if change.before is None or change.after is None:
        action = EventAction.REMOVE if change.after is None else EventAction.CREATE
    index = Version(0) if change.after is None else change.after.version
    return ClusterEvent(subject, action, id, name, now, author, text, attributes or {}, born_at, index)


# --- services and tasks --------------------------------------------------------------------------------------------
def _build_service_events(view: StoreView, service: Service, change: Event, now: Instant) -> Iterator[ClusterEvent]:
    before, after = change.before, change.after
    attributes: dict[str, str] = {}
    by = text = ""
    if isinstance(before, Service) and isinstance(after, Service):
        attributes = _diff_attributes(_get_tracked_attributes(before), _get_tracked_attributes(after))
        if not attributes and before.spec == after.spec:
            return
        # If the revision is unchanged, the managers made this change, for example by advancing a rolling update.
        if before.revision == after.revision:
            by, text = MANAGERS_AUTHOR, _get_update_message(after)
    if after is not None and not text:
        revision = view.revision(service.id, service.revision)
        by, text = _get_author_name(view, revision), "" if revision is None or before is None else revision.note
    name = service.spec.name
    yield _make_event(
        EventSubject.SERVICE,
        change,
        service.id,
        name,
        now,
        author=by,
        text=text,
        attributes=attributes,
        born_at=service.created_at,
    )


def _build_job_run_events(view: StoreView, change: Event, now: Instant) -> Iterator[ClusterEvent]:
    """Yield an event for each job run that has started, finished or been skipped."""
    before, job = change.before, change.after
    if not isinstance(job, Service) or not job.runs:
        return
    # A run in progress also changes when it begins or ceases to wait for a node, which is not a new start.
    old_runs = {evolve(run, missed_nodes=()) for run in before.runs} if isinstance(before, Service) else set()
    for run in job.runs:
        action = RUN_ACTIONS.get(run.state)
        if evolve(run, missed_nodes=()) in old_runs or action is None:
            continue
        attributes = {"service": job.spec.name, "run": str(run.number)}
        if run.exit_code is not None:
            attributes["exitCode"] = str(run.exit_code)
        by = format_node_name(view, NodeId(run.by)) if is_id(run.by) else run.by
        timestamp = run.ended_at or run.started_at or now
        yield ClusterEvent(
            EventSubject.JOB,
            action,
            job.id,
            job.spec.name,
            timestamp,
            by,
            run.note,
            attributes,
            job.created_at,
            job.version,
        )


def _get_author_name(view: StoreView, revision: Revision | None) -> str:
    if revision is None or not revision.author:
        return ""
    author = NodeId(revision.author)
    is_planner = not (is_id(author) or USER_PREFIX in author or view.node(author))
    return MANAGERS_AUTHOR if is_planner else format_author_name(view, author)


def _get_update_message(service: Service) -> str:
    return "" if service.update_status is None else service.update_status.message


def _build_task_events(view: StoreView, change: Event, now: Instant) -> Iterator[ClusterEvent]:
    before, task = change.before, change.after
    if not isinstance(task, Task):
        return
    entered = is_exec_recorded(before, task)
    action = EventAction.EXEC if entered else TASK_ACTIONS.get(task.status.state)
    if action is None or (not entered and isinstance(before, Task) and before.status.state is task.status.state):
        return
    text = _describe_task_action(task, action)
    if action is EventAction.STOP and is_stopped_by_time_limit(task):
        action = EventAction.FAIL
    revision, status = view.revision(task.service_id, task.revision), task.status
    name = task.service_id if revision is None else revision.spec.name  # the service itself may be gone
    node = format_node_name(view, task.node_id)
    attributes = {"node": node, "service": name}
    if status.exit_code is not None:
        attributes["exitCode"] = str(status.exit_code)
    suffix = (task.slot or node) if revision is None else revision.spec.format_task_suffix(task.slot, node)
    author = task.last_program.by if entered and task.last_program else ""
    if task.one_off is not None:
        suffix, author = ONE_OFF_NAME_SUFFIX, author or task.one_off.by
        attributes["oneOff"] = "true"
    yield ClusterEvent(
        EventSubject.TASK,
        action,
        task.id,
        f"{name}.{suffix}",
        task.last_program.at if entered and task.last_program else now,
        by=author and format_author_name(view, author),
        text=text,
        attributes=attributes,
        born_at=task.created_at,
        index=task.version,
    )


def is_stopped_by_time_limit(task: Task) -> bool:
    """Return True if the task has been shut down because its job's run reached the time limit."""
    is_stopped = task.status.state is TaskState.SHUTDOWN
    return is_stopped and task.reason is not None and is_time_limit_reason(task.reason)


def is_exec_recorded(old_task: object, task: Task) -> bool:
    """Return True if this change records a new exec process that an operator started in the task."""
    return isinstance(old_task, Task) and task.last_program not in (None, old_task.last_program)


def _describe_task_action(task: Task, action: EventAction) -> str:
    reason = task.reason
    if action is EventAction.EXEC and task.last_program is not None:
        return task.last_program.text
    if action is EventAction.START and task.one_off is not None:
        return task.one_off.text
    if task.status.error or reason is None or action not in (EventAction.START, EventAction.STOP):
        return task.status.error
    return reason.made or ("" if reason.code is ReasonCode.PLACED else reason.text)


# --- everything else -----------------------------------------------------------------------------------------------
def _build_node_events(view: StoreView, node: Node, change: Event, now: Instant) -> Iterator[ClusterEvent]:
    """Yield the events for a change to a node. Its `create` event is delayed until it has reported its hostname."""
    if isinstance(change.after, Node) and not change.after.description.hostname:
        return
    if isinstance(change.before, Node) and change.after is not None and not change.before.description.hostname:
        change = Event(change.kind, None, change.after)
    attributes: dict[str, str] = {}
    text = by = ""
    if isinstance(change.before, Node) and isinstance(change.after, Node):
        attributes = _diff_attributes(_get_tracked_attributes(change.before), _get_tracked_attributes(change.after))
        labels = change.after.spec.labels
        if not attributes and labels == change.before.spec.labels:
            return
        text = node.status.message if "state.new" in attributes else ""
        if not attributes:
            text = f"labels {', '.join(map('='.join, sorted(labels.items())))}" if labels else "no labels"
        by = node.changed_by if node.changed_at != change.before.changed_at else MANAGERS_AUTHOR
    name = format_node_name(view, node.id) if change.after is not None else node.description.hostname or node.id
    yield _make_event(
        EventSubject.NODE,
        change,
        node.id,
        name,
        now,
        author=by,
        text=text,
        attributes=attributes,
        born_at=node.created_at,
    )


def _build_release_events(view: StoreView, change: Event, now: Instant) -> Iterator[ClusterEvent]:
    """Yield an event when a deploy or rollback starts, enters another phase, or ends."""
    release = change.after
    if not isinstance(release, Release) or release.kind not in (ReleaseKind.DEPLOY, ReleaseKind.ROLLBACK):
        return
    is_new = change.before is None
    action = EventAction.UPDATE if release.is_running and not is_new else RELEASE_ACTIONS[release.result]
    status = release.kind if is_new else f"phase {release.phase}" if release.is_running else release.result
    text = ": ".join(filter(None, (f"release {release.number}", status, release.message if is_new else release.error)))
    attributes = {"release": str(release.number), "phase": release.phase.value, "result": release.result.value}
    by = format_author_name(view, release.author) if is_new else MANAGERS_AUTHOR
    yield ClusterEvent(
        EventSubject.RELEASE,
        action,
        release.id,
        release.stack,
        now,
        by,
        text,
        attributes,
        release.created_at,
        release.version,
    )


def _build_volume_events(view: StoreView, change: Event, now: Instant) -> Iterator[ClusterEvent]:
    before, after = change.before, change.after
    if not isinstance(before, Volume) or not isinstance(after, Volume):
        return
    for event in find_volume_events(view, before, after, now):
        yield ClusterEvent(
            EventSubject.VOLUME,
            event.action.value,
            after.id,
            after.name,
            now,
            text=event.text,
            attributes={"node": format_node_name(view, event.node_id)} if event.node_id else {},
            born_at=after.created_at,
            index=after.version,
        )


def _build_certificate_events(certificate: HostCertificate, change: Event, now: Instant) -> Iterator[ClusterEvent]:
    before = change.before if isinstance(change.before, HostCertificate) else None
    after = None if change.after is None else certificate
    if (described := describe_certificate_change(before, after)) is not None:
        action, text = described
        host, index = certificate.host, Version(0) if after is None else after.version
        yield ClusterEvent(EventSubject.CERTIFICATE, action.value, host, host, now, text=text, index=index)


def _build_backup_events(view: StoreView, change: Event) -> Iterator[ClusterEvent]:
    operation = change.after
    if isinstance(operation, BackupOperation) and (event := find_operation_event(view, change.before, operation)):
        yield ClusterEvent(
            EventSubject.BACKUP,
            event.action.value,
            operation.id,
            event.name,
            operation.finished_at,
            format_author_name(view, operation.requested_by) if operation.requested_by else MANAGERS_AUTHOR,
            event.text,
            event.attributes,
            operation.created_at,
            operation.version,
        )


def _build_backup_target_events(target: BackupTarget, change: Event, now: Instant) -> Iterator[ClusterEvent]:
    text = ""
    if isinstance(change.before, BackupTarget) and isinstance(change.after, BackupTarget):
        text = describe_target_change(change.before, change.after)
        if not text:
            return
    at = target.created_at if change.before is None else now
    subject, name = EventSubject.BACKUP_TARGET, target.name
    yield _make_event(subject, change, name, name, at, text=text, born_at=target.created_at)


def _build_alert_event(transition: AlertTransition) -> ClusterEvent:
    alert = transition.alert
    return ClusterEvent(
        EventSubject.ALERT,
        transition.action,
        alert.id,
        alert.name,
        transition.at,
        text=transition.text,
        attributes=transition.attributes,
        born_at=alert.fired_at,
    )


def _build_file_event(view: StoreView, file: ClusterFile, change: Event, now: Instant) -> ClusterEvent | None:
    """Return the event for a change to a secret or config. A new version is an update; removing an old version produces
    no event.
    """
    newest = view.files.get_latest(file.kind, file.name)
    if change.after is None:
        if newest is not None and newest.first_at == file.first_at:
            return None
        action = EventAction.REMOVE
    else:
        action = EventAction.CREATE if file.created_at == file.first_at else EventAction.UPDATE
    text = f"version {file.number}" if action is EventAction.UPDATE else ""
    index = Version(0) if change.after is None else file.version
    subject = EventSubject(file.kind.value)
    return ClusterEvent(subject, action, file.id, file.name, now, text=text, born_at=file.first_at, index=index)


def _build_cluster_events(cluster: Cluster, change: Event, now: Instant) -> Iterator[ClusterEvent]:
    """Yield an event if the cluster's settings, join tokens, CA, autolock or maintenance pages changed.

    Other changes to the cluster object, such as recording a node's removal, produce no event.
    """
    texts, by = [], ""
    if isinstance(change.before, Cluster) and isinstance(change.after, Cluster):
        before, after = change.before, change.after
        by = after.changed_by if after.changed_at != before.changed_at else MANAGERS_AUTHOR
        if before.settings != after.settings:
            texts.append("settings")
        if before.tokens.worker != after.tokens.worker:
            texts.append("worker join token")
        if before.tokens.manager != after.tokens.manager:
            texts.append("manager join token")
        if before.limited_tokens != after.limited_tokens and before.changed_at != after.changed_at:  # not by a join
            texts.append("limited tokens")
        if before.trusted_roots != after.trusted_roots:
            texts.append("certificate authority")
        if before.lock != after.lock:
            texts.append("manager autolock")
        if before.maintenance != after.maintenance:
            texts.append("maintenance pages")
        if not texts:
            return
    yield _make_event(
        EventSubject.CLUSTER, change, cluster.id, "", now, author=by, text=", ".join(texts), born_at=cluster.created_at
    )


def _get_tracked_attributes(service_or_node: Service | Node) -> dict[str, str]:
    """Return the attributes of a service or node whose changes produce events."""
    if isinstance(service_or_node, Node):
        return {
            "availability": service_or_node.spec.availability.name.lower(),
            "role": service_or_node.spec.desired_role.name.lower(),
            "state": service_or_node.status.state.name.lower(),
        }
    spec, status = service_or_node.spec, service_or_node.update_status
    seen = {"image": spec.task.runtime.image} if isinstance(spec.task.runtime, ContainerSpec) else {}
    if isinstance(spec.mode, Replicated):
        seen["replicas"] = str(spec.mode.replicas)
    if status is not None and status.state is not UpdateState.UNKNOWN:
        seen["updatestate"] = status.state.name.lower()
    return seen


def _diff_attributes(before: Mapping[str, str], after: Mapping[str, str]) -> dict[str, str]:
    diff: dict[str, str] = {}
    for name in sorted(before.keys() | after.keys()):
        if before.get(name) != after.get(name):
            diff |= {f"{name}.{which}": seen[name] for which, seen in (("new", after), ("old", before)) if name in seen}
    return diff


# --- events older than the journal ---------------------------------------------------------------------------------
def reconstruct_events(view: StoreView, since: Instant) -> list[ClusterEvent]:
    """Reconstruct the events since the time `since` from the objects in the store, oldest first. Removals cannot be
    reconstructed.
    """
    return sorted(
        (event for event in _iter_reconstructed_events(view) if event.at >= since), key=lambda event: event.at
    )


def _iter_reconstructed_events(view: StoreView) -> Iterator[ClusterEvent]:
    for alert in view.alerts.all():
        yield from map(_build_alert_event, list_transitions(alert))
    for service in view.services():
        for revision in view.revisions_of(service.id):
            yield ClusterEvent(
                EventSubject.SERVICE,
                EventAction.CREATE if revision.number == 1 else EventAction.UPDATE,
                service.id,
                service.spec.name,
                revision.created_at,
                _get_author_name(view, revision),
                revision.note if revision.number > 1 else "",
                born_at=service.created_at,
            )
    for node in view.nodes():
        name = format_node_name(view, node.id)
        yield ClusterEvent(
            EventSubject.NODE, EventAction.CREATE, node.id, name, node.created_at, born_at=node.created_at
        )
    for network in view.networks.all():
        created_at = network.created_at
        yield ClusterEvent(
            EventSubject.NETWORK, EventAction.CREATE, network.id, network.name, created_at, born_at=created_at
        )
    for file in view.files.all():
        action = EventAction.CREATE if file.created_at == file.first_at else EventAction.UPDATE
        subject = EventSubject(file.kind.value)
        yield ClusterEvent(subject, action, file.id, file.name, file.created_at, born_at=file.first_at)
