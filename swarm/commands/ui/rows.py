"""The rows that `swarm ui` and `swarm top` show, from what the leader sends. Pure.

A row has the words that a person reads, so that both show the same, and a `tone`, which says how much attention it needs.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Any, TypeAlias

from attrs import fields, frozen

from swarm.commands.common.output import size
from swarm.commands.services.tasks import cpu_text, open_ports_text
from swarm.commands.tables import mode_name, ports_text, runs_text
from swarm.model.image import image_name
from swarm.model.states import HALTED, UNDER_WAY, Availability, NodeState, Role, TaskState, UpdateState
from swarm.model.usage import TaskUsage
from swarm.plan.cluster_events import Action, ClusterEvent, Subject
from swarm.plan.volumes.events import VolumeAction
from swarm.wire.messages.control import NodeView, ServiceView, ServiceWhy, SlotWhy, TaskView
from swarm.wire.messages.overview import ClusterChanges

LAG_MAX = 1_000
"""Log entries that a manager may be behind before it counts as slow."""

COMMAND_LENGTH_MAX = 1_000
"""Characters of a command that are shown with a service's details."""
NAMES_MAX = 5
"""Tasks that a group names. The others are counted."""
GROUPS_MAX = 50
"""Groups that are shown, those that wait first."""


class Tone(StrEnum):
    """How much attention a row needs."""

    GOOD = "good"
    BUSY = "busy"
    """Something is under way."""
    WAITING = "waiting"
    """Something is missing, and may come by itself."""
    BAD = "bad"
    IDLE = "idle"
    """Ended, stopped or paused as wanted."""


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
    """The last update, in words; empty if there was none."""
    update_total: int
    """Slots that an update under way replaces; otherwise 0."""
    note: str
    runs: str
    ports: str
    changed_at: float


@frozen
class TaskRow:
    id: str
    name: str
    tone: Tone
    state: str
    service: str
    """ID of its service."""
    node: str
    """ID of its node; empty while it has none."""
    revision: int
    is_live: bool
    since: float
    note: str
    """Why it failed, or what it waits for."""
    why: str
    """Why it was created, or is where it is."""
    runs: str
    ports: str


@frozen
class NodeRow:
    id: str
    name: str
    tone: Tone
    state: str
    role: str
    tasks: int
    address: str
    cpus: float
    memory: str
    note: str
    since: float


@frozen
class EventRow:
    """Something that has happened."""

    subject: str
    """ID of the service, task, node, network or file."""
    name: str
    tone: Tone
    state: str
    """What happened, as in `service updated`."""
    by: str
    note: str
    at: float


Row: TypeAlias = ServiceRow | TaskRow | NodeRow | EventRow


def service_rows(item: ClusterChanges) -> list[ServiceRow]:
    return [service_row(view, is_failing=view.service.id in item.failing) for view in item.services]


def service_row(view: ServiceView, *, is_failing: bool = False) -> ServiceRow:
    """The row of a service. `is_failing` is set if its tasks fail again and again."""
    service = view.service
    status = service.update_status
    update = UpdateState.UNKNOWN if status is None else status.state
    tone, state = _service_state(view, update, is_failing=is_failing)
    return ServiceRow(
        id=service.id,
        name=service.spec.name,
        tone=tone,
        state=state,
        mode=mode_name(service.spec.mode),
        running=view.running,
        desired=view.desired,
        completed=view.completed,
        revision=service.revision,
        update="" if status is None else status.message or _words(update),
        update_total=status.total if status is not None and update in UNDER_WAY else 0,
        note=view.set_aside,
        runs=runs_text(service.spec, COMMAND_LENGTH_MAX),
        ports=ports_text(service.spec),
        changed_at=service.updated_at or service.created_at,
    )


def _service_state(view: ServiceView, update: UpdateState, *, is_failing: bool) -> tuple[Tone, str]:
    is_job = mode_name(view.service.spec.mode).endswith("-job")
    if view.set_aside:
        return Tone.BAD, "set aside"
    if update in HALTED:
        return Tone.BAD, "update paused" if update is UpdateState.PAUSED else "rollback paused"
    if update in UNDER_WAY:
        return Tone.BUSY, "updating" if update is UpdateState.UPDATING else "rolling back"
    if is_failing and view.desired:
        return Tone.BAD, "keeps failing"
    missing = view.desired - view.running - (0 if is_job else view.completed)
    if missing > 0:
        return Tone.WAITING, f"{missing} missing"
    if not view.running and (view.completed or not view.desired):
        return Tone.IDLE, "completed" if view.completed else "stopped"
    return (Tone.BUSY, "working") if is_job else (Tone.GOOD, "running")


_TASK_TONES = {
    TaskState.RUNNING: Tone.GOOD,
    TaskState.COMPLETE: Tone.IDLE,
    TaskState.SHUTDOWN: Tone.IDLE,
    TaskState.FAILED: Tone.BAD,
    TaskState.REJECTED: Tone.BAD,
    TaskState.ORPHANED: Tone.BAD,
}


def task_row(view: TaskView) -> TaskRow:
    task, status = view.task, view.task.status
    state, why = _words(status.state), "" if task.reason is None else task.reason.text
    is_waiting = task.is_live and status.state <= TaskState.PENDING
    if not task.is_live and not status.state.is_terminal:
        state = "stopping"
    is_stopping = state == "stopping"
    return TaskRow(
        id=task.id,
        name=view.name,
        tone=Tone.WAITING if is_waiting else Tone.BUSY if is_stopping else _TASK_TONES.get(status.state, Tone.BUSY),
        state=state,
        service=task.service_id,
        node=task.node_id,
        revision=task.revision,
        is_live=task.is_live,
        since=(status.running_at if status.state is TaskState.RUNNING else 0.0) or status.applied_at or task.created_at,
        note=status.error or task.wait_text or (why if is_waiting else ""),
        why=why,
        runs=image_name(view.image),
        ports=open_ports_text(status),
    )


def node_row(view: NodeView) -> NodeRow:
    node = view.node
    found, resources = node.description, node.description.resources
    tone, state = _node_state(view)
    notes = [node.status.message if node.status.state is not NodeState.READY else ""]
    notes += [f"{kind} does not answer" for kind in found.silent]
    notes += [f"{view.lag} log entries behind"] if view.lag >= LAG_MAX else []
    return NodeRow(
        id=node.id,
        name=found.hostname or node.id,
        tone=tone,
        state=state,
        role="leader" if view.leader else _words(node.role),
        tasks=view.tasks,
        address=node.status.address,
        cpus=resources.nano_cpus / 1e9,
        memory=size(resources.memory_bytes) if resources.memory_bytes else "",
        note="; ".join(filter(None, notes)),
        since=node.status.since,
    )


def _node_state(view: NodeView) -> tuple[Tone, str]:
    node = view.node
    if node.status.state is not NodeState.READY:
        return (Tone.BAD if node.status.state is NodeState.DOWN else Tone.WAITING), _words(node.status.state)
    if node.role is Role.MANAGER and view.reachable is False:
        return Tone.BAD, "manager unreachable"
    if node.spec.availability is Availability.ACTIVE:
        return Tone.GOOD, "ready"
    if node.spec.availability is Availability.PAUSE:
        return Tone.IDLE, "paused"
    return (Tone.BUSY, "draining") if view.tasks else (Tone.IDLE, "drained")


_HAPPENED: dict[str, tuple[Tone, str]] = {
    Action.CREATE: (Tone.IDLE, "created"),
    Action.UPDATE: (Tone.BUSY, "changed"),
    Action.REMOVE: (Tone.IDLE, "removed"),
    Action.START: (Tone.GOOD, "started"),
    Action.COMPLETE: (Tone.IDLE, "completed"),
    Action.STOP: (Tone.IDLE, "stopped"),
    Action.FAIL: (Tone.BAD, "failed"),
    Action.SKIP: (Tone.WAITING, "was left out"),
    VolumeAction.CONFLICT: (Tone.BAD, "has a conflict"),
    VolumeAction.RESOLVE: (Tone.GOOD, "conflict resolved"),
    VolumeAction.FOLLOW: (Tone.WAITING, "has newer data"),
    VolumeAction.FAILOVER: (Tone.BAD, "failed over"),
    VolumeAction.MOVE: (Tone.GOOD, "moved"),
    VolumeAction.ABORT: (Tone.BAD, "not moved"),
    VolumeAction.PROMOTE: (Tone.BUSY, "promoted"),
    VolumeAction.SET_ASIDE: (Tone.IDLE, "data set aside"),
}


def event_row(event: ClusterEvent) -> EventRow:
    """The row of an event. A node's state says how bad a change is."""
    tone, word = _HAPPENED.get(event.action, (Tone.IDLE, event.action))
    state = event.attributes.get("state.new") if event.subject == Subject.NODE else None
    if state is not None:
        tone, word = {"ready": Tone.GOOD, "down": Tone.BAD}.get(state, Tone.WAITING), state
    changed = (
        f"{name.removesuffix('.new')} {event.attributes.get(name.replace('.new', '.old'), 'unset')} → {value}"
        for name, value in event.attributes.items()
        if name.endswith(".new") and name != "updatestate.new"
    )
    return EventRow(
        subject=event.id,
        name=event.name,
        tone=tone,
        state=f"{event.subject} {word}",
        by=event.by,
        note="" if event.text == word else event.text or ", ".join(changed),
        at=event.at,
    )


def usage_fields(usage: TaskUsage) -> dict[str, Any]:
    """What a task uses, as the page gets it."""
    return {
        "id": usage.task_id,
        "cpus": usage.cpus,
        "cpu": cpu_text(usage.cpus),
        "memory_bytes": usage.memory_bytes,
        "memory": size(usage.memory_bytes),
    }


def _words(state: Any) -> str:
    return str(state.name).lower().replace("_", " ")


def as_dict(row: Row) -> dict[str, Any]:
    """A row for the page, by field."""
    return {field.name: getattr(row, field.name) for field in fields(type(row))}


def page_changes(item: ClusterChanges) -> dict[str, Any]:
    """An item of the leader's stream, as the page gets it."""
    return {
        "nodes": [as_dict(node_row(view)) for view in item.nodes],
        "services": [as_dict(row) for row in service_rows(item)],
        "tasks": [as_dict(task_row(view)) for view in item.tasks],
        "events": [as_dict(event_row(event)) for event in item.events],
        "usages": [usage_fields(usage) for usage in item.usages],
        "gone": item.gone,
        "begins": item.begins,
        "more": item.more,
        "now": item.now,
    }


def grouped(why: ServiceWhy) -> dict[str, Any]:
    """The answer of `svc why`: `notes` on the whole service, `groups` of tasks with the same explanation, and how many groups
    were left out."""
    groups: dict[tuple[object, ...], list[SlotWhy]] = {}
    for slot in why.slots:
        groups.setdefault((slot.placed, slot.text, slot.advice, slot.nodes), []).append(slot)
    ordered = sorted(groups.values(), key=lambda slots: (slots[0].placed, -len(slots)))
    return {
        "notes": why.notes,
        "groups": [
            {
                "is_placed": slots[0].placed,
                "names": [slot.task.name for slot in slots[:NAMES_MAX]],
                "more": max(0, len(slots) - NAMES_MAX),
                "text": slots[0].text,
                "advice": slots[0].advice,
                "nodes": slots[0].nodes,
            }
            for slots in ordered[:GROUPS_MAX]
        ],
        "left_out": max(0, len(ordered) - GROUPS_MAX),
    }
