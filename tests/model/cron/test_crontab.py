"""What can be written as a schedule, and what is said to everything else."""

from __future__ import annotations

import pytest

from swarm.model.cron.crontab import NICKNAMES, Times, times_of
from swarm.model.rules.validate import problems
from swarm.model.specs import ProcessSpec, ReplicatedJob, Schedule, ServiceSpec, TaskSpec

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
        ("0 0 * * 1/2", "0 0 * * 1,3,5"),
        ("0 0 * * 7/2", "0 0 * * sun"),
        ("@daily", "  0  0 * * * "),
        *[(name.upper(), fields) for name, fields in NICKNAMES.items()],
    ],
)
def test_spellings(text: str, same: str) -> None:
    assert times_of(text, "web") == times_of(same, "web")


def test_fields() -> None:
    found = times_of("*/30 9-17/4 1,15 */6 mon", "web")
    assert found == Times((0, 30), (9, 13, 17), frozenset({1, 15}), frozenset({1, 7}), frozenset({1}), True, False)


def test_h_is_a_value_of_the_name_and_stays_within_its_range() -> None:
    names = [f"job{number}" for number in range(100)]
    assert times_of("H H * * *", "web") == times_of("h h * * *", "Web")
    assert len({times_of("H * * * *", name).minutes for name in names}) > 30
    assert all(10 <= times_of("H(10-20) * * * *", name).minutes[0] <= 20 for name in names)
    for name in names:
        minutes = times_of("H/15 * * * *", name).minutes
        assert len(minutes) == 4 and minutes[0] < 15 and minutes[3] - minutes[0] == 45
        assert max(times_of("0 0 H * *", name).days) <= 28


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("", "has 0 fields"),
        ("0 3 * *", "has 4 fields"),
        ("0 0 3 * * *", "a schedule has no seconds"),
        ("@reboot", "'@reboot' is not known: @yearly"),
        ("@every 5m", "is not known"),
        ("60 * * * *", "minute '60' is not one of 0 to 59"),
        ("0 24 * * *", "hour '24' is not one of 0 to 23"),
        ("0 0 0 * *", "day of the month '0' is not one of 1 to 31"),
        ("0 0 * foo *", "month 'foo' is not one of 1 to 12 or jan"),
        ("0 0 * * 8", "day of the week '8' is not one of 0 to 7 or sun"),
        ("*/0 * * * *", "a step of 0"),
        ("0 22-2 * * *", "goes backwards: write two ranges, 22-23,0-2"),
        ("*-5 * * * *", "is not a range"),
        ("1,,2 * * * *", "minute '' is not a value"),
        ("-1 * * * *", "minute '-1' is not a value"),
        ("H(9-3) * * * *", "is not a range: write H, H\\(0-29\\) or H/15"),
        ("1 1 1 1 ü", "is not a value"),
        ("hourly * * * *", "minute 'hourly' is not one of 0 to 59"),
        ("0 h3 * * *", "hour 'h3' is not one of 0 to 23"),
    ],
)
def test_mistakes_are_told(text: str, says: str) -> None:
    with pytest.raises(ValueError, match=says):
        times_of(text, "web")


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
def test_a_schedule_needs_a_date_that_comes(text: str, is_ever: bool) -> None:
    assert times_of(text, "web").is_ever is is_ever
    job = ServiceSpec("web", TaskSpec(ProcessSpec(("backup",))), mode=ReplicatedJob(), schedule=Schedule(text))
    assert problems(job) == ([] if is_ever else [f"schedule {text!r} never comes: none of its months has that day"])
