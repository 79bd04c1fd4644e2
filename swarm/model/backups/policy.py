"""Defines when backups are made, and how long they are kept."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.features import Feature
from swarm.model.features import since as since_feature
from swarm.model.ids import NEVER, Instant
from swarm.model.restrictions import Unrestricted
from swarm.model.visibility import Shown


@frozen(weakref_slot=False)
class Retention:
    """The rule that selects the backups to keep. A backup is kept if any field selects it.

    As in restic, `daily=7` keeps the newest backup of each of the last seven days that have a backup. Periods without a
    backup do not count, so backups do not expire while new ones fail.
    """

    last: Shown[Unrestricted[int]] = 0
    hourly: Shown[Unrestricted[int]] = 0
    daily: Shown[Unrestricted[int]] = 0
    weekly: Shown[Unrestricted[int]] = 0
    monthly: Shown[Unrestricted[int]] = 0
    yearly: Shown[Unrestricted[int]] = 0

    @property
    def keeps_all(self) -> bool:
        """Whether nothing is ever deleted, as with `--keep all`."""
        return self == KEEP_ALL


KEEP_ALL = Retention()
DEFAULT_RETENTION = Retention(last=5, daily=7, weekly=4, monthly=6)
"""The default rule. Without `last`, a backup made just before an upgrade would be replaced by the next backup of that
day.
"""
DEFAULT_SCHEDULE = "H 3 * * *"


@frozen(weakref_slot=False)
class BackupPolicy:
    """The backup settings of a volume."""

    target: Shown[str]
    """The name of the `BackupTarget`."""
    schedule: Shown[str] = DEFAULT_SCHEDULE
    """A cron expression, as for scheduled jobs. If it is empty, backups are made only on request."""
    keep: Shown[Retention] = DEFAULT_RETENTION
    since: Shown[Instant] = NEVER
    """The time at which the target or the schedule was last changed. No backup was due before this time."""
    keeps_before: Shown[Instant] = NEVER
    """Backups from before this time do not expire, because they may have been made under a rule that kept more. It is
    the time at which the volume got this target, the target was taken over from another cluster, an older state of the
    cluster was restored, or another volume of the group lost its policy. `--keep` without `--backup` clears it.
    """
    verify: Shown[str] = field(default="", metadata=since_feature(Feature.VERIFICATION))
    """A cron expression for verifications of the newest backup. If it is empty, they run only on request."""
    verify_since: Shown[Instant] = field(default=NEVER, metadata=since_feature(Feature.VERIFICATION))
    """The time at which the target or `verify` was last changed, or NEVER without such a schedule."""
