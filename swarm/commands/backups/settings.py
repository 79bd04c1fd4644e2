"""Parses and formats the flags for backup schedules and retention."""

from __future__ import annotations

from swarm.commands.common.context import exit_with_usage_error, report_usage_errors
from swarm.model.backups.policy import Retention
from swarm.model.rules.backup_policies import find_schedule_problem, parse_retention

NO_SCHEDULE = "none"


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
    """Describe a schedule, as in `at 'H 3 * * *'` or `only on request`."""
    return f"at '{schedule}'" if schedule else "only on request"
