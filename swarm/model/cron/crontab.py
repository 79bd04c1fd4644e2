"""Parses cron schedules: five fields as in a crontab, optionally preceded by a field for the seconds; a nickname such as
`@daily`; or an interval such as `@every 15m`.

`H` stands for a value that is derived from a hash of the service's name, so that services with the same schedule do not
all start at once.
"""

from __future__ import annotations

import re
from functools import lru_cache
from zlib import crc32

from swarm.classes import frozen
from swarm.model.specs.cron import INTERVAL_KEYWORD
from swarm.model.text.durations import parse_duration_s
from swarm.model.text.quote import quote_input, truncate_input

MONTH_NAMES = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"]
WEEKDAY_NAMES = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"]
CRON_NICKNAMES = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
INTERVAL_MAX_S = 366 * 86_400
_SHORT_MONTH_DAYS = {2: 29, 4: 30, 6: 30, 9: 30, 11: 30}
"""The maximum number of days in each short month. All other months have 31 days."""
CACHE_ENTRIES_MAX = 4096
"""The maximum number of parsed cron expressions in the cache."""
_FIELD_ITEM_PATTERN = re.compile(r"(\*|\?|h(?:\((\w+)-(\w+)\))?|\w+)(?:-(\w+))?(?:/(\d+))?", re.ASCII)


@frozen
class _CronField:
    name: str
    first: int
    last: int
    names: dict[str, int]
    spread_to: int
    """The highest value that the hashed value `H` may resolve to. For the day of the month it is 28, so that the day
    exists in every month.
    """

    @property
    def end(self) -> int:
        """The highest value that open-ended ranges such as `*` and `1/2` include. For the day of the week it is 6, so
        that Sunday matches only as 0 and not again as 7.
        """
        return 6 if self.last == 7 else self.last


_CRON_FIELDS = (
    _CronField("second", 0, 59, {}, 59),
    _CronField("minute", 0, 59, {}, 59),
    _CronField("hour", 0, 23, {}, 23),
    _CronField("day of the month", 1, 31, {}, 28),
    _CronField("month", 1, 12, {name: number for number, name in enumerate(MONTH_NAMES, 1)}, 12),
    _CronField("day of the week", 0, 7, {name: number for number, name in enumerate(WEEKDAY_NAMES)}, 6),
)


@frozen
class CronExpression:
    """A parsed cron expression: the local times and dates that a schedule matches."""

    minutes: tuple[int, ...]
    hours: tuple[int, ...]
    days: frozenset[int]
    months: frozenset[int]
    weekdays: frozenset[int]
    """The days of the week, where 0 is Sunday."""
    is_either_day: bool
    """Whether both the day of the month and the day of the week are restricted, so that a date may match either."""
    is_hour_fixed: bool
    """Whether the expression lists specific hours. If it does not, as with "every second hour", the schedule follows
    elapsed time across daylight saving changes.
    """
    seconds: tuple[int, ...] = (0,)

    @property
    def is_satisfiable(self) -> bool:
        """Whether the expression matches any date at all. February 30, for example, never occurs."""
        return self.is_either_day or any(min(self.days) <= _SHORT_MONTH_DAYS.get(month, 31) for month in self.months)

    def matches_date(self, month: int, day: int, weekday: int) -> bool:
        """Return True if the schedule fires on this date."""
        if month not in self.months:
            return False
        by_day, by_weekday = day in self.days, weekday in self.weekdays
        return by_day or by_weekday if self.is_either_day else by_day and by_weekday


@frozen
class CronInterval:
    """A schedule that fires at each multiple of an interval since the Unix epoch, whatever the time zone.

    With a fixed origin, every leader computes the same times without storing anything.
    """

    interval_s: int


def parse_cron_schedule(text: str, service_name: str) -> CronExpression | CronInterval:
    """Parse a schedule of any form for the named service. Raises `ValueError` with a hint about the correct syntax."""
    words = text.lower().split()
    if words[:1] != [INTERVAL_KEYWORD]:
        return parse_cron_expression(text, service_name)
    try:
        interval_s = parse_duration_s(" ".join(words[1:]))
    except ValueError:
        raise ValueError(f"{quote_input(text)} needs a duration, as in '@every 1h30m'") from None
    if not 1 <= interval_s <= INTERVAL_MAX_S:
        raise ValueError(f"{quote_input(text)} is out of range: the interval must be between 1 second and 366 days")
    return CronInterval(int(interval_s))  # swarm-cronjob also drops fractions of a second


@lru_cache(maxsize=CACHE_ENTRIES_MAX)
def parse_cron_expression(text: str, service_name: str) -> CronExpression:
    """Parse five or six fields, or a nickname, for the named service. Raises `ValueError` with a hint about the syntax."""
    words = CRON_NICKNAMES.get(text.strip().lower(), text).lower().split()
    if words and words[0].startswith(("cron_tz=", "tz=")):
        raise ValueError(f"{quote_input(text)} must name one time zone, followed by five fields as in '0 3 * * *'")
    if words and words[0].startswith("@"):
        raise ValueError(
            f"{quote_input(text)} is not a predefined schedule: use one of {', '.join(CRON_NICKNAMES)}, or five "
            "fields as in '0 3 * * *'"
        )
    if len(words) == len(_CRON_FIELDS) - 1:
        words = ["0", *words]
    if len(words) != len(_CRON_FIELDS):
        raise ValueError(
            f"{quote_input(text)} has {len(words)} fields; "
            "expected minute, hour, day of the month, month and day of the week, as in '0 3 * * *'"
        )
    value_sets = [_parse_cron_field(field, word, service_name) for field, word in zip(_CRON_FIELDS, words, strict=True)]
    seconds, minutes, hours, days, months, weekdays = value_sets
    _, _, hour_text, day_text, _, weekday_text = words
    return CronExpression(
        tuple(sorted(minutes)),
        tuple(sorted(hours)),
        days,
        months,
        frozenset(day % 7 for day in weekdays),
        is_either_day=not begins_with_wildcard(day_text) and not begins_with_wildcard(weekday_text),
        is_hour_fixed=not any(mark in hour_text for mark in "*?/"),
        seconds=tuple(sorted(seconds)),
    )


def begins_with_wildcard(field_text: str) -> bool:
    """Return whether a day field counts as unrestricted. As in Vixie cron, only its first character matters, so `*/10`
    is unrestricted and `1,*` is not.
    """
    return field_text.startswith(("*", "?"))


def _parse_cron_field(field: _CronField, field_text: str, service_name: str) -> frozenset[int]:
    values: set[int] = set()
    for part in dict.fromkeys(field_text.split(",")):
        match = _FIELD_ITEM_PATTERN.fullmatch(part)
        if match is None:
            raise ValueError(
                f"{field.name} {quote_input(part)} is not a value, a range such as 1-5, or a step such as */15"
            )
        begin, spread_from, spread_to, end, step_text = match.groups()
        step = None if step_text is None else _parse_integer(step_text)
        if step == 0:
            raise ValueError(f"{field.name} {quote_input(part)} has a step of 0")
        if begin == "h" or begin.startswith("h("):
            # A hashed value. The hash picks an offset within the range, or within the first step if there is one.
            low = field.first if spread_from is None else _parse_cron_value(field, spread_from)
            high = field.spread_to if spread_to is None else _parse_cron_value(field, spread_to)
            span = min(step or high - low + 1, high - low + 1)
            if end is not None or span < 1:
                raise ValueError(
                    f"{field.name} {quote_input(part)} is not a valid hashed value: write H, H(0-29) or H/15"
                )
            first, last = low + crc32(f"{field.name}/{service_name.lower()}".encode()) % span, high if step else None
        elif begin in ("*", "?"):
            # A wildcard, optionally with a step.
            if end is not None:
                raise ValueError(
                    f"{field.name} {quote_input(part)} is not a valid range: write {field.first}-{truncate_input(end)}"
                )
            first, last = field.first, field.end
        else:
            # A single value or a range. With a step but no end, as in `5/15`, the range extends to the field's end.
            first = _parse_cron_value(field, begin)
            last = _parse_cron_value(field, end) if end is not None else max(first, field.end) if step else None
            if end == "sun" and first > 0:
                # At the end of a range, as in `fri-sun`, Sunday is 7 rather than 0.
                last = 7
        if last is not None and last < first:
            raise ValueError(
                f"{field.name} {quote_input(part)} is a descending range: split it into two ranges, as in "
                f"{first}-{field.last},{field.first}-{last}"
            )
        values.update(range(first, (first if last is None else last) + 1, step or 1))
    return frozenset(values)


def _parse_integer(digits: str) -> int:
    """Parse an integer, truncating it to nine digits. Longer numbers would have the same effect in a cron expression,
    and `int` rejects very long digit strings.
    """
    return int(digits.lstrip("0")[:9] or "0")


def _parse_cron_value(field: _CronField, text: str) -> int:
    number = field.names.get(text, _parse_integer(text) if text.isdecimal() else -1)
    if not field.first <= number <= field.last:
        names = f" or {next(iter(field.names))}" if field.names else ""
        raise ValueError(f"{field.name} {quote_input(text)} is invalid: expected {field.first} to {field.last}{names}")
    return number


def split_time_zone(text: str) -> tuple[str, str]:
    """Split `CRON_TZ=Europe/Oslo 30 4 * * *` into the time zone and the cron expression. `TZ=` is accepted as well. The
    time zone is empty if the text has no such prefix.
    """
    match = re.fullmatch(r"\s*(?:CRON_)?TZ=(\S+)\s+(.*)", text, re.DOTALL)
    return (match[1], match[2]) if match else ("", text)
