"""Decides when a volume is copied, and to which node. Pure.

    due:  a round is stored, with its target --both nodes work--> the copy counts, and the round ends
                                 |
                                 +-- a node is lost, or the data move: the round ends without effect

A round has all volumes that are used together, and their copies count together, or none does. What a target reports late or twice
changes nothing. So a new leader just goes on.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from attrs import evolve, frozen

from swarm.model.changes import Group, Update
from swarm.model.ids import NO_NODE, Instant, NodeId
from swarm.model.objects import NEVER, Volume
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.replicas import Copy, CopyRound, CopyRule, OnLoss, RoundFailure
from swarm.plan.volumes.colocation import group_of
from swarm.plan.volumes.readiness import find_problem, is_unused
from swarm.plan.volumes.targets import can_keep, choose_replica_target

AWAY_S = 600.0
"""A node with a copy may be away for so long before another one gets all of the data."""


@frozen
class Next:
    """What follows for volumes that are used together."""

    changes: Group = ()
    at: Instant | None = None
    """When to look again; None if something has to change first."""
    trouble: str = ""
    """Why no copy can be made."""


def next_copy(view: StoreView, group: Sequence[Volume], ticket: str, now: Instant) -> Next:
    """What the store's state asks for now. `ticket` is for a new round."""
    rule, source, trouble = rule_of(group), _source(group), _trouble(view, group)
    if any(volume.copies.round is not None for volume in group):
        if rule.count and not trouble and all(_goes_on(view, volume.copies.round, source) for volume in group):
            return Next()
        return Next(_with_round(group, None))
    if not rule.count or trouble:
        return Next(trouble=trouble if rule.count else "")
    if any(volume.homes[0].promotion is not None for volume in group):
        return Next()  # the source is not marked yet
    failures = [volume.copies.failure for volume in group if volume.copies.failure is not None]
    if failures and now < (retry_at := Instant(max(one.at for one in failures) + rule.every_s)):
        return Next(at=retry_at, trouble=failures[0].error)
    kept = [copy for copy in common_copies(group) if copy.node_id != source]
    usable = [copy for copy in kept if can_keep(view.node(copy.node_id))]
    patience = {copy.node_id: Instant(copy.at + rule.every_s + AWAY_S) for copy in kept if copy not in usable}
    present = len(usable) + sum(until > now for until in patience.values())
    if present < rule.count:
        target = choose_replica_target(view, group, {source, *(copy.node_id for copy in kept)})
        if target:
            return Next(_with_round(group, CopyRound(source, target, ticket, began_at=now)))
    if usable:
        oldest = min(usable, key=lambda copy: copy.at)
        if now < oldest.at + rule.every_s:
            return Next(at=Instant(oldest.at + rule.every_s))
        return Next(_with_round(group, CopyRound(source, oldest.node_id, ticket, oldest.moment, now)))
    if present:
        return Next(at=min(until for until in patience.values() if until > now))
    return Next(trouble="no other node can keep a copy: that takes a Docker Engine, and this version of swarm")


def trouble(view: StoreView, volume: Volume) -> str:
    """Why no copy of a volume is made at present; empty if all is well, or none is wanted."""
    if volume.copies.round is not None:
        return volume.copies.round.error
    group = group_of(view, volume)
    return next_copy(view, group, "", NEVER).trouble if rule_of(group).count else ""


def rule_of(group: Iterable[Volume]) -> CopyRule:
    """What holds for volumes that are used together: the most that any of them asks for."""
    rules = [volume.copies.rule for volume in group if volume.copies.rule.count]
    if not rules:
        return CopyRule()
    on_loss = OnLoss.COPY if any(rule.on_loss is OnLoss.COPY for rule in rules) else OnLoss.WAIT
    max_age_s = min((rule.max_age_s for rule in rules if rule.max_age_s is not None), default=None)
    return CopyRule(max(rule.count for rule in rules), min(rule.every_s for rule in rules), on_loss, max_age_s)


def apply_round_report(
    view: StoreView, ticket: str, target: NodeId, now: Instant, *, age_s: float, paused_s: float, error: str
) -> Group:
    """The changes after a target has told that it has a whole copy, or why not. Nothing if it comes late or twice."""
    group = [volume for volume in view.volumes.all() if _is_of(volume.copies.round, ticket, target)]
    round = group[0].copies.round if group else None
    if round is None or error:
        return () if round is None else _with_round(group, evolve(round, error=error))
    copy = Copy(target, node_name(view, target), ticket, Instant(now - age_s), paused_s)
    count, changes = max(1, rule_of(group).count), list[Update]()
    for volume in group:
        kept = (copy, *(other for other in volume.copies.kept if other.node_id != target))
        changes.append(
            Update(evolve(volume, copies=evolve(volume.copies, kept=kept[:count], round=None, failure=None)))
        )
    return tuple(changes)


def give_up_round(view: StoreView, ticket: str, target: NodeId, error: str, now: Instant) -> Group:
    """Return the changes that end a round which paused the service for too long. The next one waits for the full interval."""
    group = [volume for volume in view.volumes.all() if _is_of(volume.copies.round, ticket, target)]
    failure = RoundFailure(error, now)
    return tuple([Update(evolve(one, copies=evolve(one.copies, round=None, failure=failure))) for one in group])


def _is_of(round: CopyRound | None, ticket: str, target: NodeId) -> bool:
    return round is not None and (round.ticket, round.target) == (ticket, target)


def _source(group: Sequence[Volume]) -> NodeId:
    """The node that has all of the volumes; none if there is no such node."""
    homes = {tuple(home.node_id for home in volume.homes) for volume in group}
    return next(iter(homes))[0] if len(homes) == 1 and len(next(iter(homes))) == 1 else NO_NODE


def _trouble(view: StoreView, group: Sequence[Volume]) -> str:
    for volume in group:
        if not volume.homes or is_unused(volume.homes[0]):
            return f"volume {volume.name} has no data yet"
        if len(volume.homes) > 1:
            return f"volume {volume.name} has data of its own on {len(volume.homes)} nodes"
        if volume.move is not None or volume.copies.recovery is not None:
            return f"volume {volume.name} moves"
        if problem := find_problem(view, volume):
            return problem.text
    source = _source(group)
    if not source:
        where = ", ".join(f"{volume.name} on {volume.homes[0].hostname}" for volume in group)
        return f"volumes that are used together are on different nodes: {where}"
    if not can_keep(view.node(source)):
        return f"node {group[0].homes[0].hostname} cannot give it: it is down, older, or has no Docker Engine"
    return ""


def _goes_on(view: StoreView, round: CopyRound | None, source: NodeId) -> bool:
    """Whether a round can still end well. A volume that is new in its group has none, and is in the next one."""
    return round is None or (round.source == source and can_keep(view.node(round.target)))


def common_copies(group: Sequence[Volume]) -> list[Copy]:
    """The copies that all of the volumes have."""
    first, *others = group
    moments = [{(copy.node_id, copy.moment) for copy in volume.copies.kept} for volume in others]
    return [copy for copy in first.copies.kept if all((copy.node_id, copy.moment) in each for each in moments)]


def _with_round(group: Iterable[Volume], round: CopyRound | None) -> Group:
    """These volumes with a round, or without one."""
    changed = [volume for volume in group if volume.copies.round != round]
    return tuple([Update(evolve(volume, copies=evolve(volume.copies, round=round))) for volume in changed])
