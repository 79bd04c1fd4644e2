"""What `swarm top` shows, and what keys do. Pure: it gets the cluster and keys, and returns the lines of the screen."""

from __future__ import annotations

import textwrap
from collections.abc import Sequence
from enum import Enum, auto
from typing import Any

from attrs import define, field

from swarm.commands.common.output import counted
from swarm.commands.top.columns import COLUMNS, GAP, List, cut, widths
from swarm.commands.top.state import Picture
from swarm.commands.ui.rows import Tone

RESET, BOLD, DIM, REVERSE = "\x1b[0m", "\x1b[1m", "\x1b[2m", "\x1b[7m"
COLOURS = {
    Tone.GOOD: "\x1b[32m",
    Tone.BUSY: "\x1b[36m",
    Tone.WAITING: "\x1b[33m",
    Tone.BAD: "\x1b[31m",
    Tone.IDLE: DIM,
}
KEYS = "1-4 lists  / filter  s sort  r reverse  ↑↓ Enter details  q quit"
KEYS_OF_DETAILS = "↑↓ scroll  Esc back  q quit"
KEYS_OF_FILTER = "Enter keep  Esc clear"
FRAME_LINES = 4
"""Lines of the screen that are not rows: views, attention, header, keys."""


class Wish(Enum):
    """What the program has to do after a key."""

    NOTHING = auto()
    QUIT = auto()
    DETAILS = auto()
    """Fetch the details of `Screen.row`, and put them into `Screen.details`."""


@define
class Screen:
    picture: Picture = field(factory=Picture)
    status: str = "connecting"
    """The connection to the cluster, in words."""
    has_colour: bool = True
    listed: List = List.SERVICES
    sorts: dict[List, tuple[int, bool]] = field(factory=lambda: {List.EVENTS: (0, True)})
    """The column by which each list is sorted, and whether downwards."""
    filter: str = ""
    is_typing: bool = False
    active: int = 0
    first: int = 0
    """The first row, or line of the details, in sight."""
    details: Sequence[str] | None = None
    _height: int = 24
    _held: object = None
    """The row that the user has moved to. It stays active wherever changes move it."""
    _known: tuple[object, list[Any]] = (None, [])
    """The last value of `rows`, and what it was made from."""

    # --- keys ------------------------------------------------------------------------------------------------------
    def press(self, key: str) -> Wish:
        """Act on a key."""
        if self.is_typing:
            self._type(key)
            return Wish.NOTHING
        page = max(1, self._height - FRAME_LINES - 1)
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
            return Wish.QUIT
        if key in moves:
            self._move(moves[key])
        elif self.details is not None:
            if key in ("escape", "enter", "left"):
                self.details, self.first = None, 0
        elif key in ("1", "2", "3", "4"):
            self.listed = tuple(List)[int(key) - 1]
            self._to_top()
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
            self._follow_held()
            self.details, self.first = ("loading",), 0
            return Wish.DETAILS
        return Wish.NOTHING

    def _type(self, key: str) -> None:
        if key in ("enter", "escape"):
            self.is_typing = False
            self.filter = self.filter if key == "enter" else ""
        elif key == "backspace":
            self.filter = self.filter[:-1]
        elif len(key) == 1:
            self.filter += key
        self._to_top()

    def _to_top(self) -> None:
        self.active, self.first, self._held = 0, 0, None

    def _move(self, by: int) -> None:
        if self.details is not None:
            self.first = max(0, self.first + by)
        else:
            self._follow_held()
            self.active = max(0, min(len(self.rows) - 1, self.active + by))
            self._held = _identity(self.row)

    def _follow_held(self) -> None:
        if self._held is not None and _identity(self.row) != self._held:
            found = (at for at, row in enumerate(self.rows) if _identity(row) == self._held)
            self.active = next(found, self.active)

    # --- what is listed --------------------------------------------------------------------------------------------
    @property
    def row(self) -> Any:
        """The active row; None in an empty list."""
        rows = self.rows
        return rows[min(self.active, len(rows) - 1)] if rows else None

    @property
    def rows(self) -> list[Any]:
        """The rows that contain every word of the filter, sorted. Tasks that were replaced are listed only with a
        filter."""
        sort = self.sorts.get(self.listed, (0, False))
        made_from = (self.picture.version, self.listed, self.filter, sort)
        if self._known[0] != made_from:
            self._known = made_from, self._listed_rows(*sort)
        return self._known[1]

    def _listed_rows(self, at: int, down: bool) -> list[Any]:
        picture, words = self.picture, self.filter.casefold().split()
        columns = COLUMNS[self.listed]
        found: Any = picture.events if self.listed is List.EVENTS else getattr(picture, self.listed.value).values()
        rows = [row for row in found if words or getattr(row, "is_live", True)]
        if words:
            texts = (" ".join(column.text(row, picture) for column in columns).casefold() for row in rows)
            rows = [row for row, text in zip(rows, texts, strict=True) if all(word in text for word in words)]
        column = columns[at]
        rows.sort(key=lambda row: _natural(row.name))
        if at or column.header != "NAME":
            order = column.order or (lambda row, picture: column.text(row, picture).casefold())
            rows.sort(key=lambda row: order(row, picture))
        return rows[::-1] if down else rows

    # --- drawing ---------------------------------------------------------------------------------------------------
    def draw(self, width: int, height: int) -> list[str]:
        """The lines of the screen, `height` of them, none wider than `width`."""
        self._height = height
        room = max(1, height - FRAME_LINES)
        body = self._text(width, room) if self.details is not None else self._table(width, room)
        lines = [self._title(width), self._attention(width), *body]
        lines += [""] * (height - 1 - len(lines))
        return [*lines[: height - 1], self._keys(width)]

    def _title(self, width: int) -> str:
        picture = self.picture
        live = sum(task.is_live for task in picture.tasks.values())
        counts = {List.SERVICES: len(picture.services), List.TASKS: live, List.NODES: len(picture.nodes)}
        line, left = "", width
        for number, name in enumerate(List, 1):
            text = f" {number} {name.value}" + (f" {counts[name]} " if name in counts else " ")
            text = cut(text, min(len(text), left))
            left -= len(text)
            line += f"{REVERSE}{text}{RESET}" if name is self.listed else text
        return f"{line}{DIM}{cut(self.status.rjust(left - 1), left)}{RESET}"

    def _attention(self, width: int) -> str:
        texts = []
        for name, noun in (("nodes", "node"), ("services", "service")):
            rows = [row for row in getattr(self.picture, name).values() if row.tone in (Tone.BAD, Tone.WAITING)]
            if rows:
                texts.append(
                    f"{rows[0].name}: {rows[0].state}"
                    if len(rows) == 1
                    else f"{counted(len(rows), noun)} need attention"
                )
        texts += [
            f"{row.name}: {self.picture.state_of(row)}" for row in self.picture.services.values() if row.update_total
        ]
        return self._coloured(cut(" " + "  ".join(texts), width), Tone.WAITING)

    def _table(self, width: int, room: int) -> list[str]:
        columns, rows = COLUMNS[self.listed], self.rows
        self._follow_held()
        self.active = max(0, min(self.active, len(rows) - 1))
        self.first = max(min(self.first, self.active, max(0, len(rows) - room)), self.active - room + 1)
        shown = rows[self.first : self.first + room]
        sizes = widths(columns, [row.name for row in shown], width - 2)
        at, down = self.sorts.get(self.listed, (0, False))
        headers = [column.header + ("↓" if down else "↑") * (number == at) for number, column in enumerate(columns)]
        lines = [BOLD + self._line(headers, sizes) + RESET]
        for number, row in enumerate(shown, self.first):
            cells = [column.text(row, self.picture) for column in columns]
            state = next(at for at, column in enumerate(columns) if column.header in ("STATE", "WHAT"))
            if number == self.active:
                lines.append(REVERSE + self._line(cells, sizes) + RESET)
            else:
                lines.append(self._line(cells, sizes, state, row.tone))
        if not rows and self.picture.is_whole:
            lines.append(cut(f" no {self.listed.value}" + (f" match {self.filter!r}" if self.filter else ""), width))
        return lines

    def _line(self, cells: Sequence[str], sizes: Sequence[int], state: int = -1, tone: Tone = Tone.IDLE) -> str:
        shown = [cut(cell, size) for cell, size in zip(cells, sizes, strict=True)]
        if state >= 0:
            shown[state] = self._coloured(shown[state], tone)
        return f" {(' ' * GAP).join(cell for cell, size in zip(shown, sizes, strict=True) if size)} "

    def _text(self, width: int, room: int) -> list[str]:
        lines: list[str] = []
        for text in self.details or ():
            indent = " " * (len(text) - len(text.lstrip()) + 1)
            lines += textwrap.wrap(
                text.strip(), max(10, width - 1), initial_indent=indent, subsequent_indent=indent
            ) or [""]
        self.first = max(0, min(self.first, len(lines) - room - 1))
        return [cut(line, width) for line in lines[self.first : self.first + room + 1]]

    def _keys(self, width: int) -> str:
        if self.is_typing:
            return cut(f" / {self.filter}█  {KEYS_OF_FILTER}", width)
        kept = f"  filter: {self.filter}" if self.filter else ""
        return DIM + cut(f" {KEYS if self.details is None else KEYS_OF_DETAILS}{kept}", width) + RESET

    def _coloured(self, text: str, tone: Tone) -> str:
        return f"{COLOURS[tone]}{text}{RESET}" if self.has_colour else text


def _identity(row: Any) -> object:
    """Tells a row from others, also after it has changed. Events never change."""
    return getattr(row, "id", row)


def _natural(name: str) -> tuple[tuple[int, int | str], ...]:
    """Sorts `web.2` before `web.10`."""
    return tuple((0, int(part)) if part.isdecimal() else (1, part) for part in name.casefold().split("."))
