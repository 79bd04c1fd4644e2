"""The lists of `swarm top`: their columns, how they sort, and how they fit into the width of a terminal. Pure."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import datetime
from enum import StrEnum
from typing import Any

from attrs import frozen

from swarm.commands.common import output
from swarm.commands.services.tasks import usage_texts
from swarm.commands.top.state import Picture
from swarm.commands.ui.rows import Tone

GAP = 2
NAME_SHARE = 0.35
"""The part of the width that names may take."""


class List(StrEnum):
    """What can be listed, in the order of their keys."""

    SERVICES = "services"
    TASKS = "tasks"
    NODES = "nodes"
    EVENTS = "events"


@frozen
class Column:
    """A column. `width` 0 stands for the name, which is as wide as needed, or for the last column, which gets the rest."""

    header: str
    text: Callable[[Any, Picture], str]
    width: int = 0
    order: Callable[[Any, Picture], Any] | None = None
    """What to sort by, if not by the text."""


def short_age(now: float, then: float) -> str:
    """`8s`, `3m`, `2h` or `5d`."""
    seconds = max(0, int(now - then))
    for unit, length in (("d", 86_400), ("h", 3_600), ("m", 60)):
        if seconds >= 2 * length:
            return f"{seconds // length}{unit}"
    return f"{seconds}s"


def _clock(at: float) -> str:
    return datetime.fromtimestamp(at).astimezone().strftime("%H:%M:%S")


_TONES = (Tone.BAD, Tone.WAITING, Tone.BUSY, Tone.GOOD, Tone.IDLE)


def _by_tone(row: Any, _: Picture) -> tuple[int, str]:
    return _TONES.index(row.tone), row.state


def _by_cpu(row: Any, picture: Picture) -> float:
    usage = picture.usage_of(row)
    return 1.0 if usage is None else -usage.cpus


def _by_memory(row: Any, picture: Picture) -> float:
    usage = picture.usage_of(row)
    return 1.0 if usage is None else -usage.memory_bytes


COLUMNS: dict[List, Sequence[Column]] = {
    List.SERVICES: (
        Column("NAME", lambda row, _: row.name),
        Column("STATE", lambda row, picture: picture.state_of(row), 20, _by_tone),
        Column("RUNNING", lambda row, _: f"{row.running}/{row.desired}", 9, lambda row, _: row.running),
        Column(
            "CHANGED", lambda row, picture: short_age(picture.now, row.changed_at), 7, lambda row, _: -row.changed_at
        ),
        Column("RUNS", lambda row, _: row.runs),
    ),
    List.TASKS: (
        Column("NAME", lambda row, _: row.name),
        Column("STATE", lambda row, _: row.state, 9, _by_tone),
        Column("FOR", lambda row, picture: short_age(picture.now, row.since), 5, lambda row, _: -row.since),
        Column("CPU", lambda row, picture: usage_texts(picture.usage_of(row))[0], 6, _by_cpu),
        Column("MEMORY", lambda row, picture: usage_texts(picture.usage_of(row))[1], 9, _by_memory),
        Column("NODE", lambda row, picture: picture.node_name(row.node), 14),
        Column("REASON", lambda row, _: row.note),
    ),
    List.NODES: (
        Column("NAME", lambda row, _: row.name),
        Column("STATE", lambda row, _: row.state, 19, _by_tone),
        Column("ROLE", lambda row, _: row.role, 7),
        Column("TASKS", lambda row, _: str(row.tasks), 5, lambda row, _: row.tasks),
        Column("ADDRESS", lambda row, _: row.address, 15),
        Column("NOTE", lambda row, _: row.note),
    ),
    List.EVENTS: (
        Column("TIME", lambda row, _: _clock(row.at), 8, lambda row, _: row.at),
        Column("NAME", lambda row, _: row.name),
        Column("WHAT", lambda row, _: row.state, 16),
        Column("BY", lambda row, _: row.by, 10),
        Column("WHY", lambda row, _: row.note),
    ),
}


def widths(columns: Sequence[Column], names: Sequence[str], room: int) -> list[int]:
    """The width of each column, so that the line fits into `room`. Columns without room get 0, and are left out."""
    longest = max(map(output.columns, names), default=0)
    found = [column.width or min(max(longest, 4), int(room * NAME_SHARE)) for column in columns]
    found[-1] = 0
    found[-1] = room - sum(found) - GAP * (len(found) - 1)
    for at, width in enumerate(found):
        found[at] = max(0, min(width, room))
        room -= found[at] + GAP
    return found


def cut(text: str, width: int) -> str:
    """The text in exactly this many terminal columns, with nothing that controls the terminal."""
    text = output.plain(text)
    if output.columns(text) > width:
        while text and output.columns(text) >= width:
            text = text[: width - 1] if len(text) > width else text[:-1]
        text += "…" if width else ""
    return text + " " * (width - output.columns(text))
