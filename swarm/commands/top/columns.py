"""Defines the lists of `swarm top`: their columns, their sort order, and how they fit the terminal's width."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import datetime
from enum import StrEnum
from typing import Any

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.services.tasks import format_usage
from swarm.commands.top.state import TopState
from swarm.commands.ui.rows import Tone
from swarm.model.text.quantities import format_span

COLUMN_GAP = 2
NAME_WIDTH_FRACTION = 0.35
"""The maximum fraction of the terminal's width that the name column may take."""


class TopList(StrEnum):
    """The list views that `swarm top` can show, in the order of the number keys that select them."""

    SERVICES = "services"
    TASKS = "tasks"
    NODES = "nodes"
    EVENTS = "events"


@frozen
class Column:
    """A column in a `swarm top` list.

    A `width` of 0 means that the width is variable: the name column is as wide as its content, and the last column
    takes the remaining space.
    """

    header: str
    text: Callable[[Any, TopState], str]
    width: int = 0
    order: Callable[[Any, TopState], Any] | None = None
    """The sort key, or None to sort by the column's text."""


def _format_time_of_day(timestamp: float) -> str:
    return datetime.fromtimestamp(timestamp).astimezone().strftime("%H:%M:%S")


_TONE_ORDER = (Tone.BAD, Tone.WAITING, Tone.BUSY, Tone.GOOD, Tone.IDLE)


def _get_tone_sort_key(row: Any, _: TopState) -> tuple[bool, int, str]:
    return not getattr(row, "is_outage", False), _TONE_ORDER.index(row.tone), row.state


def _get_cpu_sort_key(row: Any, state: TopState) -> float:
    usage = state.get_usage(row)
    return 1.0 if usage is None else -usage.cpus


def _get_memory_sort_key(row: Any, state: TopState) -> float:
    usage = state.get_usage(row)
    return 1.0 if usage is None else -usage.memory_bytes


_USAGE_COLUMNS = (
    Column("CPU", lambda row, picture: format_usage(picture.get_usage(row))[0], 6, _get_cpu_sort_key),
    Column("MEMORY", lambda row, picture: format_usage(picture.get_usage(row))[1], 9, _get_memory_sort_key),
)
COLUMNS: dict[TopList, Sequence[Column]] = {
    TopList.SERVICES: (
        Column("NAME", lambda row, _: row.name),
        Column("STATE", lambda row, picture: picture.format_service_state(row), 25, _get_tone_sort_key),
        Column("RUNNING", lambda row, _: f"{row.running}/{row.desired}", 9, lambda row, _: row.running),
        *_USAGE_COLUMNS,
        Column(
            "CHANGED",
            lambda row, picture: format_span(picture.now - row.changed_at, is_short=True),
            7,
            lambda row, _: -row.changed_at,
        ),
        Column("RUNS", lambda row, _: row.runs),
    ),
    TopList.TASKS: (
        Column("NAME", lambda row, _: row.name),
        Column("STATE", lambda row, _: row.state, 9, _get_tone_sort_key),
        Column(
            "FOR",
            lambda row, picture: format_span(picture.now - row.since, is_short=True),
            5,
            lambda row, _: -row.since,
        ),
        *_USAGE_COLUMNS,
        Column("NODE", lambda row, picture: picture.get_node_name(row.node), 14),
        Column("REASON", lambda row, _: row.note),
    ),
    TopList.NODES: (
        Column("NAME", lambda row, _: row.name),
        Column("STATE", lambda row, _: row.state, 19, _get_tone_sort_key),
        Column("ROLE", lambda row, _: row.role, 7),
        Column("TASKS", lambda row, _: str(row.tasks), 5, lambda row, _: row.tasks),
        Column("ADDRESS", lambda row, _: row.address, 15),
        Column("NOTE", lambda row, _: row.note),
    ),
    TopList.EVENTS: (
        Column("TIME", lambda row, _: _format_time_of_day(row.at), 8, lambda row, _: row.at),
        Column("NAME", lambda row, _: row.name),
        Column("WHAT", lambda row, _: row.state, 16),
        Column("BY", lambda row, _: row.by, 10),
        Column("WHY", lambda row, _: row.note),
    ),
}


def compute_widths(columns: Sequence[Column], names: Sequence[str], total_width: int) -> list[int]:
    """Return the width of each column so that a line fits in `total_width`. Columns that do not fit get 0 and are omitted."""
    longest = max(map(output.measure_width, names), default=0)
    widths = [column.width or min(longest, int(total_width * NAME_WIDTH_FRACTION)) for column in columns]
    # Any header may be followed by the arrow that marks the sort order.
    widths = [max(width, len(column.header) + 1) for column, width in zip(columns, widths, strict=True)]
    widths[-1] = 0
    widths[-1] = total_width - sum(widths) - COLUMN_GAP * (len(widths) - 1)
    for index, width in enumerate(widths):
        fitted = min(width, total_width)
        widths[index] = max(0, fitted) if not index or fitted > len(columns[index].header) else 0
        total_width -= max(0, fitted) + COLUMN_GAP
    return widths


def fit_text(text: str, width: int) -> str:
    """Truncate or pad `text` to exactly `width` terminal columns, with control characters escaped."""
    text = output.sanitize(text)
    if output.measure_width(text) > width:
        while text and output.measure_width(text) >= width:
            text = text[: width - 1] if len(text) > width else text[:-1]
        text += "…" if width else ""
    return text + " " * (width - output.measure_width(text))
