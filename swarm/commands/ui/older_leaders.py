"""Fills the gaps in the stream of an older leader, each of which would make an outage look healthy. Pure.

Such a leader sends no conditions, so they are estimated from the fields that it does send. New conditions never belong here.

An even older leader does not send a task again when its node goes down or returns, so the task would stay `running`.
It also keeps streaming its last state after it has lost its quorum.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import evolve

from swarm.model.alerts import AlertKind
from swarm.model.cron.runs import RunState
from swarm.model.ids import NodeId
from swarm.model.objects import Node
from swarm.model.reports.conditions import Condition, Level, ObjectHealth, SubjectType
from swarm.model.specs import Global, Replicated
from swarm.model.states import ACTIVE_UPDATE_STATES, PAUSED_UPDATE_STATES, NodeState, UpdateState
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import ServiceView, TaskView
from swarm.wire.messages.overview import ClusterChanges, VolumeSummary


class OlderLeaderAdapter:
    """The state that the client tracks from one stream: the current leader, the down nodes and the unfinished tasks."""

    def __init__(self) -> None:
        self._leader: NodeId | None = None
        self._down: set[NodeId] = set()
        self._tasks: dict[str, TaskView] = {}

    def adapt(self, item: ClusterChanges) -> ClusterChanges:
        """Return the item with `is_node_down` set, and with the tasks of the nodes that went down or returned.

        Raises UNAVAILABLE if the item shows that the leader has stepped down.
        """
        if item.is_extended:
            return item
        if item.begins:
            self._leader, self._down, self._tasks = None, set(), {}
        if any(view.node.id == self._leader and not view.leader for view in item.nodes):
            raise SwarmError(ErrorCode.UNAVAILABLE, "the manager is no longer the leader")
        self._leader = next((view.node.id for view in item.nodes if view.leader), self._leader)
        for id in (*item.gone, *(view.task.id for view in item.tasks)):
            self._tasks.pop(id, None)
        flipped = {
            view.node.id
            for view in item.nodes
            if (view.node.status.state is NodeState.DOWN) != (view.node.id in self._down)
        }
        self._down ^= flipped
        affected = [view for view in self._tasks.values() if view.task.node_id in flipped] if flipped else []
        self._tasks |= {view.task.id: view for view in item.tasks if view.task.is_on_node}
        tasks = (
            evolve(view, is_node_down=view.task.is_on_node and view.task.node_id in self._down)
            for view in (*affected, *item.tasks)
        )
        return evolve(item, tasks=tuple(tasks))


_ALERT_CONDITIONS: dict[str, tuple[SubjectType, Level, str]] = {
    AlertKind.DISK_LOW: (SubjectType.NODE, Level.WARNING, "disk nearly full"),
    AlertKind.INGRESS_DOWN: (SubjectType.NODE, Level.ERROR, "serves no routes"),
    AlertKind.RUN_MISSED: (SubjectType.SERVICE, Level.WARNING, "missed a run"),
    AlertKind.RENEWAL_FAILED: (SubjectType.HOST, Level.WARNING, "certificate renewal fails"),
    AlertKind.CERTIFICATE_EXPIRING: (SubjectType.HOST, Level.ERROR, "certificate needs renewal"),
}
"""The subject, level and label of the problems that only an alert reveals."""


def estimate_conditions(item: ClusterChanges) -> Iterator[ObjectHealth]:
    """Yield the conditions of the objects in an item. An alert counts as an object of its own."""
    for node in (view.node for view in item.nodes):
        yield ObjectHealth(SubjectType.NODE, node.id, "", tuple(_estimate_node(node)))
    for view in item.services:
        yield ObjectHealth(SubjectType.SERVICE, view.service.id, "", tuple(_estimate_service(view, item)))
    for summary in item.volumes:
        yield ObjectHealth(SubjectType.VOLUME, summary.view.volume.name, "", tuple(_estimate_volume(summary)))
    for alert in (it for it in item.alerts if it.kind in _ALERT_CONDITIONS):
        subject, level, label = _ALERT_CONDITIONS[alert.kind]
        yield ObjectHealth(subject, alert.id, alert.name, (Condition(alert.kind, level, label, alert.text),))


def _estimate_node(node: Node) -> Iterator[Condition]:
    if (state := node.status.state).is_unreachable:
        level = Level.ERROR if state is NodeState.DOWN else Level.WARNING
        yield Condition(AlertKind.NODE_DOWN, level, state.name.lower(), node.status.message)


def _estimate_service(view: ServiceView, item: ClusterChanges) -> Iterator[Condition]:
    service, is_job = view.service, not isinstance(view.service.spec.mode, Replicated | Global)
    update = None if service.update_status is None else service.update_status.state
    missing = view.desired - view.running - (0 if is_job else view.completed)
    last_run = next((run for run in reversed(service.runs) if run.number), None)
    if is_down := service.id in item.down or (missing > 0 and not is_job and not view.running):
        yield Condition(AlertKind.SERVICE_DOWN, Level.ERROR, "down")
    if update in PAUSED_UPDATE_STATES:
        yield Condition(
            "update-paused", Level.ERROR, "update paused" if update is UpdateState.PAUSED else "rollback paused"
        )
    elif service.id in item.failing and view.desired:
        yield Condition("tasks-failing", Level.ERROR, "keeps failing")
    elif last_run is not None and last_run.state is RunState.FAILED and not service.is_run_waived:
        yield Condition("job-failed", Level.ERROR, f"run {last_run.number} failed")
    elif missing > 0 and not is_down and update not in ACTIVE_UPDATE_STATES:
        yield Condition("tasks-missing", Level.WARNING, f"{missing} missing")


def _estimate_volume(summary: VolumeSummary) -> Iterator[Condition]:
    view, copies = summary.view, summary.view.volume.copies
    failures = () if view.made is None else (view.made.trouble, *(claim.trouble for claim in view.made.claims))
    if copies.recovery is not None:
        yield Condition("volume-lost", Level.ERROR, "failing over", copies.recovery.error)
    elif any(it.node_id in summary.lost_nodes for it in view.volume.homes):
        yield Condition("volume-lost", Level.ERROR, "node down", view.problem)
    elif view.problem:
        yield Condition("volume-blocked", Level.ERROR, "blocked", "; ".join(filter(None, (view.problem, view.remedy))))
    elif failure := next(filter(None, failures), None):
        yield Condition("plugin-failed", Level.ERROR, "plugin error", failure.text)
    elif summary.is_replica_overdue:
        yield Condition(AlertKind.COPY_OVERDUE, Level.WARNING, "copy overdue", view.trouble)
    elif summary.desired_replicas > sum(it.node_id not in summary.lost_nodes for it in copies.kept):
        level, label = (
            (Level.PENDING, "copying") if copies.round and not view.trouble else (Level.WARNING, "copy missing")
        )
        yield Condition("copies-missing", level, label, view.trouble)
