"""Derives volume events for `swarm events` from two consecutive stored states of a volume. Pure.

Routine changes, such as reports and replication rounds, have no event.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import StrEnum

from swarm.classes import frozen
from swarm.model.ids import Instant, NodeId
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import format_span
from swarm.model.volumes.local import Volume, VolumePrimary
from swarm.model.volumes.markers import PromotionSource
from swarm.plan.volumes.directories import find_conflicts
from swarm.plan.volumes.readiness import find_volume_problem


class VolumeAction(StrEnum):
    """The kind of a volume event. The values are shown to users and matched by `--filter action=`."""

    CONFLICT = "conflict"
    RESOLVE = "resolve"
    """A conflict between the volume's directories has been resolved."""
    FOLLOW = "follow"
    """Nodes reported newer data than the store knew of, and the store now points to that data."""
    FAILOVER = "failover"
    MOVE = "move"
    """A move has completed."""
    ABORT = "abort"
    """A move has ended without completing."""
    PROMOTE = "promote"
    SET_ASIDE = "set-aside"


@frozen
class VolumeEvent:
    action: VolumeAction
    node_id: NodeId
    """The node that the event mainly concerns; empty if there is none."""
    text: str


def find_volume_events(view: StoreView, old_volume: Volume, new_volume: Volume, now: Instant) -> Iterator[VolumeEvent]:
    """Yield the events for one change to a volume. `view` is the state after the change."""
    if new_volume.is_unlisted:
        return
    yield from _find_aborted_move(view, old_volume, new_volume)
    for primary in new_volume.homes:
        if event := _find_primary_event(view, old_volume, new_volume, primary, now):
            yield event
    yield from _find_conflict_change(view, old_volume, new_volume)
    yield from _find_quarantine_events(view, old_volume, new_volume)


def _find_aborted_move(view: StoreView, old_volume: Volume, new_volume: Volume) -> Iterator[VolumeEvent]:
    move, failure = old_volume.move, new_volume.move_failure
    if (
        move is None
        or move.target in new_volume.nodes
        or (new_volume.move is not None and new_volume.move.ticket == move.ticket)
    ):
        return
    reason = (
        f"was aborted: {failure.error}"
        if failure is not None and failure != old_volume.move_failure
        else "was canceled"
    )
    yield VolumeEvent(VolumeAction.ABORT, move.target, f"the move to {format_node_name(view, move.target)} {reason}")


def _find_primary_event(
    view: StoreView, old_volume: Volume, new_volume: Volume, primary: VolumePrimary, now: Instant
) -> VolumeEvent | None:
    """Return the event that explains why `primary` has become a primary directory.

    Return None if the directory was already a primary, or if the volume is being recorded for the first time.
    """
    generation, move, recovery = primary.generation, old_volume.move, old_volume.copies.recovery
    earlier = [old.generation for old in old_volume.homes if old.generation is not None]
    if not old_volume.homes or generation in earlier:
        return None
    former_primary = ", ".join(old.hostname or "an unknown node" for old in old_volume.homes)
    token, is_new_node = "" if generation is None else generation.token, primary.node_id not in old_volume.nodes

    # Moves and failovers name their generation in advance, unless a node of an earlier release takes part.
    if move is not None and is_new_node and primary.node_id == move.target and token in ("", move.successor):
        return VolumeEvent(VolumeAction.MOVE, primary.node_id, f"moved from {former_primary} to {primary.hostname}")
    if (
        recovery is not None
        and is_new_node
        and primary.node_id == recovery.node_id
        and token in ("", recovery.successor)
    ):
        taken_at = next((copy.at for copy in old_volume.copies.kept if copy.moment == recovery.moment), None)
        age = "" if taken_at is None else f", {format_span(now - taken_at)} old"
        return VolumeEvent(
            VolumeAction.FAILOVER,
            primary.node_id,
            f"{former_primary} is lost; using the copy on {primary.hostname}{age}",
        )
    if generation is None:
        return None

    # A token that is on a disk before the store has it was committed in a history that the store has lost.
    if any(token in (directory.token, directory.marker.successor) for directory in new_volume.directories):
        if not any(generation.descends_from(other) for other in earlier):
            return None
        node_name = primary.hostname or "a node that has not reported yet"
        text = f"generation {generation.number} on {node_name} supersedes the data on {former_primary}"
        return VolumeEvent(VolumeAction.FOLLOW, primary.node_id, text)

    promotion = primary.promotion
    if promotion is None or promotion.source in (PromotionSource.NEW, PromotionSource.UNMARKED) or primary.is_extra:
        return None
    # The end of a restore's verification and an aborted move also start a new generation, on the same data.
    is_same_data = not is_new_node and promotion.source is PromotionSource.DIRECTORY and not promotion.location
    if is_same_data and (move is not None or old_volume.verification is not None):
        return None
    origin = f"; it was on {former_primary}" if is_new_node else ""
    if promotion.source is PromotionSource.EMPTY:
        return VolumeEvent(VolumeAction.PROMOTE, primary.node_id, f"starts empty on {primary.hostname}{origin}")
    if promotion.source is PromotionSource.STAGED:
        text = f"restored or imported data on {primary.hostname} becomes the primary directory{origin}"
        return VolumeEvent(VolumeAction.PROMOTE, primary.node_id, text)
    directory = ":".join(filter(None, (primary.hostname, promotion.location)))
    return VolumeEvent(VolumeAction.PROMOTE, primary.node_id, f"{directory} becomes the primary directory{origin}")


def _find_conflict_change(view: StoreView, old_volume: Volume, new_volume: Volume) -> Iterator[VolumeEvent]:
    had_conflict, conflicts = bool(find_conflicts(old_volume)), find_conflicts(new_volume)
    if conflicts and not had_conflict and (problem := find_volume_problem(view, new_volume)):
        yield VolumeEvent(VolumeAction.CONFLICT, conflicts[0].node_id, problem.text)
    elif had_conflict and not conflicts:
        primary = new_volume.homes[0] if new_volume.homes else VolumePrimary(NodeId(""))
        where = f"; the primary is on {primary.hostname}" if primary.hostname else ""
        yield VolumeEvent(VolumeAction.RESOLVE, primary.node_id, f"the conflict is resolved{where}")


def _find_quarantine_events(view: StoreView, old_volume: Volume, new_volume: Volume) -> Iterator[VolumeEvent]:
    if old_volume.verification is not None:
        return  # A restore clears the list of directories, so all of them look new.
    for node_id, name in sorted(_list_quarantined_directories(new_volume) - _list_quarantined_directories(old_volume)):
        text = f"the previous data on {format_node_name(view, node_id)} was preserved as volume {name}"
        yield VolumeEvent(VolumeAction.SET_ASIDE, node_id, text)


def _list_quarantined_directories(volume: Volume) -> set[tuple[NodeId, str]]:
    reported = {
        (directory.node_id, directory.set_aside_as) for directory in volume.directories if directory.set_aside_as
    }
    return reported | {(lost.node_id, lost.name) for lost in volume.copies.lost if lost.is_set_aside}
