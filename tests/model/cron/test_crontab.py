"""Tests for parsing cron schedules, and for the errors that invalid schedules produce."""

from __future__ import annotations

import pytest

from swarm.model.cron.crontab import CRON_NICKNAMES, CronExpression, parse_cron_expression, parse_cron_schedule
from swarm.model.rules.validate import find_spec_problems
from swarm.model.specs import CronSchedule, ProcessSpec, ReplicatedJob, ServiceSpec, TaskSpec

EVERY = tuple(range(60))


@pytest.mark.parametrize(
    ("text", "same"),
    [
        ("0 3 * * 0", "0 3 * * 7"),
        ("0 3 * * 0", "0 3 ? * SUN"),
        ("0 3 * 1,12 mon-fri", "0 3 * jan,DEC 1-5"),
        ("*/20 * * * *", "0,20,40 0-23/1 * * *"),
        ("5/20 * * * *", "5,25,45 */1 * * *"),
        ("0 0 * * fri-sun", "0 0 * * 0,5,6"),
        ("0 0 * * sun-sun", "0 0 * * 0"),
        ("0 0 * * 0-sun", "0 0 * * 0"),
        ("0 0 3 * * *", "0 3 * * *"),
        ("0 0 * * 1/2", "0 0 * * 1,3,5"),
        ("0 0 * * 7/2", "0 0 * * sun"),
        ("@daily", "  0  0 * * * "),
        *[(name.upper(), fields) for name, fields in CRON_NICKNAMES.items()],
    ],
)
def test_equivalent_schedules_parse_to_the_same_times(text: str, same: str) -> None:
    assert parse_cron_expression(text, "web") == parse_cron_expression(same, "web")


def test_all_five_fields_are_parsed() -> None:
    found = parse_cron_expression("*/30 9-17/4 1,15 */6 mon", "web")
    assert found == CronExpression(
        (0, 30), (9, 13, 17), frozenset({1, 15}), frozenset({1, 7}), frozenset({1}), True, False
    )


def test_h_is_derived_from_the_service_name_and_stays_within_its_range() -> None:
    names = [f"job{number}" for number in range(100)]
    assert parse_cron_expression("H H * * *", "web") == parse_cron_expression("h h * * *", "Web")
    assert len({parse_cron_expression("H * * * *", name).minutes for name in names}) > 30
    assert all(10 <= parse_cron_expression("H(10-20) * * * *", name).minutes[0] <= 20 for name in names)
    for name in names:
        minutes = parse_cron_expression("H/15 * * * *", name).minutes
        assert len(minutes) == 4 and minutes[0] < 15 and minutes[3] - minutes[0] == 45
        assert max(parse_cron_expression("0 0 H * *", name).days) <= 28


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("", "has 0 fields"),
        ("0 3 * *", "has 4 fields"),
        ("0 0 3 * * * 2027", "has 7 fields"),
        ("60 0 3 * * *", "second '60' is invalid: expected 0 to 59"),
        ("@reboot", "'@reboot' is not a predefined schedule: use one of @yearly"),
        ("@every", "needs a duration"),
        ("@every 5 minutes", "needs a duration"),
        ("@every -5m", "needs a duration"),
        ("@every 500ms", "between 1 second and 366 days"),
        ("@every 367d", "between 1 second and 366 days"),
        ("60 * * * *", "minute '60' is invalid: expected 0 to 59"),
        ("0 24 * * *", "hour '24' is invalid: expected 0 to 23"),
        ("0 0 0 * *", "day of the month '0' is invalid: expected 1 to 31"),
        ("0 0 * foo *", "month 'foo' is invalid: expected 1 to 12 or jan"),
        ("0 0 * * 8", "day of the week '8' is invalid: expected 0 to 7 or sun"),
        ("*/0 * * * *", "a step of 0"),
        ("0 22-2 * * *", "is a descending range: split it into two ranges, as in 22-23,0-2"),
        ("*-5 * * * *", "is not a valid range"),
        ("1,,2 * * * *", "minute '' is not a value"),
        ("-1 * * * *", "minute '-1' is not a value"),
        ("H(9-3) * * * *", "is not a valid hashed value: write H, H\\(0-29\\) or H/15"),
        ("1 1 1 1 ü", "is not a value"),
        ("hourly * * * *", "minute 'hourly' is invalid: expected 0 to 59"),
        ("0 h3 * * *", "hour 'h3' is invalid: expected 0 to 23"),
    ],
)
def test_invalid_schedule_is_rejected_with_a_reason(text: str, says: str) -> None:
    with pytest.raises(ValueError, match=says):
        parse_cron_schedule(text, "web")


@pytest.mark.parametrize(
    ("text", "is_ever"),
    [
        ("0 0 30 2 *", False),
        ("0 0 31 4,6,9,11 ?", False),
        ("0 0 29 2 *", True),
        ("0 0 31 */2 *", True),
        ("0 0 31 2 mon", True),
    ],
)
def test_schedule_must_match_a_date_that_exists(text: str, is_ever: bool) -> None:
    assert parse_cron_expression(text, "web").is_satisfiable is is_ever
    job = ServiceSpec("web", TaskSpec(ProcessSpec(("backup",))), mode=ReplicatedJob(), schedule=CronSchedule(text))
    assert find_spec_problems(job) == (
        []
        if is_ever
        else [f"schedule {text!r} never fires: the day of the month does not occur in any of the selected months"]
    )
