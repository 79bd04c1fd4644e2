"""Builds the rows that `swarm ui` and `swarm top` display, using the state that the leader streams.

Each row holds its display text, so that both views show the same thing. It also has a `tone`, which indicates its
severity.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, TypeAlias

from attrs import evolve, fields

from swarm.classes import frozen
from swarm.commands.services.tasks import NODE_DOWN_TEXT, format_published_ports
from swarm.commands.tables import format_mode, format_ports, format_workload
from swarm.commands.ui.tones import Tone as Tone
from swarm.commands.ui.tones import choose_state, list_problem_texts
from swarm.model.alerts import AlertKind
from swarm.model.image import format_image_name
from swarm.model.labels import STACK_LABEL
from swarm.model.reports.conditions import Condition, ObjectHealth, SubjectType
from swarm.model.specs import Global, Replicated
from swarm.model.stacks import Release, ReleaseKind, ReleasePhase, ReleaseResult
from swarm.model.states import (
    ACTIVE_UPDATE_STATES,
    Availability,
    NodeState,
    Role,
    TaskState,
    UpdateState,
)
from swarm.plan.alerts.transitions import RESOLVE_ACTION
from swarm.plan.backups.events import BackupAction
from swarm.plan.cluster_events import ClusterEvent, EventAction, EventSubject
from swarm.plan.ingress.certificate_events import CertificateAction
from swarm.plan.networks.directory import get_node_address
from swarm.plan.volumes.events import VolumeAction
from swarm.wire.messages.control import NodeView, ServiceExplanation, ServiceView, SlotExplanation, TaskView
from swarm.wire.messages.overview import STORAGE_ID_PREFIX, ReleaseSummary

MANAGER_LAG_ENTRIES_MAX = 1_000
"""The number of log entries that a manager may lag behind before it is reported as slow."""

COMMAND_LENGTH_MAX = 1_000
"""The maximum number of characters of a command shown in a service's details."""
TASK_NAMES_SHOWN_MAX = 5
"""The maximum number of task names shown in a group of tasks with the same explanation. Additional tasks are only counted."""
EXPLANATION_GROUPS_MAX = 50
"""The maximum number of task groups shown in a placement explanation. Groups of pending tasks come first."""


@frozen
class ServiceRow:
    id: str
    name: str
    tone: Tone
    state: str
    mode: str
    running: int
    desired: int
    completed: int
    revision: int
    update: str
    """A description of the last update, or empty if there was none."""
    update_total: int
    """The number of slots that the update in progress replaces, or 0 if there is none."""
    note: str
    runs: str
    ports: str
    changed_at: float
    stack: str = ""
    """The name of the service's stack, or empty if it has none."""
    routes: int = 0
    """The number of the service's routes."""
    hosts: str = ""
    """The hosts and paths of the service's routes."""
    is_outage: bool = False
    """Whether the service should have a running task and has none. Such rows sort before all other problems."""
    cpu_limit: float = 0.0
    """The limit of one task in cores, or 0 if there is none."""
    memory_limit_bytes: int = 0


@frozen
class ReleaseRow:
    """The row for an entry in a stack's history."""

    id: str
    stack: str
    number: int
    title: str
    """The entry's number and kind, such as `Release 7, rollback to 5`."""
    tone: Tone
    state: str
    """The phase of a running release, or the result of a finished one."""
    is_deployment: bool
    """Whether a deploy or a rollback created the entry. The other entries only record what the leader observed."""
    by: str
    at: float
    message: str
    error: str
    changes: tuple[str, ...]
    omitted_changes: int


@frozen
class TaskRow:
    id: str
    name: str
    tone: Tone
    state: str
    service: str
    """The ID of the task's service."""
    node: str
    """The ID of the task's node, or empty while it is unassigned."""
    revision: int
    is_live: bool
    since: float
    note: str
    """The reason the task failed, or what it is waiting for."""
    why: str
    """The reason the task was created or placed on its node."""
    runs: str
    ports: str
    is_running: bool = False
    """Whether the task is known to use resources, even if it is unhealthy or stopping."""


@frozen
class NodeRow:
    id: str
    name: str
    tone: Tone
    state: str
    role: str
    tasks: int
    address: str
    cpu_capacity: float
    memory_capacity_bytes: int
    note: str
    remarks: tuple[str, ...]
    """The parts of `note` that are not conditions, and so belong to no incident."""
    since: float


@frozen
class EventRow:
    """The row for a cluster event."""

    subject: str
    """The ID of the service, task, node, network, secret or config that the event is about."""
    name: str
    tone: Tone
    state: str
    """A short description of the event, such as `service updated`."""
    by: str
    note: str
    at: float
    is_about_task: bool


@frozen
class AlertRow:
    """The row for the problems of an object other than a listed node, service or volume."""

    id: str
    name: str
    tone: Tone
    state: str
    note: str
    view: str
    """The name of the page's tab that lists the object that the alert is about."""
    subject: str
    row: str = ""
    """The object's row ID, as it appears in `IncidentRow.rows`."""


DisplayRow: TypeAlias = ServiceRow | ReleaseRow | TaskRow | NodeRow | EventRow | AlertRow


def build_service_row(view: ServiceView, conditions: Sequence[Condition] = ()) -> ServiceRow:
    service, limits = view.service, view.service.spec.task.resources.limits
    status = service.update_status
    update = UpdateState.UNKNOWN if status is None else status.state
    tone, state = choose_state(conditions, *_describe_service_activity(view, update))
    is_outage = not view.running and any(it.kind == AlertKind.SERVICE_DOWN for it in conditions)
    if is_outage and tone is Tone.BUSY:
        tone = Tone.WAITING  # even an expected outage is listed first
    return ServiceRow(
        id=service.id,
        name=service.spec.name,
        tone=tone,
        state=state,
        mode=format_mode(service.spec.mode),
        running=view.running,
        desired=view.desired,
        completed=view.completed,
        revision=service.revision,
        update="" if status is None else status.message or _format_enum(update),
        update_total=status.total if status is not None and update in ACTIVE_UPDATE_STATES else 0,
        note=view.set_aside or "; ".join(list_problem_texts(conditions)),
        runs=format_workload(service.spec, COMMAND_LENGTH_MAX),
        ports=format_ports(service.spec),
        changed_at=service.updated_at or service.created_at,
        stack=service.spec.labels.get(STACK_LABEL, ""),
        routes=len(service.spec.routes),
        hosts=", ".join(route.host + route.path for route in service.spec.routes),
        is_outage=is_outage,
        cpu_limit=limits.nano_cpus / 1e9,
        memory_limit_bytes=limits.memory_bytes,
    )


def _describe_service_activity(view: ServiceView, update: UpdateState) -> tuple[Tone, str]:
    if view.set_aside:
        return Tone.BAD, "quarantined"
    if update in ACTIVE_UPDATE_STATES:
        return Tone.BUSY, "updating" if update is UpdateState.UPDATING else "rolling back"
    if view.running:
        return (
            (Tone.GOOD, "running")
            if isinstance(view.service.spec.mode, Replicated | Global)
            else (Tone.BUSY, "working")
        )
    if (schedule := view.service.spec.schedule) is not None:
        return Tone.IDLE, "schedule paused" if schedule.is_paused else "scheduled"
    return Tone.IDLE, "completed" if view.completed else "stopped"


_RELEASE_PHASE_TEXTS = {
    ReleasePhase.PREPARE: "preparing",
    ReleasePhase.JOBS: "running jobs",
    ReleasePhase.ROLLOUT: "rolling out",
    ReleasePhase.ROLLBACK: "rolling back",
}
_RELEASE_RESULT_STYLES = {
    ReleaseResult.SUCCEEDED: (Tone.GOOD, "deployed"),
    ReleaseResult.FAILED: (Tone.BAD, "release failed"),
    ReleaseResult.ROLLED_BACK: (Tone.WAITING, "rolled back"),
}


def build_release_row(summary: ReleaseSummary) -> ReleaseRow:
    """Build the row for an entry in a stack's history."""
    release = summary.release
    tone, state = _classify_release(release)
    rollback = f", rollback to {release.restores}" if release.kind is ReleaseKind.ROLLBACK else ""
    return ReleaseRow(
        id=release.id,
        stack=release.stack,
        number=release.number,
        title=f"Release {release.number}{rollback}",
        tone=tone,
        state=state,
        is_deployment=release.kind in (ReleaseKind.DEPLOY, ReleaseKind.ROLLBACK),
        by=summary.by,
        at=release.created_at,
        message=release.message,
        error=release.error,
        changes=tuple(
            f"{step.verb} {step.kind} {step.name}{step.text and f': {step.text}'}" for step in release.changes
        ),
        omitted_changes=summary.omitted_changes,
    )


def _classify_release(release: Release) -> tuple[Tone, str]:
    if release.kind is ReleaseKind.OUTSIDE:
        return Tone.IDLE, "outside change"
    if release.kind is ReleaseKind.ADOPTED:
        return Tone.IDLE, "adopted"
    if release.is_running:
        return Tone.BUSY, _RELEASE_PHASE_TEXTS[release.phase]
    return _RELEASE_RESULT_STYLES.get(release.result, (Tone.IDLE, release.result.value))


_TASK_TONES = {
    TaskState.RUNNING: Tone.GOOD,
    TaskState.COMPLETE: Tone.IDLE,
    TaskState.SHUTDOWN: Tone.IDLE,
    TaskState.FAILED: Tone.BAD,
    TaskState.REJECTED: Tone.BAD,
    TaskState.ORPHANED: Tone.BAD,
}


def build_task_row(view: TaskView) -> TaskRow:
    task, status = view.task, view.task.status
    state, reason = _format_enum(status.state), "" if task.reason is None else task.reason.text
    is_waiting = task.is_live and status.state <= TaskState.PENDING
    if is_stopping := not task.is_live and not status.state.is_terminal:
        state = "stopping"
    row = TaskRow(
        id=task.id,
        name=view.name,
        tone=Tone.WAITING if is_waiting else Tone.BUSY if is_stopping else _TASK_TONES.get(status.state, Tone.BUSY),
        state=state,
        service=task.service_id,
        node=task.node_id,
        revision=task.revision,
        is_live=task.is_live,
        since=(status.running_at if status.state is TaskState.RUNNING else 0.0) or status.applied_at or task.created_at,
        note=status.error or task.wait_text or (reason if is_waiting else ""),
        why=reason,
        runs=format_image_name(view.image),
        ports=format_published_ports(status),
        is_running=status.state is TaskState.RUNNING and not view.is_node_down,
    )
    if task.is_up and not task.is_healthy:
        row = evolve(row, tone=Tone.WAITING, note=status.describe_unreadiness())
    return evolve(row, tone=Tone.WAITING, state="unknown", note=NODE_DOWN_TEXT) if view.is_node_down else row


def build_node_row(view: NodeView, conditions: Sequence[Condition] = ()) -> NodeRow:
    node = view.node
    description, resources = node.description, node.description.resources
    tone, state = choose_state(conditions, *_describe_node_activity(view))
    remarks = [f"{kind} is not responding" for kind in (*description.silent, *description.stalled)]
    remarks += [f"{view.lag} log entries behind"] if view.lag >= MANAGER_LAG_ENTRIES_MAX else []
    return NodeRow(
        id=node.id,
        name=description.hostname or node.id,
        tone=tone,
        state=state,
        role="leader" if view.leader else _format_enum(node.role),
        tasks=view.tasks,
        # The leader's own agent does not connect over the network, so its status has no address.
        address=node.status.address or get_node_address(node),
        cpu_capacity=resources.nano_cpus / 1e9,
        memory_capacity_bytes=resources.memory_bytes,
        note="; ".join([*list_problem_texts(conditions), *remarks]),
        remarks=tuple(remarks),
        since=node.status.since,
    )


def _describe_node_activity(view: NodeView) -> tuple[Tone, str]:
    node = view.node
    if node.status.state is not NodeState.READY:
        return Tone.WAITING, _format_enum(node.status.state)
    if node.role is Role.MANAGER and view.reachable is False:
        return Tone.BAD, "manager unreachable"
    if node.spec.availability is Availability.ACTIVE:
        return Tone.GOOD, "ready"
    if node.spec.availability is Availability.PAUSE:
        return Tone.IDLE, "paused"
    return (Tone.BUSY, "draining") if view.tasks else (Tone.IDLE, "drained")


_EVENT_STYLES: dict[str, tuple[Tone, str]] = {
    EventAction.CREATE: (Tone.IDLE, "created"),
    EventAction.UPDATE: (Tone.BUSY, "changed"),
    EventAction.REMOVE: (Tone.IDLE, "removed"),
    EventAction.START: (Tone.GOOD, "started"),
    EventAction.COMPLETE: (Tone.IDLE, "completed"),
    EventAction.STOP: (Tone.IDLE, "stopped"),
    EventAction.FAIL: (Tone.BAD, "failed"),
    EventAction.SKIP: (Tone.WAITING, "was left out"),
    CertificateAction.ISSUE: (Tone.GOOD, "issued"),
    CertificateAction.RENEW: (Tone.GOOD, "renewed"),
    CertificateAction.SET: (Tone.GOOD, "set"),
    BackupAction.RESTORE: (Tone.GOOD, "restored"),
    BackupAction.RESTORE_FAIL: (Tone.BAD, "not restored"),
    BackupAction.CHECK: (Tone.IDLE, "checked"),
    BackupAction.CHECK_FAIL: (Tone.BAD, "failed its check"),
    BackupAction.MAINTENANCE_FAIL: (Tone.BAD, "not cleaned up"),
    VolumeAction.CONFLICT: (Tone.BAD, "has a conflict"),
    VolumeAction.RESOLVE: (Tone.GOOD, "conflict resolved"),
    VolumeAction.FOLLOW: (Tone.WAITING, "has newer data"),
    VolumeAction.FAILOVER: (Tone.BAD, "failed over"),
    VolumeAction.MOVE: (Tone.GOOD, "moved"),
    VolumeAction.ABORT: (Tone.BAD, "not moved"),
    VolumeAction.PROMOTE: (Tone.BUSY, "promoted"),
    VolumeAction.SET_ASIDE: (Tone.IDLE, "data set aside"),
}


def build_event_row(event: ClusterEvent) -> EventRow:
    """Build the row for an event. For a node's state change, the new state determines the tone."""
    tone, word = _EVENT_STYLES.get(event.action, (Tone.IDLE, event.action))
    if event.subject == EventSubject.ALERT:
        tone, word = (Tone.GOOD, "resolved") if event.action == RESOLVE_ACTION else (Tone.BAD, "fired")
    state = event.attributes.get("state.new") if event.subject == EventSubject.NODE else None
    if state is not None:
        tone, word = {"ready": Tone.GOOD, "down": Tone.BAD}.get(state, Tone.WAITING), state
    changed = (
        f"{name.removesuffix('.new')} {event.attributes.get(name.replace('.new', '.old'), 'unset')} → {value}"
        for name, value in event.attributes.items()
        if name.endswith(".new") and name != "updatestate.new"
    )
    return EventRow(
        subject=STORAGE_ID_PREFIX + event.name if event.subject == EventSubject.VOLUME else event.id,
        name=event.name,
        tone=tone,
        state=f"{event.subject} {word}",
        by=event.by,
        note="" if event.text == word else event.text or ", ".join(changed),
        at=event.at,
        is_about_task=event.subject == EventSubject.TASK,
    )


_VIEWS_BY_SUBJECT: dict[str, str] = {
    SubjectType.NODE: "nodes",
    SubjectType.VOLUME: "volumes",
    SubjectType.HOST: "routes",
    SubjectType.BACKUP: "backups",
}


def build_alert_row(id: str, health: ObjectHealth, object_row_id: str) -> AlertRow:
    tone, state = choose_state(health.conditions)
    name = f"backup of {health.name}" if health.subject == SubjectType.BACKUP else health.name
    note = "; ".join(dict.fromkeys(list_problem_texts(health.conditions)))
    view = _VIEWS_BY_SUBJECT.get(health.subject, "services")
    return AlertRow(id, name, tone, state, note, view, health.subject, object_row_id)


def _format_enum(state: Any) -> str:
    return str(state.name).lower().replace("_", " ")


def row_to_dict(row: DisplayRow) -> dict[str, Any]:
    """Convert a row to a dict of its fields, for the page."""
    return {field.name: getattr(row, field.name) for field in fields(type(row))}


def group_explanations(explanation: ServiceExplanation) -> dict[str, Any]:
    """Summarize the result of `svc why` as a JSON object. The object holds the service-wide `notes`, the `groups` of
    tasks that share an explanation, and the number of omitted groups.
    """
    groups: dict[tuple[object, ...], list[SlotExplanation]] = {}
    for slot in explanation.slots:
        groups.setdefault((slot.placed, slot.text, slot.advice, slot.nodes), []).append(slot)
    ordered = sorted(groups.values(), key=lambda slots: (slots[0].placed, -len(slots)))
    route_problems = dict.fromkeys(problem.text for route in explanation.routes for problem in route.problems)
    return {
        "notes": (*explanation.notes, *[*route_problems][:EXPLANATION_GROUPS_MAX]),
        "groups": [
            {
                "is_placed": slots[0].placed,
                "names": [slot.task.name for slot in slots[:TASK_NAMES_SHOWN_MAX]],
                "more": max(0, len(slots) - TASK_NAMES_SHOWN_MAX),
                "text": slots[0].text,
                "advice": slots[0].advice,
                "nodes": slots[0].nodes,
            }
            for slots in ordered[:EXPLANATION_GROUPS_MAX]
        ],
        "left_out": max(0, len(ordered) - EXPLANATION_GROUPS_MAX),
    }
