"""Reads the times of a schedule: five fields as in a crontab, or `@daily` and its kin. Pure.

`H` stands for a value that follows from the service's name, so that many services with the same schedule do not start at once.
"""

from __future__ import annotations

import re
from functools import lru_cache
from zlib import crc32

from attrs import frozen

from swarm.model.text.quote import brief, quoted

MONTHS = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"]
DAYS = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"]
NICKNAMES = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
_DAYS = {2: 29, 4: 30, 6: 30, 9: 30, 11: 30}
"""The longest that these months can be. All others have 31 days."""
CACHED = 4096
"""Schedules that are kept in their read form."""
_PART = re.compile(r"(\*|\?|h(?:\((\w+)-(\w+)\))?|\w+)(?:-(\w+))?(?:/(\d+))?", re.ASCII)


@frozen
class _Field:
    name: str
    first: int
    last: int
    names: dict[str, int]
    spread_to: int
    """The last value that `H` may stand for: every month has 28 days."""

    @property
    def end(self) -> int:
        """The last value that `*` and `1/2` stand for. Sunday is 0 there, and not 7, too."""
        return 6 if self.last == 7 else self.last


_FIELDS = (
    _Field("minute", 0, 59, {}, 59),
    _Field("hour", 0, 23, {}, 23),
    _Field("day of the month", 1, 31, {}, 28),
    _Field("month", 1, 12, {name: number for number, name in enumerate(MONTHS, 1)}, 12),
    _Field("day of the week", 0, 7, {name: number for number, name in enumerate(DAYS)}, 6),
)


@frozen
class Times:
    """The moments of a schedule on a local clock."""

    minutes: tuple[int, ...]
    hours: tuple[int, ...]
    days: frozenset[int]
    months: frozenset[int]
    weekdays: frozenset[int]
    """0 is Sunday."""
    is_either_day: bool
    """Both kinds of days are given, and a date matches by either."""
    is_hour_fixed: bool
    """The hours are named one by one. Others, such as every second hour, go on by elapsed time when clocks change."""

    @property
    def is_ever(self) -> bool:
        """Whether some year has such a date. No February has 30 days."""
        return self.is_either_day or any(min(self.days) <= _DAYS.get(month, 31) for month in self.months)

    def has_date(self, month: int, day: int, weekday: int) -> bool:
        """Whether the schedule has moments on this date."""
        if month not in self.months:
            return False
        by_day, by_weekday = day in self.days, weekday in self.weekdays
        return by_day or by_weekday if self.is_either_day else by_day and by_weekday


@lru_cache(maxsize=CACHED)
def times_of(text: str, name: str) -> Times:
    """The times in `text` for the service called `name`. Raises `ValueError` with what is right."""
    words = NICKNAMES.get(text.strip().lower(), text).lower().split()
    if words and words[0].startswith("@"):
        raise ValueError(f"{quoted(text)} is not known: {', '.join(NICKNAMES)}, or five fields as in '0 3 * * *'")
    if len(words) == len(_FIELDS) + 1:
        raise ValueError(
            f"{quoted(text)} has six fields: a schedule has no seconds, since a run takes its time to start; "
            "leave the first one out"
        )
    if len(words) != len(_FIELDS):
        raise ValueError(
            f"{quoted(text)} has {len(words)} fields; "
            "it needs minute, hour, day of the month, month and day of the week: '0 3 * * *'"
        )
    found = [_values(field, word, name) for field, word in zip(_FIELDS, words, strict=True)]
    minutes, hours, days, months, weekdays = found
    return Times(
        tuple(sorted(minutes)),
        tuple(sorted(hours)),
        days,
        months,
        frozenset(day % 7 for day in weekdays),
        is_either_day=words[2][0] not in "*?" and words[4][0] not in "*?",
        is_hour_fixed=not any(mark in words[1] for mark in "*?/"),
    )


def _values(field: _Field, word: str, name: str) -> frozenset[int]:
    found: set[int] = set()
    for part in dict.fromkeys(word.split(",")):
        match = _PART.fullmatch(part)
        if match is None:
            raise ValueError(f"{field.name} {quoted(part)} is not a value, a range such as 1-5, or a step such as */15")
        begin, spread_from, spread_to, end, step_text = match.groups()
        step = None if step_text is None else _parse_integer(step_text)
        if step == 0:
            raise ValueError(f"{field.name} {quoted(part)} has a step of 0")
        if begin == "h" or begin.startswith("h("):
            low = field.first if spread_from is None else _number(field, spread_from)
            high = field.spread_to if spread_to is None else _number(field, spread_to)
            span = min(step or high - low + 1, high - low + 1)
            if end is not None or span < 1:
                raise ValueError(f"{field.name} {quoted(part)} is not a range: write H, H(0-29) or H/15")
            first, last = low + crc32(f"{field.name}/{name.lower()}".encode()) % span, high if step else None
        elif begin in ("*", "?"):
            if end is not None:
                raise ValueError(f"{field.name} {quoted(part)} is not a range: write {field.first}-{brief(end)}")
            first, last = field.first, field.end
        else:
            first = _number(field, begin)
            last = _number(field, end) if end is not None else max(first, field.end) if step else None
            if end == "sun":
                last = 7
        if last is not None and last < first:
            raise ValueError(
                f"{field.name} {quoted(part)} goes backwards: write two ranges, {first}-{field.last},{field.first}-{last}"
            )
        found.update(range(first, (first if last is None else last) + 1, step or 1))
    return frozenset(found)


def _parse_integer(digits: str) -> int:
    """Return the number, cut to nine digits. Any larger value has the same effect, and `int` refuses very long ones."""
    return int(digits.lstrip("0")[:9] or "0")


def _number(field: _Field, text: str) -> int:
    number = field.names.get(text, _parse_integer(text) if text.isdecimal() else -1)
    if not field.first <= number <= field.last:
        names = f" or {next(iter(field.names))}" if field.names else ""
        raise ValueError(f"{field.name} {quoted(text)} is not one of {field.first} to {field.last}{names}")
    return number
