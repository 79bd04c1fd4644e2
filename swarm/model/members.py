"""Turns the results of a member's `ready` command into its status, and schedules the command. Pure.

A member is *ready* while it has caught up, so that the service can do without another one. The node only reports: a
member that is not ready keeps running, and keeps its names and its traffic.
"""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.health import FailedProbe
from swarm.model.ids import NEVER, Instant
from swarm.model.specs import HealthCheck
from swarm.model.visibility import Redacted, Shown

PROBE_INTERVAL_S, PROBE_TIMEOUT_S = 5.0, 30.0
"""The defaults for a service whose health check sets none."""
UNREADY_PROBE_INTERVAL_S_MIN = 1.0
ELECTION_S_MAX = 60.0
"""Seconds for which a ready member's command may fail only because the members are electing a leader."""
OUTPUT_REPORT_INTERVAL_S = 30.0
"""The minimum time between two reports that differ only in the command's output. Each is a write to the Raft log."""


@frozen(weakref_slot=False)
class MemberStatus:
    """The result of a member's `ready` command. The times are those of its node's clock."""

    since: Shown[Instant] = NEVER
    """The time at which the task started, or last became ready or unready."""
    is_ready: Shown[bool] = False
    was_ready: Shown[bool] = False
    """Whether the member is ready, or has been at some time."""
    is_overdue: Shown[bool] = False
    """Whether the member has been unready for longer than an election explains."""
    failure: Shown[FailedProbe | None] = None
    failed_at: Shown[Instant] = NEVER

    def describe(self) -> str:
        """Return why the member is not ready, as a phrase that follows its name, or an empty string."""
        if self.is_ready:
            return ""
        text = "is no longer ready" if self.was_ready else "is not ready yet"
        return text if self.failure is None else f"{text}; the ready command failed: {self.failure.result}"


@frozen
class MemberObstacle:
    """The reason why a service with members cannot do without a node now."""

    service: Shown[str]
    text: Redacted[str]
    is_lasting: Shown[bool] = False
    """Whether waiting does not help."""


def advance_member_status(current: MemberStatus, failure: FailedProbe | None, now: Instant) -> MemberStatus:
    """Return the status after a run of the command. `failure` is None if it has passed."""
    if failure is None:
        return current if current.is_ready else MemberStatus(now, is_ready=True, was_ready=True)
    since = now if current.is_ready else min(current.since, now)  # clocks go back, too
    is_overdue = current.is_overdue or now - since >= ELECTION_S_MAX
    is_repeated = failure == current.failure or abs(now - current.failed_at) < OUTPUT_REPORT_INTERVAL_S
    if current.failure is not None and is_repeated and is_overdue == current.is_overdue:
        return current
    return MemberStatus(since, False, current.was_ready, is_overdue, failure, now)


def compute_member_probe_interval_s(health: HealthCheck | None, current: MemberStatus, now: Instant) -> float:
    """Return the seconds until the next run. A member that has just become unready is asked more often."""
    interval_s = (health and health.interval_s) or PROBE_INTERVAL_S
    if current.is_ready:
        return interval_s
    return min(interval_s, max(UNREADY_PROBE_INTERVAL_S_MIN, (now - current.since) / 8))
