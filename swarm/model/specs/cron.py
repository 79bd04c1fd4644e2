"""Defines the cron schedule of a job, as in `--schedule "0 3 * * *" --time-zone Europe/Berlin`."""

from __future__ import annotations

from enum import StrEnum

from attrs import field

from swarm.classes import frozen
from swarm.model.features import Feature, since
from swarm.model.visibility import Shown

UTC = "UTC"

INTERVAL_KEYWORD = "@every"
_FIELD_COUNT_WITH_SECONDS = 6


def has_seconds_or_interval(text: str) -> bool:
    """Return whether a schedule has a seconds field or is an interval, neither of which a crontab can express."""
    words = text.lower().split()
    return len(words) == _FIELD_COUNT_WITH_SECONDS or words[:1] == [INTERVAL_KEYWORD]


class OverlapPolicy(StrEnum):
    """The action to take when a run is due while the previous run is still active."""

    SKIP = "skip"
    """Skip the new run, and note this in the history."""
    QUEUE = "queue"
    """Start the new run when the previous one has finished. At most one run is queued."""
    REPLACE = "replace"
    """Stop the previous run and start the new one."""
    ALLOW = "allow"
    """Let the runs overlap."""


@frozen(weakref_slot=False)
class CronSchedule:
    """The cron schedule on which a job's runs start."""

    times: Shown[str] = field(metadata=since(Feature.CRON_INTERVALS, when=has_seconds_or_interval))
    """The schedule as the author wrote it: crontab fields, a nickname such as `@daily`, or `@every` and a duration."""
    time_zone: Shown[str] = UTC
    """The name of a time zone in the tz database."""
    overlap: Shown[OverlapPolicy] = OverlapPolicy.SKIP
    deadline_s: Shown[float | None] = None
    """The maximum number of seconds by which a missed run may start late. If None, a missed run may start at any time
    until the next run is due.
    """
    is_paused: Shown[bool] = False
    """Whether the schedule is paused, so that no run starts automatically."""
