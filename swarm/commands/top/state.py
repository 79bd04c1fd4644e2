"""Holds the cluster state that `swarm top` displays: rows by ID, built from the leader's stream."""

from __future__ import annotations

from collections import deque

from attrs import define, evolve, field

from swarm.commands.ui.incident_rows import IncidentRow
from swarm.commands.ui.live_rows import LiveRows
from swarm.commands.ui.rows import (
    AlertRow,
    EventRow,
    NodeRow,
    ServiceRow,
    TaskRow,
    Tone,
    build_event_row,
    build_task_row,
)
from swarm.commands.ui.storage_rows import BackupRow, VolumeRow, build_repository_row
from swarm.model.usage import TaskUsage
from swarm.wire.messages.overview import ClusterChanges

EVENTS_MAX = 1_000


@define
class TopState:
    """The cluster state that `swarm top` displays. `now` is the leader's time when it sent its most recent message."""

    services: dict[str, ServiceRow] = field(factory=dict)
    tasks: dict[str, TaskRow] = field(factory=dict)
    nodes: dict[str, NodeRow] = field(factory=dict)
    volumes: dict[str, VolumeRow] = field(factory=dict)
    repositories: dict[str, BackupRow] = field(factory=dict)
    alerts: dict[str, AlertRow] = field(factory=dict)
    incidents: list[IncidentRow] = field(factory=list)
    usages: dict[str, TaskUsage] = field(factory=dict)
    """The resource usage of tasks, by task ID."""
    events: deque[EventRow] = field(factory=lambda: deque(maxlen=EVENTS_MAX))
    now: float = 0.0
    is_whole: bool = False
    """True once the initial state has been received completely."""
    version: int = 0
    """A counter that increases with each stream item."""
    _rows: LiveRows = field(factory=LiveRows)
    _service_usages: dict[str, TaskUsage] | None = None
    """The sums of the tasks' usages by service ID, or None until they are needed."""

    def apply_changes(self, item: ClusterChanges) -> None:
        changes = self._rows.apply(item)
        item = changes.item
        known_until = 0.0
        if item.begins:
            self.services, self.tasks, self.nodes, self.is_whole = {}, {}, {}, False
            self.volumes, self.repositories, self.alerts = {}, {}, {}
        if not self.is_whole and self.events:
            known_until = self.events[-1].at  # After a reconnect, earlier events are sent again.
        self.services |= {row.id: row for row in changes.services}
        self.tasks |= {view.task.id: build_task_row(view) for view in item.tasks}
        self.nodes |= {row.id: row for row in changes.nodes}
        self.volumes |= {row.id: row for row in changes.volumes}
        self.repositories |= {row.id: row for row in map(build_repository_row, item.repositories)}
        self.alerts |= {row.id: row for row in changes.alerts}
        self.events.extend(build_event_row(event) for event in item.events if event.at > known_until)
        self.usages |= {usage.task_id: usage for usage in item.usages}
        for id in changes.gone:
            self.usages.pop(id, None)
            for rows in (self.services, self.tasks, self.nodes, self.volumes, self.repositories, self.alerts):
                rows.pop(id, None)
        if changes.incidents is not None:
            self.incidents = changes.incidents
        self._service_usages = None
        self.now = item.now
        self.version += 1
        self.is_whole = self.is_whole or not item.more

    def list_backups(self) -> list[BackupRow]:
        """Return the backups of the volumes, the cluster state and the images."""
        return [*(row for volume in self.volumes.values() for row in volume.backups), *self.repositories.values()]

    def get_usage(self, row: TaskRow | ServiceRow) -> TaskUsage | None:
        """Return the resource usage of a task or of a service's tasks, or None if none is running and measured."""
        if isinstance(row, TaskRow):
            return self.usages.get(row.id) if row.is_running else None
        if self._service_usages is None:
            self._service_usages = self._sum_usages()
        return self._service_usages.get(row.id)

    def _sum_usages(self) -> dict[str, TaskUsage]:
        sums: dict[str, TaskUsage] = {}
        for task in self.tasks.values():
            if (usage := self.get_usage(task)) is None:
                continue
            if (total := sums.get(task.service)) is not None:
                usage = evolve(
                    total, cpus=total.cpus + usage.cpus, memory_bytes=total.memory_bytes + usage.memory_bytes
                )
            sums[task.service] = usage
        return sums

    def get_node_name(self, id: str) -> str:
        """Return a node's name, or its short ID if the node is unknown. An empty ID yields ""."""
        node = self.nodes.get(id)
        return id[:12] if node is None else node.name

    def format_service_state(self, service: ServiceRow) -> str:
        """Format a service's state, including the progress of an update, as in `updating 3 of 10`."""
        if not service.update_total:
            return service.state
        slots = {
            task.name
            for task in self.tasks.values()
            if (task.service, task.revision, task.is_live, task.tone) == (service.id, service.revision, True, Tone.GOOD)
        }
        return f"{service.state} {len(slots)} of {service.update_total}"
