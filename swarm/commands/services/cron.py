"""When a job runs by itself, as flags say it: `--schedule "0 3 * * *" --time-zone Europe/Berlin`. Pure."""

from __future__ import annotations

from attrs import evolve

from swarm.commands.services.flag_values import Flags, choice, duration_or_default, flag_of, parsed
from swarm.model.specs import Overlap, Schedule

OTHERS = ("time_zone", "schedule_overlap", "schedule_deadline", "schedule_pause", "schedule_resume")


def with_schedule(flags: Flags, stored: Schedule | None) -> Schedule | None:
    """The schedule after the flags have changed it. `--schedule none` removes it."""
    text = flags.get("schedule")
    if text is not None and text.strip().lower() == "none":
        stored = None
    elif text is not None:
        stored = evolve(stored, times=text) if stored is not None else Schedule(text)
    given = [key for key in OTHERS if key in flags]
    if not given:
        return stored
    if stored is None:
        raise ValueError(f"{flag_of(given[0])} goes with a schedule: add --schedule '0 3 * * *'")
    if "schedule_pause" in flags and "schedule_resume" in flags:
        raise ValueError("--schedule-pause and --schedule-resume exclude each other")
    return evolve(
        stored,
        time_zone=flags.get("time_zone", stored.time_zone),
        overlap=choice(flags, "schedule_overlap", Overlap, stored.overlap),
        deadline_s=parsed(flags, "schedule_deadline", duration_or_default, stored.deadline_s),
        is_paused=(stored.is_paused or "schedule_pause" in flags) and "schedule_resume" not in flags,
    )


def schedule_text(schedule: Schedule | None) -> str:
    if schedule is None:
        return ""
    notes = [
        schedule.time_zone,
        "" if schedule.overlap is Overlap.SKIP else f"overlap {schedule.overlap}",
        "" if schedule.deadline_s is None else f"at most {schedule.deadline_s:g} s late",
        "paused" if schedule.is_paused else "",
    ]
    return f"{schedule.times} ({', '.join(filter(None, notes))})"
