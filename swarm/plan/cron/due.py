"""Computes when a job is next due, from its cron schedule and time zone. Pure: the tz database is static data.

When clocks go forward they leave a gap, and times scheduled in it are due once, at the end of the gap. When clocks go
back they repeat an hour, and times scheduled in it are due only the first time. Schedules that do not list specific
hours, such as `*` and `*/2`, instead follow elapsed time: they are due whenever the local clock shows a matching time.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import UTC, date, datetime, timedelta
from functools import lru_cache
from zoneinfo import ZoneInfo

from swarm.model.cron.crontab import CronExpression, CronInterval, parse_cron_schedule
from swarm.model.ids import Instant
from swarm.model.specs import CronSchedule

DUE_TIME_SEARCH_DAYS_MAX = 366 * 40
"""The number of days to search ahead for a job's next due time. The rarest schedule, February 29 on a given weekday,
recurs every 28 years and occasionally only after 40.
"""
CLOCK_FOLD_HOURS_MAX = 3
"""The maximum number of hours by which clocks can go back."""
TIMESTAMP_MAX = datetime(9998, 1, 1, tzinfo=UTC).timestamp()


@lru_cache(maxsize=64)
def load_time_zone(name: str) -> ZoneInfo:
    """Return the named time zone. Raise `ValueError` if the name is unknown."""
    try:
        return ZoneInfo(name)
    except (OSError, ValueError, KeyError) as error:
        raise ValueError(
            f"{name!r} is not a time zone in the tz database: use a name such as Europe/Berlin or UTC"
        ) from error


def find_next_due(schedule: CronSchedule, name: str, after: Instant) -> Instant | None:
    """Return the first time later than `after` at which the job called `name` is due, or None if it never is."""
    times, zone = parse_cron_schedule(schedule.times, name), load_time_zone(schedule.time_zone)
    if not 0 <= after < TIMESTAMP_MAX:
        return None
    if isinstance(times, CronInterval):
        return Instant((after // times.interval_s + 1.0) * times.interval_s)
    # A minute that has already begun still counts if its last scheduled second is yet to come.
    minute = _find_next_due_minute(times, zone, after - times.seconds[-1])
    if minute is None:
        return None
    return Instant(next(minute + second for second in times.seconds if minute + second > after))


def find_last_due(schedule: CronSchedule, name: str, after: Instant, now: Instant) -> Instant | None:
    """Return the latest time in `(after, now]` at which the job was due, or None if there is none."""
    # A binary search, because a schedule may have been due millions of times while the cluster was down.
    # Invariant: there is no due time in `(upper, now]`.
    last_due, upper = None, now
    while (due := find_next_due(schedule, name, after)) is not None and due <= upper:
        middle = Instant((due + upper) / 2)
        later = find_next_due(schedule, name, middle)
        if later is not None and later <= upper:
            last_due = after = later
        else:
            last_due = after = due
            upper = middle
    return last_due


def _find_next_due_minute(times: CronExpression, zone: ZoneInfo, after: float) -> float | None:
    """Return the start of the first scheduled minute that begins later than `after`, or None."""
    local = datetime.fromtimestamp(after, zone)
    day, hours = local.date(), [hour for hour in times.hours if hour >= local.hour - CLOCK_FOLD_HOURS_MAX]
    for _ in range(DUE_TIME_SEARCH_DAYS_MAX):
        if times.matches_date(day.month, day.day, day.isoweekday() % 7):
            due = _find_first_due_time_on_day(times, zone, day, hours, after)
            if due is not None:
                return due
        day, hours = day + timedelta(days=1), list(times.hours)
    return None


def _find_first_due_time_on_day(
    times: CronExpression, zone: ZoneInfo, day: date, hours: Iterable[int], after: float
) -> float | None:
    """Return the first due time on `day` that is later than `after`, or None.

    Local hours near a daylight saving change may not be in chronological order, so the search stops only at an hour
    that the change does not affect.
    """
    due_times: list[float] = []
    for hour in hours:
        begin = datetime(day.year, day.month, day.day, hour)
        start, end = _to_timestamp(begin, zone, 0), _to_timestamp(begin + timedelta(minutes=59), zone, 1)
        # This hour does not have its normal length, so it overlaps a clock change and each minute is resolved separately.
        if end - start != 59 * 60:
            moments = (
                due
                for minute in times.minutes
                for due in _resolve_transition_time(times, zone, begin + timedelta(minutes=minute))
            )
            due_times += [due for due in moments if due > after]
        elif start + 60 * times.minutes[-1] > after:
            due_times.append(next(due for minute in times.minutes if (due := start + 60 * minute) > after))
            break
    return min(due_times, default=None)


def _resolve_transition_time(times: CronExpression, zone: ZoneInfo, local: datetime) -> Iterator[float]:
    """Yield the timestamps at which a job is due for a local time near a daylight saving change. There may be zero, one
    or two.
    """
    first, second = _to_timestamp(local, zone, 0), _to_timestamp(local, zone, 1)
    if not _is_existing_local_time(local, zone, first):
        if times.is_hour_fixed:
            yield _find_end_of_clock_gap(zone, second, first)
    elif times.is_hour_fixed or first == second:
        yield first
    else:
        yield from (first, second)


def _to_timestamp(local: datetime, zone: ZoneInfo, fold: int) -> float:
    return local.replace(tzinfo=zone, fold=fold).timestamp()


def _is_existing_local_time(local: datetime, zone: ZoneInfo, seconds: float) -> bool:
    """Return True if this local time exists in the time zone, that is, if it is not skipped when the clocks go forward."""
    return datetime.fromtimestamp(seconds, zone).replace(tzinfo=None) == local


def _find_end_of_clock_gap(zone: ZoneInfo, lower: float, upper: float) -> float:
    """Return the timestamp between `lower` and `upper` at which the UTC offset changes, using binary search."""
    offset = datetime.fromtimestamp(lower, zone).utcoffset()
    while upper - lower > 1:
        middle = (lower + upper) // 2
        if datetime.fromtimestamp(middle, zone).utcoffset() == offset:
            lower = middle
        else:
            upper = middle
    return upper
