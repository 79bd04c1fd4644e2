"""The cluster as `swarm top` knows it: rows by id, from the leader's stream. Pure."""

from __future__ import annotations

from collections import deque

from attrs import define, field

from swarm.commands.ui.rows import (
    EventRow,
    NodeRow,
    ServiceRow,
    TaskRow,
    Tone,
    event_row,
    node_row,
    service_rows,
    task_row,
)
from swarm.model.usage import TaskUsage
from swarm.wire.messages.overview import ClusterChanges

EVENTS_MAX = 1_000


@define
class Picture:
    """Everything that can be shown. `now` is the leader's clock when it last sent something."""

    services: dict[str, ServiceRow] = field(factory=dict)
    tasks: dict[str, TaskRow] = field(factory=dict)
    nodes: dict[str, NodeRow] = field(factory=dict)
    usages: dict[str, TaskUsage] = field(factory=dict)
    """What tasks use, by ID."""
    events: deque[EventRow] = field(factory=lambda: deque(maxlen=EVENTS_MAX))
    now: float = 0.0
    is_whole: bool = False
    """False while the first items are still arriving."""
    version: int = 0
    """Grows with each item."""

    def take(self, item: ClusterChanges) -> None:
        known_until = 0.0
        if item.begins:
            self.services, self.tasks, self.nodes, self.is_whole = {}, {}, {}, False
        if not self.is_whole and self.events:
            known_until = self.events[-1].at  # earlier events are sent again
        self.services |= {row.id: row for row in service_rows(item)}
        self.tasks |= {view.task.id: task_row(view) for view in item.tasks}
        self.nodes |= {view.node.id: node_row(view) for view in item.nodes}
        self.events.extend(event_row(event) for event in item.events if event.at > known_until)
        self.usages |= {usage.task_id: usage for usage in item.usages}
        for id in item.gone:
            self.usages.pop(id, None)
            for rows in (self.services, self.tasks, self.nodes):
                rows.pop(id, None)
        self.now = item.now
        self.version += 1
        self.is_whole = self.is_whole or not item.more

    def usage_of(self, task: TaskRow) -> TaskUsage | None:
        """What a task uses; None if it does not run, or nobody knows."""
        return self.usages.get(task.id) if task.tone is Tone.GOOD else None

    def node_name(self, id: str) -> str:
        """The name of a node; empty for none."""
        node = self.nodes.get(id)
        return id[:12] if node is None else node.name

    def state_of(self, service: ServiceRow) -> str:
        """A service's state, with the progress of an update: `updating 3 of 10`."""
        if not service.update_total:
            return service.state
        slots = {
            task.name
            for task in self.tasks.values()
            if (task.service, task.revision, task.is_live, task.tone) == (service.id, service.revision, True, Tone.GOOD)
        }
        return f"{service.state} {len(slots)} of {service.update_total}"
