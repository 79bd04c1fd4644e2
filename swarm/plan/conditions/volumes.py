"""Declares the conditions of volumes and their copies, whether or not a task is waiting for them. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from attrs import evolve

from swarm.model.features import Feature
from swarm.model.ids import NEVER, Instant, NodeId
from swarm.model.reports.conditions import Check, Level
from swarm.model.states import CsiVolumePhase, NodeState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import format_size, format_span
from swarm.model.volumes.csi import CsiVolume
from swarm.model.volumes.local import Volume
from swarm.model.volumes.markers import DirectoryRole
from swarm.plan.conditions.phrases import quote_for_shell, truncate_node_text
from swarm.plan.conditions.rules import Evaluation, Healthy, Problem, append_reason, condition
from swarm.plan.conditions.subjects import CSI_VOLUME, VOLUME
from swarm.plan.formatting import format_list
from swarm.plan.volumes.colocation import find_consumer_services
from swarm.plan.volumes.csi.node_affinity import format_volume_status
from swarm.plan.volumes.csi.steps import explain_blocked_volume
from swarm.plan.volumes.directories import DirectoryRelation, classify_directory, find_conflicts, find_data_node
from swarm.plan.volumes.failover import find_lost_primary
from swarm.plan.volumes.members import describe_other_copies
from swarm.plan.volumes.pruning import find_obsolete_directories, find_prune_obstacle
from swarm.plan.volumes.readiness import find_volume_problem
from swarm.plan.volumes.replica_health import assess_replicas
from swarm.plan.volumes.replication import find_replication_error

BLOCKED_GRACE_S = 120.0
"""Seconds for which a volume must be blocked. After a restore, the nodes need time to report their directories."""
COPY_GRACE_S = 120.0
"""Seconds for which a copy must be overdue. After an outage of the whole cluster, replication needs time to catch up."""
FIRST_COPY_GRACE_S = 900.0
"""Seconds for which a replicated volume may have no copy at all while no transfer is making progress."""
ABORTED_MOVE_REPORT_S = 3600.0
"""Seconds for which an aborted volume move is reported as a problem. After that it is reported as a suggestion, since
the operator may have decided to leave the volume in place.
"""


@condition("volume-blocked", VOLUME, Check.VOLUME, alert=Feature.CONDITIONS)
def assess_data(view: StoreView, volume: Volume, now: Instant) -> Iterator[Problem]:
    """Report a volume whose data is missing, stale, unconfirmed or diverged. No task may start with it."""
    if problem := find_volume_problem(view, volume):
        # A remedy must be a command that can be pasted. Choosing a directory is the operator's decision, so that advice
        # goes in the text.
        text = "; ".join(filter(None, (truncate_node_text(problem.text), problem.remedy)))
        nodes = [*volume.nodes, *(directory.node_id for directory in find_conflicts(volume))]
        # The problem has no timestamp. A new leader assumes that it is old, unless the cluster was just restored.
        since = NEVER if volume.verification is None and problem.remedy else None
        yield Problem(Level.ERROR, "blocked", text, nodes=nodes, grace_s=BLOCKED_GRACE_S, since=since)


@condition("volume-lost", VOLUME, Check.VOLUME)
def assess_primary_nodes(view: StoreView, volume: Volume, now: Instant) -> Iterator[Problem]:
    """Report a volume whose node is down or has left the cluster, and the failover to its copy."""
    if (recovery := volume.copies.recovery) is not None:
        target = format_node_name(view, recovery.node_id)
        if recovery.error:
            text = f"is lost, and failover to its copy on {target} failed: {recovery.error}"
            yield _make_problem(volume, Level.ERROR, "failover failed", text, [recovery.node_id])
        else:
            yield _make_problem(
                volume, Level.NOTICE, "failing over", f"is failing over to its copy on {target}", [recovery.node_id]
            )
        return
    nodes = [(primary, find_data_node(view, primary)) for primary in volume.homes if primary.node_id]
    if lost := [primary for primary, node in nodes if node is None or node.status.state is NodeState.DOWN]:
        is_needed = len(lost) == len(volume.homes) and bool(find_consumer_services(view, volume.name))
        text = f"is on {format_list([it.hostname or it.node_id for it in lost])}, which the cluster has lost"
        if copies := describe_other_copies(view, volume):
            is_needed, text = False, f"{text}; {copies}"
        level, ids = Level.ERROR if is_needed else Level.NOTICE, [it.node_id for it in lost]
        yield evolve(_make_problem(volume, level, "node down", text, ids), effect="unreachable")


@condition("move-failed", VOLUME, Check.VOLUME)
def assess_move(view: StoreView, volume: Volume, now: Instant) -> Iterator[Problem]:
    """Report a volume move that has an error or was aborted."""
    if (move := volume.move) is not None and move.error:
        text = f"cannot be moved to {format_node_name(view, move.target)}: {move.error}"
        yield _make_problem(volume, Level.WARNING, "move failed", text, [move.source, move.target])
    if (failure := volume.move_failure) is not None:
        target, age_s = format_node_name(view, failure.target), now - failure.at
        level = Level.SUGGESTION if age_s > ABORTED_MOVE_REPORT_S else Level.WARNING
        text = f"failed to move to {target} {format_span(age_s)} ago: {failure.error}"
        yield _make_problem(volume, level, "move failed", text, [failure.target])


@condition("copy-failed", VOLUME, Check.VOLUME)
def assess_copy_attempts(view: StoreView, volume: Volume, now: Instant) -> Iterator[Problem]:
    """Report a copy that fails, has failed, or cannot start."""
    copies = volume.copies
    is_in_transit = volume.move is not None or copies.recovery is not None
    if (round := copies.round) is not None and round.error and not is_in_transit:
        text = f"cannot be copied to {format_node_name(view, round.target)}: {round.error}"
        yield _make_problem(volume, Level.WARNING, "copy failed", text, [round.source, round.target])
    if assess_replicas(view, volume) is None or find_lost_primary(view, volume) is not None:
        return
    if copies.failure is not None:
        text = f"had a failed copy attempt {format_span(now - copies.failure.at)} ago: {copies.failure.error}"
        yield _make_problem(volume, Level.WARNING, "copy failed", text, volume.nodes)
        return
    is_idle = round is None and not is_in_transit and find_volume_problem(view, volume) is None
    if is_idle and copies.rule.count and (reason := find_replication_error(view, volume)):
        yield _make_problem(volume, Level.WARNING, "not copied", f"is not being copied: {reason}", volume.nodes)


@condition("copies-missing", VOLUME, Check.VOLUME)
def assess_copy_count(view: StoreView, volume: Volume, now: Instant) -> Iterator[Problem]:
    """Report a volume that has fewer recent copies than its policy asks for, unless `copy-overdue` covers it."""
    copies, health = volume.copies, assess_replicas(view, volume)
    if health is None or not copies.kept or find_lost_primary(view, volume) is not None:
        return
    holders, desired = [copy.node_id for copy in health.available], health.rule.count
    if len(holders) < desired:
        is_being_added = copies.round is not None and copies.round.target not in holders
        level, label = (Level.PENDING, "copying") if is_being_added else (Level.WARNING, "copy missing")
        text = f"has {len(holders)} of {desired} {'copy' if desired == 1 else 'copies'} on nodes that are up"
        yield _make_problem(volume, level, label, text, [copy.node_id for copy in copies.kept])
    for copy in health.available[1:]:
        if now - copy.at >= health.stale_after_s:
            every, age = format_span(health.rule.every_s), format_span(now - copy.at)
            text = f"should be copied every {every}, but its copy on {copy.hostname} is {age} old"
            yield _make_problem(volume, Level.WARNING, "copy overdue", text, [copy.node_id])


@condition("copy-overdue", VOLUME, Check.VOLUME, alert=Feature.ALERTS)
def assess_newest_copy(view: StoreView, volume: Volume, now: Instant) -> Evaluation:
    """Report a volume with no copy newer than two intervals plus five minutes."""
    health = assess_replicas(view, volume)
    if health is None:
        return Healthy("the volume is no longer copied")
    # A copy on a node that is down is not overdue until it is too old; that node has an alert of its own.
    copied_at = max((copy.at for copy in health.available or volume.copies.kept), default=None)
    if copied_at is None:
        round = volume.copies.round
        is_transferring = round is not None and not round.error
        level, label = Level.PENDING, "copying" if is_transferring else "no copy"
        text = f"volume {volume.name} has no copy"
        grace_s = FIRST_COPY_GRACE_S + (health.stale_after_s if is_transferring else 0.0)
        since = volume.created_at
    elif now < (overdue_at := Instant(copied_at + health.stale_after_s)):
        return Healthy("the volume has a recent copy again", expires_at=overdue_at)
    else:
        level, label = Level.WARNING, "copy overdue"
        text = f"the newest copy of volume {volume.name} is {format_span(now - copied_at)} old"
        grace_s, since = COPY_GRACE_S, overdue_at
    # Without an error, replication may be catching up after an outage, so a new leader grants a full grace period.
    error = find_replication_error(view, volume)
    text, nodes = append_reason(text, truncate_node_text(error)), [copy.node_id for copy in volume.copies.kept]
    return Problem(level, label, text, nodes=nodes, grace_s=grace_s, since=since if error else None)


@condition("data-leftover", VOLUME, Check.VOLUME)
def assess_leftovers(view: StoreView, volume: Volume, now: Instant) -> Iterator[Problem]:
    """Report the directories of a volume that no task uses."""
    for lost in volume.copies.lost:
        if lost.error:
            text = f"has stale data on {lost.hostname} that could not be set aside: {lost.error}"
            yield _make_problem(volume, Level.WARNING, "stale data", text, [lost.node_id])
    if find_volume_problem(view, volume) is not None:
        return
    primaries = [it for it in volume.directories if not it.is_empty and it.marker.role is DirectoryRole.PRIMARY]
    if separate := [it.node_id for it in primaries if classify_directory(volume, it) is DirectoryRelation.SEPARATE]:
        text = f"has unrelated data of the same name on {_format_node_names(view, separate)}, which no task uses"
        yield _make_problem(volume, Level.SUGGESTION, "unrelated data", text, separate)
    obsolete = [directory for directory in find_obsolete_directories(volume) if not directory.is_empty]
    if obsolete and not find_prune_obstacle(view, volume):
        nodes, size_bytes = {it.node_id for it in obsolete}, sum(it.size_bytes for it in obsolete)
        amount = f"{format_size(size_bytes)} of " if size_bytes else ""
        text = f"volume {volume.name} has {amount}obsolete data on {_format_node_names(view, nodes)}"
        yield Problem(
            Level.SUGGESTION, "obsolete data", text, f"swarm volume prune {quote_for_shell(volume.name)}", nodes
        )


@condition("plugin-failed", CSI_VOLUME, Check.VOLUME)
def assess_plugin(view: StoreView, volume: CsiVolume, now: Instant) -> Iterator[Problem]:
    """Report a CSI volume whose plugin has failed or cannot be called."""
    if problem := find_plugin_problem(view, volume):
        yield problem


def find_plugin_problem(view: StoreView, volume: CsiVolume) -> Problem | None:
    if volume.trouble is not None:
        verb, nodes = "is", [volume.trouble.node_id]
    elif nodes := [claim.node_id for claim in volume.claims if claim.trouble or claim.error]:
        verb = "is on"
    elif explain_blocked_volume(view, volume):
        verb, nodes = "is on" if volume.step is CsiVolumePhase.READY else "is", [it.node_id for it in volume.claims]
    else:
        return None
    return _make_problem(volume, Level.ERROR, "plugin error", f"{verb} {format_volume_status(view, volume)}", nodes)


def _make_problem(
    volume: Volume | CsiVolume, level: Level, label: str, text: str, nodes: Collection[NodeId]
) -> Problem:
    return Problem(level, label, f"volume {volume.id} {truncate_node_text(text)}", nodes=nodes)


def _format_node_names(view: StoreView, nodes: Iterable[NodeId]) -> str:
    return format_list(sorted(format_node_name(view, id) for id in nodes))
