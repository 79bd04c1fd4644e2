"""Builds the incidents that `swarm ui` and `swarm top` display: each cause once, with its effects and steps. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeAlias

from swarm.classes import frozen
from swarm.commands.common.streams import direct_commands
from swarm.commands.ui.tones import Tone, is_problem
from swarm.model.reports.conditions import Level, ObjectHealth, Step, SubjectType
from swarm.model.reports.incidents import describe_effects, format_details, format_step_command, group_by_cause
from swarm.model.ssh import Destination

Servers: TypeAlias = Mapping[str, Destination | None]
"""The SSH destinations of the nodes, as `format_step_command` takes them."""

NO_SERVERS: Servers = {}
INCIDENTS_MAX = 50
"""The maximum number of incidents shown. The objects of the others are still listed as needing attention."""
EFFECT_LINES_MAX = 6

_VIEWS_BY_SUBJECT: dict[str, str] = {
    SubjectType.NODE: "nodes",
    SubjectType.SERVICE: "services",
    SubjectType.STACK: "stacks",
    SubjectType.VOLUME: "volumes",
    SubjectType.HOST: "routes",
    SubjectType.BACKUP: "backups",
}


@frozen
class IncidentRow:
    key: str
    text: str
    """The description of the cause."""
    tone: Tone
    view: str
    """The name of the view that lists the cause's object, or empty if there is no such view."""
    rows: tuple[str, ...]
    """The row IDs of the objects concerned, beginning with that of the cause."""
    effects: tuple[str, ...]
    steps: tuple[Step, ...]
    """The steps, with their commands as they are typed on this machine."""

    def format_lines(self) -> list[str]:
        return [self.text, *(f"  - {line}" for line in self.effects), *format_details((), self.steps)]


def build_incident_rows(health_by_row: Mapping[str, ObjectHealth], servers: Servers) -> list[IncidentRow]:
    """Return the incidents, most severe first. Conditions without a key, which an older leader sends, are ignored."""
    found = [(it, id) for id, health in health_by_row.items() for it in health.conditions if it.key and is_problem(it)]
    row_ids = {condition.key: id for condition, id in found}
    return [
        IncidentRow(
            key=it.cause.key,
            text=it.cause.text,
            tone=Tone.BAD if it.level == Level.ERROR else Tone.WAITING,
            view=_VIEWS_BY_SUBJECT.get(health_by_row[row_ids[it.cause.key]].subject, ""),
            rows=tuple(dict.fromkeys(row_ids[condition.key] for condition in (it.cause, *it.effects))),
            effects=tuple(describe_effects(it.effects, EFFECT_LINES_MAX)),
            steps=tuple(Step(step.text, _format_command(step, servers)) for step in it.cause.steps),
        )
        for it in group_by_cause(condition for condition, _ in found)[:INCIDENTS_MAX]
    ]


def _format_command(step: Step, servers: Servers) -> str:
    return direct_commands(f" {format_step_command(step, servers)}")[1:]
