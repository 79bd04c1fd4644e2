"""Renders the `swarm top` screen and handles key presses. This module performs no I/O: it takes the cluster state and
key presses as input, and returns the lines to display.
"""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Sequence
from enum import Enum, auto
from typing import Any

from attrs import define, field

from swarm.commands.top.columns import COLUMN_GAP, COLUMNS, TopList, compute_widths, fit_text
from swarm.commands.top.state import TopState
from swarm.commands.ui.rows import Tone
from swarm.model.reports.conditions import SubjectType
from swarm.model.text.quantities import pluralize

RESET, BOLD, DIM, REVERSE = "\x1b[0m", "\x1b[1m", "\x1b[2m", "\x1b[7m"
TONE_COLORS = {
    Tone.GOOD: "\x1b[32m",
    Tone.BUSY: "\x1b[36m",
    Tone.WAITING: "\x1b[33m",
    Tone.BAD: "\x1b[31m",
    Tone.IDLE: DIM,
}
LIVE_STATUS = "live"
LIST_KEY_HELP = "1-4 lists  / filter  s sort  r reverse  ↑↓ Enter details  q quit"
DETAILS_KEY_HELP = "↑↓ scroll  Esc back  q quit"
FILTER_KEY_HELP = "Enter keep  Esc clear"
NON_ROW_LINE_COUNT = 4
"""The number of screen lines that are not rows: the tabs, the alerts, the header and the key help."""


class KeyAction(Enum):
    """The action that the caller must take after a key press."""

    NOTHING = auto()
    QUIT = auto()
    DETAILS = auto()
    """Fetch the details of `Screen.row` and store them in `Screen.details`."""


@define
class Screen:
    picture: TopState = field(factory=TopState)
    status: str = "connecting"
    """A description of the state of the connection to the cluster."""
    has_colour: bool = True
    listed: TopList = TopList.SERVICES
    sorts: dict[TopList, tuple[int, bool]] = field(
        factory=lambda: {TopList.SERVICES: (1, False), TopList.NODES: (1, False), TopList.EVENTS: (0, True)}
    )
    """Each list's sort column, and whether it sorts descending. By default, unhealthy services and nodes come first."""
    filter: str = ""
    is_typing: bool = False
    active: int = 0
    first: int = 0
    """The index of the first visible row, or of the first visible line of the details."""
    details: Sequence[str] | None = None
    _height: int = 24
    _held: object = None
    """The identity of the row that the user selected. It keeps the same row selected when the list changes."""
    _known: tuple[object, list[Any]] = (None, [])
    """The cached value of `rows`, and the inputs it was computed from."""

    # --- keys ------------------------------------------------------------------------------------------------------
    def handle_key(self, key: str) -> KeyAction:
        """Handle a key press, and return what the caller must do next."""
        if self.is_typing:
            self._edit_filter(key)
            return KeyAction.NOTHING
        page = max(1, self._height - NON_ROW_LINE_COUNT - 1)
        moves = {
            "up": -1,
            "k": -1,
            "down": 1,
            "j": 1,
            "pageup": -page,
            "pagedown": page,
            "home": -(10**9),
            "end": 10**9,
        }
        if key == "q":
            return KeyAction.QUIT
        if key in moves:
            self._move_selection(moves[key])
        elif self.details is not None:
            if key in ("escape", "enter", "left"):
                self.details, self.first = None, 0
        elif key in ("1", "2", "3", "4"):
            self.listed = tuple(TopList)[int(key) - 1]
            self._scroll_to_top()
        elif key == "/":
            self.is_typing = True
        elif key == "escape":
            self.filter = ""
        elif key in ("s", "r"):
            column, down = self.sorts.get(self.listed, (0, False))
            self.sorts[self.listed] = (
                ((column + 1) % len(COLUMNS[self.listed]), False) if key == "s" else (column, not down)
            )
        elif key == "enter" and self.row is not None:
            self._track_selection()
            self.details, self.first = ("loading",), 0
            return KeyAction.DETAILS
        return KeyAction.NOTHING

    def _edit_filter(self, key: str) -> None:
        if key in ("enter", "escape"):
            self.is_typing = False
            self.filter = self.filter if key == "enter" else ""
        elif key == "backspace":
            self.filter = self.filter[:-1]
        elif len(key) == 1:
            self.filter += key
        self._scroll_to_top()

    def _scroll_to_top(self) -> None:
        self.active, self.first, self._held = 0, 0, None

    def _move_selection(self, offset: int) -> None:
        if self.details is not None:
            self.first = max(0, self.first + offset)
        else:
            self._track_selection()
            self.active = max(0, min(len(self.rows) - 1, self.active + offset))
            self._held = _get_row_identity(self.row)

    def _track_selection(self) -> None:
        if self._held is not None and _get_row_identity(self.row) != self._held:
            matches = (index for index, row in enumerate(self.rows) if _get_row_identity(row) == self._held)
            self.active = next(matches, self.active)

    # --- rows ------------------------------------------------------------------------------------------------------
    @property
    def row(self) -> Any:
        """The selected row, or None if the list is empty."""
        rows = self.rows
        return rows[min(self.active, len(rows) - 1)] if rows else None

    @property
    def rows(self) -> list[Any]:
        """The sorted rows that contain every word of the filter. Replaced tasks are listed only when a filter is set."""
        sort = self.sorts.get(self.listed, (0, False))
        made_from = (self.picture.version, self.listed, self.filter, sort)
        if self._known[0] != made_from:
            self._known = made_from, self._filter_and_sort_rows(*sort)
        return self._known[1]

    def _filter_and_sort_rows(self, column_index: int, is_descending: bool) -> list[Any]:
        picture, words = self.picture, self.filter.casefold().split()
        columns = COLUMNS[self.listed]
        candidates: Any = (
            picture.events if self.listed is TopList.EVENTS else getattr(picture, self.listed.value).values()
        )
        rows = [row for row in candidates if words or getattr(row, "is_live", True)]
        if words:
            texts = (" ".join(column.text(row, picture) for column in columns).casefold() for row in rows)
            rows = [row for row, text in zip(rows, texts, strict=True) if all(word in text for word in words)]
        column = columns[column_index]
        rows.sort(key=lambda row: _get_natural_sort_key(row.name))
        if column_index or column.header != "NAME":
            order = column.order or (lambda row, picture: column.text(row, picture).casefold())
            rows.sort(key=lambda row: order(row, picture))
        return rows[::-1] if is_descending else rows

    # --- drawing ---------------------------------------------------------------------------------------------------
    def draw(self, width: int, height: int) -> list[str]:
        """Return the screen as exactly `height` lines, none wider than `width`."""
        self._height = height
        row_count = max(1, height - NON_ROW_LINE_COUNT)
        body = self._draw_details(width, row_count) if self.details is not None else self._draw_table(width, row_count)
        lines = [self._draw_title(width), self._draw_alerts(width), *body]
        lines += [""] * (height - 1 - len(lines))
        return [*lines[: height - 1], self._draw_key_help(width)]

    def _draw_title(self, width: int) -> str:
        picture = self.picture
        live = sum(task.is_live for task in picture.tasks.values())
        counts = {TopList.SERVICES: len(picture.services), TopList.TASKS: live, TopList.NODES: len(picture.nodes)}
        line, remaining = "", width
        for number, name in enumerate(TopList, 1):
            text = f" {number} {name.value}" + (f" {counts[name]} " if name in counts else " ")
            text = fit_text(text, min(len(text), remaining))
            remaining -= len(text)
            line += f"{REVERSE}{text}{RESET}" if name is self.listed else text
        status = self.status.partition(":")[0]  # the next line has the reason
        return f"{line}{DIM}{fit_text(status.rjust(remaining - 1), remaining)}{RESET}"

    def _draw_alerts(self, width: int) -> str:
        picture = self.picture
        if self.status != LIVE_STATUS:
            return self._colorize(fit_text(f" NOT LIVE, {self.status}", width), Tone.BAD)
        outages = sorted(row.name for row in picture.services.values() if row.is_outage)
        texts = [f"DOWN: {', '.join(outages)}"] if outages else []
        explained = {id for incident in picture.incidents for id in incident.rows}
        texts += [incident.text for incident in picture.incidents[:1]]
        if others := picture.incidents[1:]:
            texts.append(f"and {pluralize(len(others), 'more problem')}")
        tones = [*(it.tone for it in picture.services.values()), *(it.tone for it in picture.incidents)]
        tone = Tone.BAD if Tone.BAD in tones else Tone.WAITING
        groups: dict[str, Iterable[Any]] = {
            "node": picture.nodes.values(),
            "service": (row for row in picture.services.values() if not row.is_outage),
            "volume": picture.volumes.values(),
            # Count the backup rows only if no alert row covers backups, as with an older leader.
            "backup": ()
            if any(it.subject == SubjectType.BACKUP for it in picture.alerts.values())
            else picture.list_backups(),
            "alert": (row for row in picture.alerts.values() if row.row not in explained),
        }
        for noun, candidates in groups.items():
            rows = [row for row in candidates if row.tone in (Tone.BAD, Tone.WAITING) and row.id not in explained]
            if len(rows) == 1:
                texts.append(f"{f'{noun} ' if noun in ('volume', 'backup') else ''}{rows[0].name}: {rows[0].state}")
            elif rows:
                texts.append(f"{pluralize(len(rows), noun)} need attention")
            tone = Tone.BAD if any(row.tone is Tone.BAD for row in rows) else tone
        texts += [
            f"{row.name}: {picture.format_service_state(row)}"
            for row in picture.services.values()
            if row.update_total and not row.is_outage
        ]
        return self._colorize(fit_text(" " + "  ".join(texts), width), tone)

    def _draw_table(self, width: int, row_count: int) -> list[str]:
        columns, rows = COLUMNS[self.listed], self.rows
        self._track_selection()
        self.active = max(0, min(self.active, len(rows) - 1))
        # Scroll just enough to keep the selected row visible.
        self.first = max(min(self.first, self.active, max(0, len(rows) - row_count)), self.active - row_count + 1)
        visible = rows[self.first : self.first + row_count]
        sizes = compute_widths(columns, [row.name for row in visible], width - 2)
        sort_column, down = self.sorts.get(self.listed, (0, False))
        headers = [
            column.header + ("↓" if down else "↑") * (number == sort_column) for number, column in enumerate(columns)
        ]
        lines = [BOLD + self._draw_row(headers, sizes) + RESET]
        for number, row in enumerate(visible, self.first):
            cells = [column.text(row, self.picture) for column in columns]
            state = next(index for index, column in enumerate(columns) if column.header in ("STATE", "WHAT"))
            if number == self.active:
                # The selection starts on the first row, which is where an outage is.
                is_red = self.has_colour and row.tone is Tone.BAD and self.status == LIVE_STATUS
                lines.append(TONE_COLORS[Tone.BAD] * is_red + REVERSE + self._draw_row(cells, sizes) + RESET)
            else:
                # Without a connection, the rows are only the last known state, so none may look healthy.
                tone = row.tone if self.status == LIVE_STATUS else Tone.IDLE
                lines.append(self._draw_row(cells, sizes, state, tone))
        if not rows and self.picture.is_whole:
            lines.append(
                fit_text(f" no {self.listed.value}" + (f" match {self.filter!r}" if self.filter else ""), width)
            )
        return lines

    def _draw_row(
        self, cells: Sequence[str], sizes: Sequence[int], state_column: int = -1, tone: Tone = Tone.IDLE
    ) -> str:
        fitted = [fit_text(cell, size) for cell, size in zip(cells, sizes, strict=True)]
        if state_column >= 0:
            fitted[state_column] = self._colorize(fitted[state_column], tone)
        return f" {(' ' * COLUMN_GAP).join(cell for cell, size in zip(fitted, sizes, strict=True) if size)} "

    def _draw_details(self, width: int, row_count: int) -> list[str]:
        lines: list[str] = []
        for text in self.details or ():
            indent = " " * (len(text) - len(text.lstrip()) + 1)
            lines += textwrap.wrap(
                text.strip(), max(10, width - 1), initial_indent=indent, subsequent_indent=indent
            ) or [""]
        self.first = max(0, min(self.first, len(lines) - row_count - 1))
        return [fit_text(line, width) for line in lines[self.first : self.first + row_count + 1]]

    def _draw_key_help(self, width: int) -> str:
        if self.is_typing:
            return fit_text(f" / {self.filter}█  {FILTER_KEY_HELP}", width)
        filter_note = f"  filter: {self.filter}" if self.filter else ""
        return (
            DIM
            + fit_text(f" {LIST_KEY_HELP if self.details is None else DETAILS_KEY_HELP}{filter_note}", width)
            + RESET
        )

    def _colorize(self, text: str, tone: Tone) -> str:
        return f"{TONE_COLORS[tone]}{text}{RESET}" if self.has_colour else text


def _get_row_identity(row: Any) -> object:
    """Return a stable identity for a row, which stays the same when the row's content changes. An event row never
    changes, so it serves as its own identity.
    """
    return getattr(row, "id", row)


def _get_natural_sort_key(name: str) -> tuple[tuple[int, int | str], ...]:
    """Return a sort key that orders `web.2` before `web.10`."""
    return tuple((0, int(part)) if part.isdecimal() else (1, part) for part in name.casefold().split("."))
