"""Defines the severities of the rows that `swarm ui` and `swarm top` display."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum

from swarm.model.reports.conditions import Condition, Level


class Tone(StrEnum):
    """The severity of a row, which determines its color and sort order."""

    GOOD = "good"
    BUSY = "busy"
    """An operation is in progress."""
    WAITING = "waiting"
    """The object is waiting for something that is missing, and may recover without intervention."""
    BAD = "bad"
    IDLE = "idle"
    """The object has finished, or is stopped or paused on purpose."""


_TONES_BY_LEVEL: dict[str, Tone] = {Level.ERROR: Tone.BAD, Level.PENDING: Tone.BUSY}


def choose_state(conditions: Sequence[Condition], tone: Tone = Tone.GOOD, activity: str = "") -> tuple[Tone, str]:
    """Return the tone and the state text of a row, given its conditions, most severe first.

    `tone` and `activity` describe what the object is doing. Conditions replace them, unless the activity is an operation
    in progress or a fault. Suggestions do not affect the state.
    """
    shown = [it for it in conditions if it.level != Level.SUGGESTION]
    if not shown:
        return tone, activity
    labels = [it.label for it in shown] + ([activity] if tone in (Tone.BUSY, Tone.BAD) else [])
    worst = tone if tone is Tone.BAD else _TONES_BY_LEVEL.get(shown[0].level, Tone.WAITING)
    return worst, ", ".join(dict.fromkeys(labels))


def is_problem(condition: Condition) -> bool:
    """Return True unless the condition is a suggestion or pending."""
    return condition.level not in (Level.SUGGESTION, Level.PENDING)


def list_problem_texts(conditions: Sequence[Condition]) -> list[str]:
    """Return the descriptions of the problems."""
    return [it.text for it in conditions if it.text and is_problem(it)]
