"""Parses and validates a backup policy's retention rule and schedule, as users write them."""

from __future__ import annotations

import re

from swarm.model.backups.policy import KEEP_ALL, Retention
from swarm.model.cron.crontab import parse_cron_expression, split_time_zone
from swarm.model.rules.validate import find_time_zone_problem
from swarm.model.specs.cron import has_seconds_or_interval
from swarm.model.text.quote import quote_input

SCHEDULE_LENGTH_MAX = 500

RETENTION_COUNT_MAX = 1000
"""The largest number in a retention rule. Every kept backup is an object in the store."""
_FIELD_BY_UNIT = {"": "last", "h": "hourly", "d": "daily", "w": "weekly", "m": "monthly", "y": "yearly"}
_ITEM_PATTERN = re.compile(r"([0-9]{1,9})([hdwmy]?)")


def parse_retention(text: str) -> Retention:
    """Parse a rule such as `7d,4w,6m`, or `all`. Raise `ValueError` with a hint about the syntax.

    The units are `h`, `d`, `w`, `m` and `y`. A number without a unit keeps that many of the latest backups.
    """
    if text.strip().lower() == "all":
        return KEEP_ALL
    counts: dict[str, int] = {}
    for item in text.lower().split(","):
        match = _ITEM_PATTERN.fullmatch(item.strip())
        if match is None:
            raise ValueError(
                f"{quote_input(text)} is not a retention rule: write `all`, or counts such as 7d,4w,6m "
                "(h: hourly, d: daily, w: weekly, m: monthly, y: yearly; no unit: the latest backups)"
            )
        name, count = _FIELD_BY_UNIT[match[2]], int(match[1])
        if name in counts:
            raise ValueError(f"{quote_input(text)} has two counts with the same unit: remove one")
        # A rule of zeros would be equal to `KEEP_ALL`, which is the opposite of what it says.
        if not 1 <= count <= RETENTION_COUNT_MAX:
            raise ValueError(f"the counts in {quote_input(text)} must be between 1 and {RETENTION_COUNT_MAX}")
        counts[name] = count
    return Retention(**counts)


def format_retention(retention: Retention) -> str:
    """Return a rule in the form that `parse_retention` reads."""
    counts = [(getattr(retention, name), unit) for unit, name in _FIELD_BY_UNIT.items()]
    return ",".join([f"{count}{unit}" for count, unit in counts if count]) or "all"


def find_schedule_problem(schedule: str) -> str:
    """Return why a schedule is invalid, or an empty string if it is valid. The empty schedule is valid and never due."""
    if not schedule:
        return ""
    if len(schedule) > SCHEDULE_LENGTH_MAX:
        return f"schedule {quote_input(schedule)} is longer than {SCHEDULE_LENGTH_MAX} characters"
    zone, times = split_time_zone(schedule)
    if has_seconds_or_interval(times):
        return (
            f"schedule {quote_input(times)} cannot be used for backups, which support neither seconds nor @every: "
            "use five fields, as in 'H */6 * * *'"
        )
    try:
        expression = parse_cron_expression(times, "")
    except ValueError as error:
        return f"schedule {error}"
    if not expression.is_satisfiable:
        return f"schedule {quote_input(times)} never fires: the day of the month does not occur in any of the selected months"
    return find_time_zone_problem(zone) if zone else ""
