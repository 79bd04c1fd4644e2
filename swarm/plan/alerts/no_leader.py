"""Decides when a manager alerts that it has no leader, and words that alert. Pure.

Without a leader nothing can be committed, so this alert is not in the store. Each manager decides by itself, from the
statuses of the managers that it can reach.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from attrs import evolve

from swarm.classes import frozen
from swarm.model.alerts import Alert
from swarm.model.ids import Instant, RaftId
from swarm.model.quorum_advice import NO_LEADER_ADVICE

NO_LEADER_KIND = "no-leader"
ALERT_AFTER_S = 30.0
"""Seconds without a leader before the alert fires. An election takes a few seconds."""
TURN_S = 300.0
"""Seconds that a manager waits for each reachable manager with a lower Raft ID. It does post in the end, because that
manager may run an older version, or be unable to reach the webhooks.
"""


@frozen
class ReachableManager:
    """Another manager that has answered a request for its status."""

    raft_id: RaftId
    has_leader: bool


def is_alert_due(own_id: RaftId, leaderless_s: float, others: Collection[ReachableManager]) -> bool:
    """Return True if a manager that has had no leader for `leaderless_s` seconds must post the alert."""
    if any(other.has_leader for other in others):
        return False  # only this manager is cut off, which the leader reports
    return leaderless_s >= ALERT_AFTER_S + TURN_S * sum(other.raft_id < own_id for other in others)


def build_no_leader_alert(alert_id: str, manager_name: str, missing_names: Sequence[str], fired_at: Instant) -> Alert:
    """Return the firing alert of a manager that cannot reach the managers in `missing_names`."""
    cause = f"it cannot reach {', '.join(missing_names)}" if missing_names else "no election succeeds"
    text = (
        f"manager {manager_name} has no leader: {cause}. Without a leader, nothing can be changed, moved or backed "
        f"up, and at-most-one tasks stop. To recover, {NO_LEADER_ADVICE}"
    )
    return Alert(alert_id, NO_LEADER_KIND, "", manager_name, text, fired_at, fired_number=1)


def resolve_no_leader_alert(alert: Alert, now: Instant) -> Alert:
    """Return the alert once its manager has a leader again."""
    return evolve(alert, resolved_at=now, resolved_number=2, resolution="the cluster has a leader again")
