"""Turns the leader's stream into rows, for `swarm ui` and `swarm top`. Pure.

An object and its conditions change independently, so the latest of both are kept, and either change rebuilds the row.
"""

from __future__ import annotations

from typing import Any

from attrs import asdict, define, field

from swarm.commands.ui.incident_rows import NO_SERVERS, IncidentRow, Servers, build_incident_rows
from swarm.commands.ui.older_leaders import OlderLeaderAdapter, estimate_conditions
from swarm.commands.ui.rows import (
    AlertRow,
    NodeRow,
    ServiceRow,
    build_alert_row,
    build_event_row,
    build_node_row,
    build_release_row,
    build_service_row,
    build_task_row,
    row_to_dict,
)
from swarm.commands.ui.storage_rows import VolumeRow, build_repository_row, build_volume_row
from swarm.commands.ui.tones import list_problem_texts
from swarm.commands.ui.usage_documents import build_task_usage_document
from swarm.model.reports.conditions import ObjectHealth, SubjectType
from swarm.wire.messages.control import NodeView, ServiceView
from swarm.wire.messages.overview import SILENCE_TIMEOUT_S, STORAGE_ID_PREFIX, ClusterChanges, VolumeSummary

_ALERT_ROW_PREFIX = "alert:"


@define
class RowChanges:
    """The dashboard's node, service, volume and alert rows that changed in one update (`item`) from the leader."""

    item: ClusterChanges
    gone: list[str]
    nodes: list[NodeRow] = field(factory=list)
    services: list[ServiceRow] = field(factory=list)
    volumes: list[VolumeRow] = field(factory=list)
    alerts: list[AlertRow] = field(factory=list)
    incidents: list[IncidentRow] | None = None
    """All incidents, or None if they have not changed or the update is not complete yet."""
    has_conditions: bool = False


class LiveRows:
    """The nodes, services, volumes and conditions of one stream, by row ID."""

    def __init__(self, servers: Servers = NO_SERVERS) -> None:
        self._servers = servers
        self._adapter = OlderLeaderAdapter()
        self._has_conditions = False
        self._views: dict[str, NodeView | ServiceView | VolumeSummary] = {}
        self._health: dict[str, ObjectHealth] = {}
        self._alert_ids: set[str] = set()
        self._are_incidents_outdated = False

    def apply(self, item: ClusterChanges) -> RowChanges:
        """Return the rows that the item changes. Raises UNAVAILABLE if it shows that the leader has stepped down."""
        item = self._adapter.adapt(item)
        if item.begins:
            self._has_conditions, self._views, self._health, self._alert_ids = item.has_conditions, {}, {}, set()
        views: dict[str, NodeView | ServiceView | VolumeSummary] = {it.node.id: it for it in item.nodes}
        views.update({it.service.id: it for it in item.services})
        views.update({STORAGE_ID_PREFIX + it.view.volume.name: it for it in item.volumes})
        for id in item.gone:
            self._views.pop(id, None)
            if not self._has_conditions:
                self._health.pop(id, None)
        if self._has_conditions:
            health = {_get_row_id(it): it for it in item.conditions}
        else:
            # Key an alert by its own ID, because `item.gone` lists that ID when the alert is resolved.
            health = {
                _get_row_id(it) if it.subject == SubjectType.VOLUME else it.id: it for it in estimate_conditions(item)
            }
        self._views |= views
        self._health |= health
        changes = RowChanges(item, list(item.gone), has_conditions=self._has_conditions)
        for id in dict.fromkeys([*views, *health, *item.gone]):
            self._build_row(id, changes)
        self._are_incidents_outdated |= item.begins or bool(item.conditions)
        if self._are_incidents_outdated and not item.more:
            changes.incidents = build_incident_rows(self._health, self._servers)
            self._are_incidents_outdated = False
        return changes

    def _build_row(self, id: str, changes: RowChanges) -> None:
        conditions = self._health[id].conditions if id in self._health else ()
        if not conditions:
            self._health.pop(id, None)
        match self._views.get(id):
            case NodeView() as node:
                changes.nodes.append(build_node_row(node, conditions))
            case ServiceView() as service:
                changes.services.append(build_service_row(service, conditions))
            case VolumeSummary() as volume:
                changes.volumes.append(build_volume_row(volume, conditions))
            case None if list_problem_texts(conditions):
                self._alert_ids.add(id)
                changes.alerts.append(build_alert_row(_ALERT_ROW_PREFIX + id, self._health[id], id))
                return
        if id in self._alert_ids:
            self._alert_ids.remove(id)
            changes.gone.append(_ALERT_ROW_PREFIX + id)


def _get_row_id(health: ObjectHealth) -> str:
    if health.subject in (SubjectType.NODE, SubjectType.SERVICE):
        return health.id
    return STORAGE_ID_PREFIX + health.id if health.subject == SubjectType.VOLUME else f"{health.subject}:{health.id}"


def build_changes_document(rows: RowChanges) -> dict[str, Any]:
    """Convert an item of the leader's stream to the JSON object that the page expects."""
    changes = rows.item
    return {
        "nodes": [row_to_dict(row) for row in rows.nodes],
        "services": [row_to_dict(row) for row in rows.services],
        "tasks": [row_to_dict(build_task_row(view)) for view in changes.tasks],
        "releases": [row_to_dict(build_release_row(summary)) for summary in changes.releases],
        "events": [row_to_dict(build_event_row(event)) for event in changes.events],
        "usages": [build_task_usage_document(usage) for usage in changes.usages],
        "volumes": [asdict(row) for row in rows.volumes],
        "repositories": [asdict(build_repository_row(summary)) for summary in changes.repositories],
        "alerts": [row_to_dict(row) for row in rows.alerts],
        "incidents": None if rows.incidents is None else [asdict(row) for row in rows.incidents],
        "has_conditions": rows.has_conditions,
        "is_extended": changes.is_extended,
        "silence_timeout_s": SILENCE_TIMEOUT_S,
        "gone": rows.gone,
        "begins": changes.begins,
        "more": changes.more,
        "now": changes.now,
    }
