"""Tests when jobs are due, against a reference that checks the clock every minute."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.cron.crontab import CronExpression, parse_cron_expression
from swarm.model.ids import Instant
from swarm.model.specs import CronSchedule
from swarm.plan.cron.due import find_last_due, find_next_due, load_time_zone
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
"""The dates on which each time zone's clocks change: by an hour, by half an hour, by two hours, or at midnight."""


def find_due_times_by_polling(times: CronExpression, name: str, begin: datetime, minutes: int) -> list[float]:
    """Return the times at which a scheduler that checks the clock every minute would start the job."""
    zone, found = load_time_zone(name), []
    before = (begin - timedelta(minutes=1)).astimezone(zone).replace(tzinfo=None)
    for minute in range(minutes):
        at = begin + timedelta(minutes=minute)
        shown = at.astimezone(zone)
        local = shown.replace(tzinfo=None, fold=0)
        skipped = [before + timedelta(minutes=n) for n in range(1, int((local - before).total_seconds() // 60))]
        is_due = _matches_time(times, local) and not (shown.fold and times.is_hour_fixed)
        if is_due or (times.is_hour_fixed and any(_matches_time(times, one) for one in skipped)):
            found.append(at.timestamp())
        before = local
    return found


def _matches_time(times: CronExpression, local: datetime) -> bool:
    is_date = times.matches_date(local.month, local.day, local.isoweekday() % 7)
    return is_date and local.hour in times.hours and local.minute in times.minutes


MINUTES = st.sampled_from(["0", "30", "*/15", "*", "59", "5,35", "H"])
HOURS = st.sampled_from(["*", "*/2", "1-3", "0", "2", "3", "23", "0,2,12", "*/6", "H"])
DAYS = st.sampled_from(["*", "*", "1-15", "29"])
WEEKDAYS = st.sampled_from(["*", "*", "sun", "mon-fri"])


@settings(max_examples=examples(150), deadline=None)
@given(MINUTES, HOURS, DAYS, WEEKDAYS, st.sampled_from(sorted(ZONES)), st.data())
def test_due_times_match_the_polling_reference(
    minute: str, hour: str, day: str, weekday: str, zone: str, data: st.DataObject
) -> None:
    schedule = CronSchedule(f"{minute} {hour} {day} * {weekday}", zone)
    changes = datetime(*data.draw(st.sampled_from(ZONES[zone])), tzinfo=UTC)
    begin = changes - timedelta(hours=data.draw(st.integers(0, 20)), minutes=data.draw(st.integers(0, 59)))
    expected = find_due_times_by_polling(parse_cron_expression(schedule.times, "web"), zone, begin, 48 * 60)
    found, at = [], find_next_due(schedule, "web", Instant(begin.timestamp() - 1))
    while at is not None and at < begin.timestamp() + 48 * 3600:
        found.append(at)
        at = find_next_due(schedule, "web", at)
    assert found == expected
    now = Instant(begin.timestamp() + data.draw(st.integers(0, 48 * 3600)))
    latest = max((one for one in expected if one <= now), default=None)
    assert find_last_due(schedule, "web", Instant(begin.timestamp() - 1), now) == latest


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
def test_due_times_for_dst_changes_leap_days_and_weekdays(
    times: str, zone: str, after: str, expected: list[str]
) -> None:
    at: Instant | None = Instant(datetime.fromisoformat(after).replace(tzinfo=load_time_zone(zone)).timestamp())
    found = []
    for _ in expected:
        assert at is not None
        at = find_next_due(CronSchedule(times, zone), "web", at)
        assert at is not None
        found.append(datetime.fromtimestamp(at, load_time_zone(zone)).isoformat(timespec="minutes"))
    assert found == expected


def test_schedule_for_an_impossible_date_is_never_due() -> None:
    assert find_next_due(CronSchedule("0 0 30 2 *"), "web", Instant(1.8e9)) is None


def test_last_due_time_is_found_quickly_after_years_without_a_leader() -> None:
    assert find_last_due(CronSchedule("* * * * *"), "web", Instant(1.0e9), Instant(1.8e9 + 5)) == 1.8e9
    assert (
        find_last_due(CronSchedule("0 0 29 2 *"), "web", Instant(1.0e9), Instant(1.8e9))
        == datetime(2024, 2, 29, tzinfo=UTC).timestamp()
    )


@given(st.integers(1, 400_000), st.floats(0, 4e9), st.sampled_from(sorted(ZONES)))
def test_interval_is_due_at_each_multiple_in_any_time_zone(interval_s: int, now: float, zone: str) -> None:
    schedule = CronSchedule(f"@every {interval_s}s", zone)
    due = find_next_due(schedule, "web", Instant(now))
    assert due is not None and due % interval_s == 0 and due - interval_s <= now < due
    assert find_last_due(schedule, "web", Instant(0), Instant(due + interval_s - 0.5)) == due


def test_last_due_second_is_found_after_a_long_outage() -> None:
    now = datetime(2027, 1, 1, 23, 30, tzinfo=UTC).timestamp()
    assert find_last_due(CronSchedule("* * 0-22 * * *"), "web", Instant(1.0e9), Instant(now)) == now - 1801


def test_hashed_schedule_spreads_services_over_the_day() -> None:
    found = {find_next_due(CronSchedule("H H * * *"), f"backup-{number}", Instant(1.8e9)) for number in range(200)}
    assert len(found) > 150
    hours = sorted(one for one in found if one is not None)
    assert max(later - one for one, later in pairwise(hours)) < 2 * 3600
