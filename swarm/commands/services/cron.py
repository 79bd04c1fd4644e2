"""Applies the cron schedule flags of a job, such as `--schedule "0 3 * * *" --time-zone Europe/Berlin`."""

from __future__ import annotations

from attrs import evolve

from swarm.commands.services.flag_values import (
    Flags,
    apply_choice_flag,
    apply_value_flag,
    format_flag_name,
    parse_duration_or_default,
)
from swarm.model.cron.crontab import split_time_zone
from swarm.model.specs import CronSchedule, OverlapPolicy
from swarm.model.text.durations import parse_duration_s

SCHEDULE_OPTION_KEYS = ("time_zone", "schedule_overlap", "schedule_deadline", "schedule_pause", "schedule_resume")


def apply_schedule_flags(flags: Flags, current_schedule: CronSchedule | None) -> CronSchedule | None:
    """Return the stored schedule with the flags applied. `--schedule none` removes it."""
    text = flags.get("schedule")
    if text is not None and text.strip().lower() == "none":
        current_schedule = None
    elif text is not None:
        zone, times = split_time_zone(text)
        if zone and flags.get("time_zone", zone) != zone:
            raise ValueError("--schedule and --time-zone name different time zones: remove one of them")
        base = current_schedule or CronSchedule(times)
        current_schedule = evolve(base, times=times, time_zone=zone or base.time_zone)
    given = [key for key in SCHEDULE_OPTION_KEYS if key in flags]
    if not given:
        return current_schedule
    if current_schedule is None:
        raise ValueError(f"{format_flag_name(given[0])} requires a schedule: add --schedule '0 3 * * *'")
    if "schedule_pause" in flags and "schedule_resume" in flags:
        raise ValueError("--schedule-pause and --schedule-resume are mutually exclusive")
    return evolve(
        current_schedule,
        time_zone=flags.get("time_zone", current_schedule.time_zone),
        overlap=apply_choice_flag(flags, "schedule_overlap", OverlapPolicy, current_schedule.overlap),
        deadline_s=apply_value_flag(flags, "schedule_deadline", parse_duration_or_default, current_schedule.deadline_s),
        is_paused=(current_schedule.is_paused or "schedule_pause" in flags) and "schedule_resume" not in flags,
    )


def parse_time_limit_s(text: str) -> float | None:
    """Parse the value of `--time-limit`. Return None for `none`, which removes the limit."""
    return None if text.strip().lower() == "none" else parse_duration_s(text)


def format_schedule(schedule: CronSchedule | None) -> str:
    if schedule is None:
        return ""
    notes = [
        schedule.time_zone,
        "" if schedule.overlap is OverlapPolicy.SKIP else f"overlap {schedule.overlap}",
        "" if schedule.deadline_s is None else f"at most {schedule.deadline_s:g} s late",
        "paused" if schedule.is_paused else "",
    ]
    return f"{schedule.times} ({', '.join(filter(None, notes))})"
