"""When a job is due next, by its schedule and time zone. Pure: the tz database is data that comes with Python.

Clocks that go forward leave a gap: what a schedule names there is due once, at the first moment after it. Clocks that go back
repeat an hour: what a schedule names there is due the first time. Hours that are not named one by one, as in `*` and `*/2`, go
on by elapsed time: the local clock counts as it runs.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import UTC, date, datetime, timedelta
from functools import lru_cache
from zoneinfo import ZoneInfo

from swarm.model.cron.crontab import Times, times_of
from swarm.model.ids import Instant
from swarm.model.specs import Schedule

DAYS_MAX = 366 * 40
"""Days in which a schedule has to be due: a 29th of February that is a Sunday comes every 28 years, and once after 40."""
FOLD_H_MAX = 3
"""Hours that clocks may go back at most."""
LAST = datetime(9998, 1, 1, tzinfo=UTC).timestamp()
_HOUR_S = 3600
_WINDOWS_S = (_HOUR_S, 24 * _HOUR_S, 32 * 24 * _HOUR_S, 367 * 24 * _HOUR_S)
"""A schedule that is due often is due within the first of these, so that few moments are looked at."""


@lru_cache(maxsize=64)
def zone_of(name: str) -> ZoneInfo:
    """The time zone. Raises `ValueError` for an unknown name."""
    try:
        return ZoneInfo(name)
    except (OSError, ValueError, KeyError) as error:
        raise ValueError(f"{name!r} is not a time zone of the tz database: write Europe/Berlin, or UTC") from error


def next_due(schedule: Schedule, name: str, after: Instant) -> Instant | None:
    """The first moment later than `after` at which the job called `name` is due. None if it never is."""
    times, zone = times_of(schedule.times, name), zone_of(schedule.time_zone)
    if not 0 <= after < LAST:
        return None
    local = datetime.fromtimestamp(after, zone)
    day, hours = local.date(), [hour for hour in times.hours if hour >= local.hour - FOLD_H_MAX]
    for _ in range(DAYS_MAX):
        if times.has_date(day.month, day.day, day.isoweekday() % 7):
            found = _first(times, zone, day, hours, after)
            if found is not None:
                return Instant(found)
        day, hours = day + timedelta(days=1), list(times.hours)
    return None


def last_due(schedule: Schedule, name: str, after: Instant, now: Instant) -> Instant | None:
    """The latest moment in `(after, now]` at which the job was due. None if there is none."""
    for window_s in (*_WINDOWS_S, now):
        found = None
        due = next_due(schedule, name, Instant(max(after, now - window_s)))
        while due is not None and due <= now:
            found, due = due, next_due(schedule, name, due)
        if found is not None or now - window_s <= after:
            return found
    return None


def _first(times: Times, zone: ZoneInfo, day: date, hours: Iterable[int], after: float) -> float | None:
    """The first moment of a date after `after`. Hours near a change of the clocks may be out of order, so that an hour as usual
    ends the search."""
    found: list[float] = []
    for hour in hours:
        begin = datetime(day.year, day.month, day.day, hour)
        start, end = _seconds(begin, zone, 0), _seconds(begin + timedelta(minutes=59), zone, 1)
        if end - start != 59 * 60:
            moments = (
                at for minute in times.minutes for at in _unusual(times, zone, begin + timedelta(minutes=minute))
            )
            found += [at for at in moments if at > after]
        elif start + 60 * times.minutes[-1] > after:
            found.append(next(at for minute in times.minutes if (at := start + 60 * minute) > after))
            break
    return min(found, default=None)


def _unusual(times: Times, zone: ZoneInfo, local: datetime) -> Iterator[float]:
    """The moments of a local time near a change of the clocks: none, one or two."""
    first, second = _seconds(local, zone, 0), _seconds(local, zone, 1)
    if not _is_real(local, zone, first):
        if times.is_hour_fixed:
            yield _end_of_gap(zone, second, first)
    elif times.is_hour_fixed or first == second:
        yield first
    else:
        yield from (first, second)


def _seconds(local: datetime, zone: ZoneInfo, fold: int) -> float:
    return local.replace(tzinfo=zone, fold=fold).timestamp()


def _is_real(local: datetime, zone: ZoneInfo, seconds: float) -> bool:
    """Whether the local clock shows this time at all."""
    return datetime.fromtimestamp(seconds, zone).replace(tzinfo=None) == local


def _end_of_gap(zone: ZoneInfo, before: float, behind: float) -> float:
    """The moment between the two at which the clocks change."""
    offset = datetime.fromtimestamp(before, zone).utcoffset()
    while behind - before > 1:
        middle = (before + behind) // 2
        if datetime.fromtimestamp(middle, zone).utcoffset() == offset:
            before = middle
        else:
            behind = middle
    return behind
