"""Parses and formats the flags for backup schedules and retention."""

from __future__ import annotations

import re

from swarm.commands.common.context import exit_with_usage_error, report_usage_errors
from swarm.model.backups.policy import Retention
from swarm.model.cron.crontab import CRON_NICKNAMES
from swarm.model.rules.backup_policies import find_schedule_problem, parse_retention

NO_SCHEDULE = "none"

_SIMPLE_SCHEDULE_PATTERN = re.compile(r"(H|[0-9]+) (?:\* \* \* \*|([0-9]+) \* \* ([*H0-7]))")
"""Matches a schedule with one run per hour, day or week. The groups are the minute, the hour and the weekday."""
_WEEKDAYS = ("Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday")


def parse_schedule_flag(flag: str, text: str | None) -> str | None:
    """Return a flag's cron expression, an empty string for `none`, or None if the flag was not given."""
    if text is None:
        return None
    # An empty value usually comes from an unset variable in a script, and must not silently stop the backups.
    if not text.strip():
        exit_with_usage_error(f"{flag} is empty: specify a cron expression, or {NO_SCHEDULE}")
    schedule = "" if text.strip().lower() == NO_SCHEDULE else text.strip()
    if problem := find_schedule_problem(schedule):
        exit_with_usage_error(f"{flag}: {problem}")
    return schedule


def parse_keep_flag(flag: str, text: str | None) -> Retention | None:
    """Return a flag's retention rule, or None if the flag was not given."""
    with report_usage_errors(flag):
        return None if text is None else parse_retention(text)


def format_schedule(schedule: str) -> str:
    """Describe an hourly, daily or weekly schedule in words, as in `daily at 03:30 UTC`, and quote any other."""
    match = _SIMPLE_SCHEDULE_PATTERN.fullmatch(CRON_NICKNAMES.get(schedule, schedule))
    if match is None:
        return f"on the schedule '{schedule}'" if schedule else "only on request"
    minute, hour, weekday = match.groups()
    if hour is None:
        return "hourly" if minute == "H" else f"hourly at minute {int(minute)}"
    days = {"*": "daily", "H": "weekly"}.get(weekday) or f"every {_WEEKDAYS[int(weekday) % 7]}"
    if minute == "H":
        return f"{days} between {int(hour):02}:00 and {int(hour):02}:59 UTC"
    return f"{days} at {int(hour):02}:{int(minute):02} UTC"
