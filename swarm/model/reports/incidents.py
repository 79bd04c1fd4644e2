"""Groups conditions by their cause, and formats the result for display. Pure.

An *incident* is a condition that nothing else explains, together with the conditions that it causes. The leader finds
the causes (`plan/conditions/causes.py`), and clients only group by them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import count
from shlex import quote
from typing import Generic, Protocol, TypeVar

from swarm.classes import frozen
from swarm.model.reports.conditions import RECOVERING_LABEL, Effect, Level, Step, SubjectType
from swarm.model.ssh import Destination

INCIDENT_LINES_MAX = 12
"""The target length of an incident in lines. It has room for a cause, its effects and three steps."""
NAMES_PER_EFFECT_MAX = 6
_LEVEL_ORDER: dict[str, int] = {level: index for index, level in enumerate(Level)}


class Report(Protocol):
    """A condition, or a finding of `swarm doctor`. `Condition` documents the fields."""

    @property
    def level(self) -> str: ...
    @property
    def text(self) -> str: ...
    @property
    def key(self) -> str: ...
    @property
    def cause(self) -> str: ...
    @property
    def effect(self) -> Effect | None: ...


R = TypeVar("R", bound=Report)


@frozen
class Incident(Generic[R]):
    """A cause and its effects, most severe first."""

    cause: R
    effects: tuple[R, ...] = ()

    @property
    def level(self) -> str:
        """The most severe level of the cause and its effects."""
        return min((self.cause, *self.effects), key=_get_rank).level


def group_by_cause(reports: Iterable[R]) -> list[Incident[R]]:
    """Return the incidents, most severe first. Within a level, those that are over come last, backups come before them,
    and incidents with more effects come first.

    Each report is in exactly one incident. A report whose cause is missing or has a cause of its own is an incident by
    itself, because the objects are evaluated at slightly different times.
    """
    ordered = sorted(reports, key=_get_rank)
    positions = {it.key: index for index, it in reversed(list(enumerate(ordered))) if it.key and not it.cause}
    groups: dict[int, list[R]] = {index: [] for index, it in enumerate(ordered) if it.cause not in positions}
    for report in ordered:
        if report.cause in positions:
            groups[positions[report.cause]].append(report)
    incidents = [Incident(ordered[index], tuple(effects)) for index, effects in groups.items()]
    return sorted(incidents, key=_get_order)


def _get_order(incident: Incident[R]) -> tuple[int, bool, bool, int]:
    effect = incident.cause.effect
    is_over = effect is not None and effect.state == RECOVERING_LABEL
    is_backup = effect is not None and effect.noun == SubjectType.BACKUP
    return min(map(_get_rank, (incident.cause, *incident.effects))), is_over, is_backup, -len(incident.effects)


def _get_rank(report: Report) -> int:
    return _LEVEL_ORDER.get(report.level, _LEVEL_ORDER[Level.WARNING])


def describe_effects(effects: Iterable[Report], lines_max: int = INCIDENT_LINES_MAX) -> list[str]:
    """Return lines such as `services db, redis: down`. Each object appears once, with its first effect."""
    names: dict[tuple[str, str], list[str]] = {}
    seen: set[tuple[str, str]] = set()
    for report in effects:
        if (effect := report.effect) is None:
            names.setdefault(("", report.text), [])
        elif (effect.noun, effect.name) not in seen:
            seen.add((effect.noun, effect.name))
            names.setdefault((effect.noun, effect.state), []).append(effect.name)
    lines = [f"{_format_objects(noun, them)}: {state}" if them else state for (noun, state), them in names.items()]
    if len(lines) > lines_max:
        lines[lines_max - 1 :] = [f"and {len(lines) - lines_max + 1} more effects"]
    return lines


def _format_objects(noun: str, names: Sequence[str]) -> str:
    rest = len(names) - NAMES_PER_EFFECT_MAX
    listed = ", ".join(sorted(names)[:NAMES_PER_EFFECT_MAX]) + (f" and {rest} more" if rest > 0 else "")
    return f"{noun}{'s' if len(names) > 1 else ''} {listed}"


def format_step_command(step: Step, servers: Mapping[str, Destination | None] = {}) -> str:
    """Return a step's command as it is typed on a workstation.

    `servers` has the known SSH destinations by node name. None stands for the machine that the reader is on.
    """
    if not step.on or not step.command or (server := servers.get(step.on, Destination(step.on, "root"))) is None:
        return step.command
    command = step.command
    if server.user not in ("", "root"):
        is_simple = all(quote(word) == word for word in command.split(" "))
        command = f"sudo {command}" if is_simple else f"sudo sh -c {quote(command)}"
    port = f"-p {server.port} " if server.port else ""
    # A node chooses its own name, and `ssh` may pass a host name to a shell.
    host = "".join(char if char.isalnum() or char in "._-:+" else "_" for char in server.host)
    # `USER@HOST` would not survive a chat message, in which each `@` is escaped.
    user = f"-l {quote(server.user)} " if server.user else ""
    return f"ssh -t {port}{user}{quote(host.lstrip('-') or '_')} {quote(command)}"


def format_details(
    effects: Iterable[Report], steps: Sequence[Step], servers: Mapping[str, Destination | None] = {}
) -> list[str]:
    """Return the indented lines that follow a cause: its effects, and then the steps with their commands."""
    lines: list[str] = []
    numbers, is_list = count(1), sum(bool(step.text) for step in steps) > 1
    for step in steps:
        if step.text:
            lines.append(f"  {next(numbers)}. {step.text}" if is_list else f"  {step.text}")
        if step.command:
            lines.append(f"     {format_step_command(step, servers)}")
    room = max(2, INCIDENT_LINES_MAX - 1 - len(lines))
    return [*(f"  - {line}" for line in describe_effects(effects, room)), *lines]
