"""Turns changes of the store into events for people and programs: what changed, by whom, and why. Pure.

`events_of` serves `swarm events`, Docker's API and the status page alike. Changes that only planners and agents need, such
as a task's steps before it runs, have no event.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum

from attrs import evolve, field, frozen

from swarm.model.audit import AuditRecord, AuditResult
from swarm.model.changes import Kind
from swarm.model.cron.runs import RunState
from swarm.model.events import Event
from swarm.model.ids import Instant, NodeId, Version, is_id
from swarm.model.objects import NEVER, Cluster, ClusterFile, Network, Node, Revision, Service, Task, Volume
from swarm.model.placement_reasons import ReasonCode
from swarm.model.specs import ContainerSpec, Replicated
from swarm.model.states import TaskState, UpdateState
from swarm.model.store.node_names import author_name, node_name
from swarm.model.store.view import StoreView
from swarm.model.users import MARK
from swarm.plan.volumes.events import find_volume_events

MANAGERS = "managers"
"""The author of changes that no operator asked for, such as an automatic rollback."""
KINDS = frozenset(Kind) - {Kind.REVISION, Kind.AUDIT}
"""The tables whose changes may have events. Revisions come with their services."""


class Subject(StrEnum):
    """What an event is about."""

    CLUSTER = "cluster"
    NODE = "node"
    SERVICE = "service"
    TASK = "task"
    NETWORK = "network"
    SECRET = "secret"
    CONFIG = "config"
    JOB = "job"
    """A run of a job, or one that was left out."""
    VOLUME = "volume"
    """A volume. Besides an operator's changes, a local one has the `VolumeAction`s."""
    USER = "user"
    """A user. Only admins may see these events."""


class Action(StrEnum):
    """What happened to it. Tasks have those from the fourth on, everything else the first three."""

    CREATE = "create"
    UPDATE = "update"
    REMOVE = "remove"
    START = "start"
    """The task runs."""
    COMPLETE = "complete"
    STOP = "stop"
    """It ended because it was told to."""
    FAIL = "fail"
    """It failed, could not start, or was lost with its node."""
    EXEC = "exec"
    """An operator ran a program inside."""
    SKIP = "skip"
    """The run of a job was due, and did not begin."""
    LOGIN = "login"
    """A user logged in on a machine."""


TASK_ACTIONS = {
    TaskState.RUNNING: Action.START,
    TaskState.COMPLETE: Action.COMPLETE,
    TaskState.SHUTDOWN: Action.STOP,
    TaskState.FAILED: Action.FAIL,
    TaskState.REJECTED: Action.FAIL,
    TaskState.ORPHANED: Action.FAIL,
}

RUN_ACTIONS = {
    RunState.RUNNING: Action.START,
    RunState.COMPLETED: Action.COMPLETE,
    RunState.FAILED: Action.FAIL,
    RunState.STOPPED: Action.STOP,
    RunState.SKIPPED: Action.SKIP,
}


@frozen
class ClusterEvent:
    """One event."""

    subject: str
    """A `Subject`. Later versions may have others."""
    action: str
    """An `Action` or a `VolumeAction`."""
    id: str
    """The store's id."""
    name: str
    """As commands take it; `web.3` for a task."""
    at: Instant
    by: str = ""
    """The name of the node on which the command was run, or `managers`. Empty if unknown."""
    text: str = ""
    """What changed, and why, in words. Parts of it come from users and from tasks."""
    attributes: dict[str, str] = field(factory=dict)
    """For programs. An update has `NAME.old` and `NAME.new` for each of the subject's main fields that changed."""
    born_at: Instant = NEVER
    """When the subject was created. Two with the same name differ in this."""
    index: Version = Version(0)
    """The entry of the log that made the change; 0 if unknown."""
    number: int = 0
    """The event's place among those of the entry."""


def events_of(view: StoreView, changes: Iterable[Event], now: Instant) -> Iterator[ClusterEvent]:
    """The events of a committed batch, in order. `view` is the state after it, and `now` the time at which it was
    committed."""
    files: dict[str, ClusterEvent | None] = {}
    volumes: list[ClusterEvent] = []
    for change in changes:
        match change.object:
            case Task():
                yield from _of_task(view, change, now)
            case Service() as service:
                yield from _of_service(view, service, change, now)
                yield from _of_runs(view, change, now)
            case Node() as node:
                yield from _of_node(view, node, change, now)
            case Network() as network:
                yield _event(Subject.NETWORK, change, network.id, network.name, now, born_at=network.created_at)
            case Volume():
                volumes += _describe_volume_change(view, change, now)
            case Cluster() as cluster:
                yield from _of_cluster(cluster, change, now)
            case ClusterFile() as file if file.created_at != NEVER:  # others only guard a group
                files[f"{file.kind}/{file.name}/{file.first_at}"] = _of_file(view, file, change, now)
    yield from filter(None, files.values())
    # Managers of an earlier release have no volume events. Putting these last gives all others the same position there.
    yield from volumes


def add_audited_events(events: Iterable[ClusterEvent], record: AuditRecord) -> Iterator[ClusterEvent]:
    """Add the author from an operator's audit record to the transaction's events, and add the missing events.

    Secrets, configs and networks do not store who changed them, and users and volumes have no other events for this.
    """
    for event in events:
        is_unsigned = not event.by and event.subject not in (Subject.TASK, Subject.JOB)
        yield evolve(event, by=record.user) if is_unsigned else event
    subject, _, verb = record.action.partition(".")
    if subject not in (Subject.USER, Subject.VOLUME) or record.result is not AuditResult.OK:
        return
    action = verb if verb in (Action.CREATE, Action.REMOVE, Action.LOGIN) else Action.UPDATE
    text = record.detail if verb == action else f"{verb} {record.detail}".strip()
    for kind, _, name in (one.partition("/") for one in record.objects):
        if kind == subject:
            yield ClusterEvent(subject, action, name, name, record.at, record.user, text)


def _event(
    subject: Subject,
    change: Event,
    id: str,
    name: str,
    now: Instant,
    *,
    by: str = "",
    text: str = "",
    attributes: dict[str, str] | None = None,
    born_at: Instant = NEVER,
) -> ClusterEvent:
    action = Action.UPDATE
    if change.before is None or change.after is None:
        action = Action.REMOVE if change.after is None else Action.CREATE
    index = Version(0) if change.after is None else change.after.version
    return ClusterEvent(subject, action, id, name, now, by, text, attributes or {}, born_at, index)


# --- services and tasks --------------------------------------------------------------------------------------------
def _of_service(view: StoreView, service: Service, change: Event, now: Instant) -> Iterator[ClusterEvent]:
    before, after = change.before, change.after
    found: dict[str, str] = {}
    by = text = ""
    if isinstance(before, Service) and isinstance(after, Service):
        found = _changes(_seen(before), _seen(after))
        if not found and before.spec == after.spec:
            return
        if before.revision == after.revision:
            by, text = MANAGERS, _progress(after)
    if after is not None and not text:
        revision = view.revision(service.id, service.revision)
        by, text = _author(view, revision), "" if revision is None or before is None else revision.note
    name = service.spec.name
    yield _event(
        Subject.SERVICE, change, service.id, name, now, by=by, text=text, attributes=found, born_at=service.created_at
    )


def _of_runs(view: StoreView, change: Event, now: Instant) -> Iterator[ClusterEvent]:
    """The events of a job's runs that have begun, ended or been left out."""
    before, job = change.before, change.after
    if not isinstance(job, Service) or not job.runs:
        return
    known = set(before.runs) if isinstance(before, Service) else set()
    for run in job.runs:
        action = RUN_ACTIONS.get(run.state)
        if run in known or action is None:
            continue
        attributes = {"service": job.spec.name, "run": str(run.number)}
        if run.exit_code is not None:
            attributes["exitCode"] = str(run.exit_code)
        by = node_name(view, NodeId(run.by)) if is_id(run.by) else run.by
        at = run.ended_at or run.started_at or now
        yield ClusterEvent(
            Subject.JOB, action, job.id, job.spec.name, at, by, run.note, attributes, job.created_at, job.version
        )


def _author(view: StoreView, revision: Revision | None) -> str:
    if revision is None or not revision.author:
        return ""
    author = NodeId(revision.author)
    is_planner = not (is_id(author) or MARK in author or view.node(author))
    return MANAGERS if is_planner else author_name(view, author)


def _progress(service: Service) -> str:
    return "" if service.update_status is None else service.update_status.message


def _of_task(view: StoreView, change: Event, now: Instant) -> Iterator[ClusterEvent]:
    before, task = change.before, change.after
    if not isinstance(task, Task):
        return
    entered = is_entered(before, task)
    action = Action.EXEC if entered else TASK_ACTIONS.get(task.status.state)
    if action is None or (not entered and isinstance(before, Task) and before.status.state is task.status.state):
        return
    revision, status = view.revision(task.service_id, task.revision), task.status
    name = task.service_id if revision is None else revision.spec.name  # the service itself may be gone
    node = node_name(view, task.node_id)
    attributes = {"node": node, "service": name}
    if status.exit_code is not None:
        attributes["exitCode"] = str(status.exit_code)
    yield ClusterEvent(
        Subject.TASK,
        action,
        task.id,
        f"{name}.{(task.slot or node) if revision is None else revision.spec.part(task.slot, node)}",
        task.last_program.at if entered and task.last_program else now,
        by=author_name(view, task.last_program.by) if entered and task.last_program else "",
        text=_why(task, action),
        attributes=attributes,
        born_at=task.created_at,
        index=task.version,
    )


def is_entered(before: object, task: Task) -> bool:
    """Whether this change records a program that an operator runs in the task."""
    return isinstance(before, Task) and task.last_program not in (None, before.last_program)


def _why(task: Task, action: Action) -> str:
    reason = task.reason
    if action is Action.EXEC and task.last_program is not None:
        return task.last_program.text
    if task.status.error or reason is None or action not in (Action.START, Action.STOP):
        return task.status.error
    return reason.made or ("" if reason.code is ReasonCode.PLACED else reason.text)


# --- everything else -----------------------------------------------------------------------------------------------
def _of_node(view: StoreView, node: Node, change: Event, now: Instant) -> Iterator[ClusterEvent]:
    """Events of a node. It is created for people when it has told its host name."""
    if isinstance(change.after, Node) and not change.after.description.hostname:
        return
    if isinstance(change.before, Node) and change.after is not None and not change.before.description.hostname:
        change = Event(change.kind, None, change.after)
    found: dict[str, str] = {}
    text = by = ""
    if isinstance(change.before, Node) and isinstance(change.after, Node):
        found = _changes(_seen(change.before), _seen(change.after))
        labels = change.after.spec.labels
        if not found and labels == change.before.spec.labels:
            return
        text = node.status.message if "state.new" in found else ""
        if not found:
            text = f"labels {', '.join(map('='.join, sorted(labels.items())))}" if labels else "no labels"
        by = node.changed_by if node.changed_at != change.before.changed_at else MANAGERS
    name = node_name(view, node.id) if change.after is not None else node.description.hostname or node.id
    yield _event(Subject.NODE, change, node.id, name, now, by=by, text=text, attributes=found, born_at=node.created_at)


def _describe_volume_change(view: StoreView, change: Event, now: Instant) -> Iterator[ClusterEvent]:
    before, after = change.before, change.after
    if not isinstance(before, Volume) or not isinstance(after, Volume):
        return
    for event in find_volume_events(view, before, after, now):
        yield ClusterEvent(
            Subject.VOLUME,
            event.action.value,
            after.id,
            after.name,
            now,
            text=event.text,
            attributes={"node": node_name(view, event.node_id)} if event.node_id else {},
            born_at=after.created_at,
            index=after.version,
        )


def _of_file(view: StoreView, file: ClusterFile, change: Event, now: Instant) -> ClusterEvent | None:
    """The event of a secret or config. A new version is an update; removing an old version has no event."""
    newest = view.files.newest(file.kind, file.name)
    if change.after is None:
        if newest is not None and newest.first_at == file.first_at:
            return None
        action = Action.REMOVE
    else:
        action = Action.CREATE if file.created_at == file.first_at else Action.UPDATE
    text = f"version {file.number}" if action is Action.UPDATE else ""
    index = Version(0) if change.after is None else file.version
    subject = Subject(file.kind.value)
    return ClusterEvent(subject, action, file.id, file.name, now, text=text, born_at=file.first_at, index=index)


def _of_cluster(cluster: Cluster, change: Event, now: Instant) -> Iterator[ClusterEvent]:
    """Events of settings, join tokens and the authority. The cluster also changes when a node is removed."""
    texts, by = [], ""
    if isinstance(change.before, Cluster) and isinstance(change.after, Cluster):
        before, after = change.before, change.after
        by = after.changed_by if after.changed_at != before.changed_at else MANAGERS
        if before.settings != after.settings:
            texts.append("settings")
        if before.tokens.worker != after.tokens.worker:
            texts.append("token for workers")
        if before.tokens.manager != after.tokens.manager:
            texts.append("token for managers")
        if before.limited_tokens != after.limited_tokens and before.changed_at != after.changed_at:  # not by a join
            texts.append("limited tokens")
        if before.trusted_roots != after.trusted_roots:
            texts.append("certificate authority")
        if before.lock != after.lock:
            texts.append("lock of managers")
        if not texts:
            return
    yield _event(Subject.CLUSTER, change, cluster.id, "", now, by=by, text=", ".join(texts), born_at=cluster.created_at)


def _seen(stored: Service | Node) -> dict[str, str]:
    """The attributes whose changes have events."""
    if isinstance(stored, Node):
        return {
            "availability": stored.spec.availability.name.lower(),
            "role": stored.spec.desired_role.name.lower(),
            "state": stored.status.state.name.lower(),
        }
    spec, status = stored.spec, stored.update_status
    seen = {"image": spec.task.runtime.image} if isinstance(spec.task.runtime, ContainerSpec) else {}
    if isinstance(spec.mode, Replicated):
        seen["replicas"] = str(spec.mode.replicas)
    if status is not None and status.state is not UpdateState.UNKNOWN:
        seen["updatestate"] = status.state.name.lower()
    return seen


def _changes(before: Mapping[str, str], after: Mapping[str, str]) -> dict[str, str]:
    found: dict[str, str] = {}
    for name in sorted(before.keys() | after.keys()):
        if before.get(name) != after.get(name):
            found |= {
                f"{name}.{which}": seen[name] for which, seen in (("new", after), ("old", before)) if name in seen
            }
    return found


# --- before the first event that is known --------------------------------------------------------------------------
def past_events(view: StoreView, since: Instant) -> list[ClusterEvent]:
    """The events since then that the store still has traces of, oldest first. Removals are missing among them."""
    return sorted((each for each in _past(view) if each.at >= since), key=lambda each: each.at)


def _past(view: StoreView) -> Iterator[ClusterEvent]:
    for service in view.services():
        for revision in view.revisions_of(service.id):
            yield ClusterEvent(
                Subject.SERVICE,
                Action.CREATE if revision.number == 1 else Action.UPDATE,
                service.id,
                service.spec.name,
                revision.created_at,
                _author(view, revision),
                revision.note if revision.number > 1 else "",
                born_at=service.created_at,
            )
    for node in view.nodes():
        name = node_name(view, node.id)
        yield ClusterEvent(Subject.NODE, Action.CREATE, node.id, name, node.created_at, born_at=node.created_at)
    for network in view.networks.all():
        at = network.created_at
        yield ClusterEvent(Subject.NETWORK, Action.CREATE, network.id, network.name, at, born_at=at)
    for file in view.files.all():
        action = Action.CREATE if file.created_at == file.first_at else Action.UPDATE
        subject = Subject(file.kind.value)
        yield ClusterEvent(subject, action, file.id, file.name, file.created_at, born_at=file.first_at)
