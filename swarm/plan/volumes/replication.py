"""Decides when a volume is replicated, and to which node. Pure.

    due: a round is stored with its target --the transfer succeeds--> the replica is recorded, and the round ends
                                 | +-- a node is lost, or the volume is moved: the round ends without effect

A round covers all colocated volumes, and their replicas are recorded atomically. Late or duplicate reports from a
target change nothing, so a new leader simply continues.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from attrs import evolve

from swarm.classes import frozen
from swarm.model.changes import Transaction, Update
from swarm.model.ids import NO_NODE, Instant, NodeId
from swarm.model.objects import NEVER, Volume
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.replicas import (
    FailoverPolicy,
    ReplicationFailure,
    ReplicationPolicy,
    ReplicationRound,
    VolumeReplica,
)
from swarm.plan.volumes.colocation import find_volume_group
from swarm.plan.volumes.readiness import find_volume_problem, is_awaiting_first_use
from swarm.plan.volumes.targets import can_transfer_volumes_now, choose_replica_target
from swarm.plan.volumes.uncovered import find_relocation_obstacle
from swarm.plan.volumes.usage import find_used_group

REPLICA_NODE_GRACE_S = 600.0
"""Seconds to wait for an unavailable node that holds a replica. After that, a full replica is sent to another node instead.
"""


@frozen
class ReplicationStep:
    """The next replication step for a group of colocated volumes."""

    changes: Transaction = ()
    at: Instant | None = None
    """The time at which to plan again; None to wait for a change in the store."""
    trouble: str = ""
    """The reason why the volumes cannot be replicated."""


def plan_replication(view: StoreView, group: Sequence[Volume], transfer_token: str, now: Instant) -> ReplicationStep:
    """Return the next replication step for a group of colocated volumes. `transfer_token` is used if the step starts a
    new round.
    """
    rule, source, obstacle = (
        _find_group_rule(view, group),
        _find_source_node(group),
        _find_replication_obstacle(view, group),
    )
    # A round is in progress: let it continue, or cancel it if it can no longer succeed.
    if any(volume.copies.round is not None for volume in group):
        if (
            rule.count
            and not obstacle
            and all(_can_round_continue(view, volume.copies.round, source) for volume in group)
        ):
            return ReplicationStep()
        return ReplicationStep(_set_replication_round(group, None))
    if not rule.count or obstacle:
        return ReplicationStep(trouble=obstacle if rule.count else "")
    if any(volume.homes[0].promotion is not None for volume in group):
        return ReplicationStep()  # the source is not marked yet
    failures = [volume.copies.failure for volume in group if volume.copies.failure is not None]
    if failures and now < (retry_at := Instant(max(failure.at for failure in failures) + rule.every_s)):
        return ReplicationStep(at=retry_at, trouble=failures[0].error)
    replicas = [copy for copy in find_common_replicas(group) if copy.node_id != source]
    usable = [copy for copy in replicas if can_transfer_volumes_now(view.node(copy.node_id))]
    # Replicas on unavailable nodes still count during a grace period, to avoid a full transfer after a short outage.
    grace_until = {
        copy.node_id: Instant(copy.at + rule.every_s + REPLICA_NODE_GRACE_S) for copy in replicas if copy not in usable
    }
    available = len(usable) + sum(until > now for until in grace_until.values())
    # Too few replicas: create one on a new node.
    if available < rule.count:
        target = choose_replica_target(view, group, {source, *(copy.node_id for copy in replicas)})
        if target:
            return ReplicationStep(
                _set_replication_round(group, ReplicationRound(source, target, transfer_token, began_at=now))
            )
    # Otherwise refresh the oldest replica when it is due.
    if usable:
        oldest = min(usable, key=lambda copy: copy.at)
        if now < oldest.at + rule.every_s:
            return ReplicationStep(at=Instant(oldest.at + rule.every_s))
        return ReplicationStep(
            _set_replication_round(group, ReplicationRound(source, oldest.node_id, transfer_token, oldest.moment, now))
        )
    if available:
        return ReplicationStep(at=min(until for until in grace_until.values() if until > now))
    return ReplicationStep(
        trouble="no other node can keep a copy: a node needs a Docker Engine and this version of swarm"
    )


def find_replication_error(view: StoreView, volume: Volume) -> str:
    """Return why a volume is currently not being replicated. Empty if replication is healthy or disabled."""
    if volume.copies.round is not None:
        return volume.copies.round.error
    group = find_used_group(view, volume)
    if not _find_group_rule(view, group).count:
        return ""
    # Incomplete copies are still made, so that they are current if the user gives up the data that they lack.
    return plan_replication(view, group, "", NEVER).trouble or find_relocation_obstacle(view, group)


def _find_group_rule(view: StoreView, group: Sequence[Volume]) -> ReplicationPolicy:
    """Return the rule by which these volumes are copied. The rules of the group's unused members count too."""
    return merge_replication_rules([*group, *find_volume_group(view, group[0])])


def merge_replication_rules(group: Iterable[Volume]) -> ReplicationPolicy:
    """Return the replication rule for a group of colocated volumes: the most demanding value of each setting."""
    rules = [volume.copies.rule for volume in group if volume.copies.rule.count]
    if not rules:
        return ReplicationPolicy()
    on_loss = FailoverPolicy.COPY if any(rule.on_loss is FailoverPolicy.COPY for rule in rules) else FailoverPolicy.WAIT
    max_age_s = min((rule.max_age_s for rule in rules if rule.max_age_s is not None), default=None)
    return ReplicationPolicy(max(rule.count for rule in rules), min(rule.every_s for rule in rules), on_loss, max_age_s)


def apply_round_report(
    view: StoreView, transfer_token: str, target: NodeId, now: Instant, *, age_s: float, paused_s: float, error: str
) -> Transaction:
    """Return the changes that record the result of a replication round, as reported by the target node: either a
    complete replica or a failure. A late or duplicate report changes nothing.
    """
    group = [volume for volume in view.volumes.all() if _matches_round(volume.copies.round, transfer_token, target)]
    round = group[0].copies.round if group else None
    if round is None or error:
        return () if round is None else _set_replication_round(group, evolve(round, error=error))
    copy = VolumeReplica(target, format_node_name(view, target), transfer_token, Instant(now - age_s), paused_s)
    count, changes = max(1, _find_group_rule(view, group).count), list[Update]()
    for volume in group:
        replicas = (copy, *(other for other in volume.copies.kept if other.node_id != target))
        changes.append(
            Update(evolve(volume, copies=evolve(volume.copies, kept=replicas[:count], round=None, failure=None)))
        )
    return tuple(changes)


def abort_replication_round(
    view: StoreView, transfer_token: str, target: NodeId, error: str, now: Instant
) -> Transaction:
    """Return the changes that abort a replication round because it paused the service for too long. The next round
    starts only after a full replication interval.
    """
    group = [volume for volume in view.volumes.all() if _matches_round(volume.copies.round, transfer_token, target)]
    failure = ReplicationFailure(error, now)
    return tuple(
        [Update(evolve(volume, copies=evolve(volume.copies, round=None, failure=failure))) for volume in group]
    )


def _matches_round(round: ReplicationRound | None, transfer_token: str, target: NodeId) -> bool:
    return round is not None and (round.ticket, round.target) == (transfer_token, target)


def _find_source_node(group: Sequence[Volume]) -> NodeId:
    """Return the primary node that all of the volumes share, or `NO_NODE` unless they all have the same single primary
    node.
    """
    primary_nodes = {tuple(primary.node_id for primary in volume.homes) for volume in group}
    return next(iter(primary_nodes))[0] if len(primary_nodes) == 1 and len(next(iter(primary_nodes))) == 1 else NO_NODE


def _find_replication_obstacle(view: StoreView, group: Sequence[Volume]) -> str:
    for volume in group:
        if not volume.homes or is_awaiting_first_use(volume.homes[0]):
            return f"volume {volume.name} has no data yet"
        if len(volume.homes) > 1:
            return f"volume {volume.name} has separate data on {len(volume.homes)} nodes"
        if volume.move is not None or volume.copies.recovery is not None:
            return f"volume {volume.name} is moving"
        if problem := find_volume_problem(view, volume):
            return problem.text
    source = _find_source_node(group)
    if not source:
        where = ", ".join(f"{volume.name} on {volume.homes[0].hostname}" for volume in group)
        return f"volumes that are used together are on different nodes: {where}"
    if not can_transfer_volumes_now(view.node(source)):
        return f"node {group[0].homes[0].hostname} cannot give it: it is down, older, or has no Docker Engine"
    return ""


def _can_round_continue(view: StoreView, round: ReplicationRound | None, source: NodeId) -> bool:
    """Return whether a round can still succeed. A volume that has just joined its group has no round, and is included
    in the next one.
    """
    return round is None or (round.source == source and can_transfer_volumes_now(view.node(round.target)))


def find_common_replicas(group: Sequence[Volume]) -> list[VolumeReplica]:
    """Return the replicas that exist for all of the volumes, on the same node and from the same snapshot."""
    first, *others = group
    moments = [{(copy.node_id, copy.moment) for copy in volume.copies.kept} for volume in others]
    return [
        copy for copy in first.copies.kept if all((copy.node_id, copy.moment) in snapshots for snapshots in moments)
    ]


def _set_replication_round(group: Iterable[Volume], round: ReplicationRound | None) -> Transaction:
    """Return the changes that set the replication round of these volumes, or clear it if `round` is None."""
    changed = [volume for volume in group if volume.copies.round != round]
    return tuple([Update(evolve(volume, copies=evolve(volume.copies, round=round))) for volume in changed])
