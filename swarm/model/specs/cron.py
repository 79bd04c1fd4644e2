"""When a job runs by itself: `--schedule "0 3 * * *" --time-zone Europe/Berlin`."""

from __future__ import annotations

from enum import StrEnum

from attrs import frozen

UTC = "UTC"


class Overlap(StrEnum):
    """What happens to a run that is due while the last one still goes on."""

    SKIP = "skip"
    """It is left out, with a note in the history."""
    QUEUE = "queue"
    """It starts when the last one has ended. One run waits at most."""
    REPLACE = "replace"
    """The last one is stopped."""
    ALLOW = "allow"
    """Both run."""


@frozen(weakref_slot=False)
class Schedule:
    """The times at which a job's runs begin."""

    times: str
    """Five fields as in a crontab, or `@daily` and its kin, as the author wrote them."""
    time_zone: str = UTC
    """A name of the tz database."""
    overlap: Overlap = Overlap.SKIP
    deadline_s: float | None = None
    """A run that nobody could start in time still starts if it is less than this late. None: until the next is due."""
    is_paused: bool = False
    """No run begins by itself."""
