"""When jobs are due, compared with a clock that is watched minute by minute."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.cron.crontab import Times, times_of
from swarm.model.ids import Instant
from swarm.model.specs import Schedule
from swarm.plan.cron.due import last_due, next_due, zone_of
from tests.examples import examples

ZONES = {
    "Europe/Berlin": [(2026, 3, 29), (2026, 10, 25)],
    "America/New_York": [(2026, 3, 8), (2026, 11, 1)],
    "Australia/Lord_Howe": [(2026, 4, 4), (2026, 10, 3)],
    "Africa/Cairo": [(2026, 4, 23), (2026, 10, 29)],
    "America/Havana": [(2026, 3, 8), (2026, 11, 1)],
    "Antarctica/Troll": [(2026, 3, 29), (2026, 10, 25)],
    "Asia/Kolkata": [(2026, 5, 1)],
    "UTC": [(2026, 12, 31)],
}
"""Each with the days on which its clocks change: by an hour, half an hour, two hours, and at midnight."""


def watched(times: Times, name: str, begin: datetime, minutes: int) -> list[float]:
    """The moments at which somebody would start the job who looks at the clock every minute."""
    zone, found = zone_of(name), []
    before = (begin - timedelta(minutes=1)).astimezone(zone).replace(tzinfo=None)
    for minute in range(minutes):
        at = begin + timedelta(minutes=minute)
        shown = at.astimezone(zone)
        local = shown.replace(tzinfo=None, fold=0)
        skipped = [before + timedelta(minutes=n) for n in range(1, int((local - before).total_seconds() // 60))]
        is_due = _names(times, local) and not (shown.fold and times.is_hour_fixed)
        if is_due or (times.is_hour_fixed and any(_names(times, one) for one in skipped)):
            found.append(at.timestamp())
        before = local
    return found


def _names(times: Times, local: datetime) -> bool:
    is_date = times.has_date(local.month, local.day, local.isoweekday() % 7)
    return is_date and local.hour in times.hours and local.minute in times.minutes


MINUTES = st.sampled_from(["0", "30", "*/15", "*", "59", "5,35", "H"])
HOURS = st.sampled_from(["*", "*/2", "1-3", "0", "2", "3", "23", "0,2,12", "*/6", "H"])
DAYS = st.sampled_from(["*", "*", "1-15", "29"])
WEEKDAYS = st.sampled_from(["*", "*", "sun", "mon-fri"])


@settings(max_examples=examples(150), deadline=None)
@given(MINUTES, HOURS, DAYS, WEEKDAYS, st.sampled_from(sorted(ZONES)), st.data())
def test_a_schedule_is_due_when_the_clock_says_so(
    minute: str, hour: str, day: str, weekday: str, zone: str, data: st.DataObject
) -> None:
    schedule = Schedule(f"{minute} {hour} {day} * {weekday}", zone)
    changes = datetime(*data.draw(st.sampled_from(ZONES[zone])), tzinfo=UTC)
    begin = changes - timedelta(hours=data.draw(st.integers(0, 20)), minutes=data.draw(st.integers(0, 59)))
    expected = watched(times_of(schedule.times, "web"), zone, begin, 48 * 60)
    found, at = [], next_due(schedule, "web", Instant(begin.timestamp() - 1))
    while at is not None and at < begin.timestamp() + 48 * 3600:
        found.append(at)
        at = next_due(schedule, "web", at)
    assert found == expected
    now = Instant(begin.timestamp() + data.draw(st.integers(0, 48 * 3600)))
    latest = max((one for one in expected if one <= now), default=None)
    assert last_due(schedule, "web", Instant(begin.timestamp() - 1), now) == latest


@pytest.mark.parametrize(
    ("times", "zone", "after", "expected"),
    [
        ("30 2 * * *", "Europe/Berlin", "2026-03-28T12:00", ["2026-03-29T03:00+02:00", "2026-03-30T02:30+02:00"]),
        ("*/10 2 * * *", "Europe/Berlin", "2026-03-29T00:00", ["2026-03-29T03:00+02:00", "2026-03-30T02:00+02:00"]),
        ("30 2 * * *", "Europe/Berlin", "2026-10-25T00:00", ["2026-10-25T02:30+02:00", "2026-10-26T02:30+01:00"]),
        ("0 * * * *", "Europe/Berlin", "2026-10-25T01:30", ["2026-10-25T02:00+02:00", "2026-10-25T02:00+01:00"]),
        ("@daily", "Africa/Cairo", "2026-04-23T12:00", ["2026-04-24T01:00+03:00", "2026-04-25T00:00+03:00"]),
        ("0 0 29 2 *", "UTC", "2026-01-01T00:00", ["2028-02-29T00:00+00:00", "2032-02-29T00:00+00:00"]),
        ("0 9 13 * fri", "UTC", "2026-10-09T09:00", ["2026-10-13T09:00+00:00", "2026-10-16T09:00+00:00"]),
        ("0 9 */2 * fri", "UTC", "2026-10-01T09:00", ["2026-10-09T09:00+00:00", "2026-10-23T09:00+00:00"]),
    ],
)
def test_what_people_expect(times: str, zone: str, after: str, expected: list[str]) -> None:
    at: Instant | None = Instant(datetime.fromisoformat(after).replace(tzinfo=zone_of(zone)).timestamp())
    found = []
    for _ in expected:
        assert at is not None
        at = next_due(Schedule(times, zone), "web", at)
        assert at is not None
        found.append(datetime.fromtimestamp(at, zone_of(zone)).isoformat(timespec="minutes"))
    assert found == expected


def test_what_is_never_due() -> None:
    assert next_due(Schedule("0 0 30 2 *"), "web", Instant(1.8e9)) is None


def test_after_years_without_a_leader_few_moments_are_looked_at() -> None:
    assert last_due(Schedule("* * * * *"), "web", Instant(1.0e9), Instant(1.8e9 + 5)) == 1.8e9
    assert (
        last_due(Schedule("0 0 29 2 *"), "web", Instant(1.0e9), Instant(1.8e9))
        == datetime(2024, 2, 29, tzinfo=UTC).timestamp()
    )


def test_many_services_with_one_schedule_do_not_start_at_once() -> None:
    found = {next_due(Schedule("H H * * *"), f"backup-{number}", Instant(1.8e9)) for number in range(200)}
    assert len(found) > 150
    hours = sorted(one for one in found if one is not None)
    assert max(later - one for one, later in pairwise(hours)) < 2 * 3600
