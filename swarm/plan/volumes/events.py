"""Recognizes what has happened to a volume from two consecutive stored states, for `swarm events`. Pure.

Routine changes, such as reports and replication rounds, have no event.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import StrEnum

from attrs import frozen

from swarm.model.ids import Instant, NodeId
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.local import Home, Volume
from swarm.model.volumes.markers import PromotionSource
from swarm.plan.volumes.directories import find_conflicts
from swarm.plan.volumes.explain import span
from swarm.plan.volumes.readiness import find_problem


class VolumeAction(StrEnum):
    """The kind of a volume event. The values are shown to users and matched by `--filter action=`."""

    CONFLICT = "conflict"
    RESOLVE = "resolve"
    """The conflict has ended."""
    FOLLOW = "follow"
    """Nodes have newer data than the store knew, and the store now points to it."""
    FAILOVER = "failover"
    MOVE = "move"
    """A move has completed."""
    ABORT = "abort"
    """A move has ended without arriving."""
    PROMOTE = "promote"
    SET_ASIDE = "set-aside"


@frozen
class VolumeEvent:
    action: VolumeAction
    node_id: NodeId
    """The node that it mainly concerns; empty if there is none."""
    text: str


def find_volume_events(view: StoreView, before: Volume, after: Volume, now: Instant) -> Iterator[VolumeEvent]:
    """Yield the events of one change to a volume. `view` is the state after it."""
    if after.is_unlisted:
        return
    yield from _find_aborted_move(view, before, after)
    for home in after.homes:
        if event := _explain_primary(view, before, after, home, now):
            yield event
    yield from _find_conflict_change(view, before, after)
    yield from _find_set_aside(view, before, after)


def _find_aborted_move(view: StoreView, before: Volume, after: Volume) -> Iterator[VolumeEvent]:
    move, failure = before.move, after.move_failure
    if move is None or move.target in after.nodes or (after.move is not None and after.move.ticket == move.ticket):
        return
    reason = (
        f"was aborted: {failure.error}" if failure is not None and failure != before.move_failure else "was canceled"
    )
    yield VolumeEvent(VolumeAction.ABORT, move.target, f"the move to {node_name(view, move.target)} {reason}")


def _explain_primary(view: StoreView, before: Volume, after: Volume, home: Home, now: Instant) -> VolumeEvent | None:
    """Return why `home` has become a primary; None if it was one already, or if its volume is only being recorded."""
    generation, move, recovery = home.generation, before.move, before.copies.recovery
    earlier = [one.generation for one in before.homes if one.generation is not None]
    if not before.homes or generation in earlier:
        return None
    former = ", ".join(one.hostname or "an unknown node" for one in before.homes)
    token, is_new_node = "" if generation is None else generation.token, home.node_id not in before.nodes

    # Moves and failovers name their generation in advance, unless a node of an earlier release takes part.
    if move is not None and is_new_node and home.node_id == move.target and token in ("", move.successor):
        return VolumeEvent(VolumeAction.MOVE, home.node_id, f"moved from {former} to {home.hostname}")
    if recovery is not None and is_new_node and home.node_id == recovery.node_id and token in ("", recovery.successor):
        taken_at = next((copy.at for copy in before.copies.kept if copy.moment == recovery.moment), None)
        age = "" if taken_at is None else f", {span(now - taken_at)} old"
        return VolumeEvent(
            VolumeAction.FAILOVER, home.node_id, f"{former} is lost; using the copy on {home.hostname}{age}"
        )
    if generation is None:
        return None

    # A token that is on a disk before the store has it was committed in a history that the store has lost.
    if any(token in (one.token, one.marker.successor) for one in after.directories):
        if not any(generation.descends_from(one) for one in earlier):
            return None
        where = home.hostname or "a node that has not reported yet"
        text = f"the newest data is generation {generation.number} on {where}, not the data on {former}"
        return VolumeEvent(VolumeAction.FOLLOW, home.node_id, text)

    promotion = home.promotion
    if promotion is None or promotion.source in (PromotionSource.NEW, PromotionSource.UNMARKED) or home.is_extra:
        return None
    # The end of a restore's verification and an aborted move also begin a generation, on the same data.
    is_same_data = not is_new_node and promotion.source is PromotionSource.DIRECTORY and not promotion.location
    if is_same_data and (move is not None or before.verification is not None):
        return None
    origin = f"; it was on {former}" if is_new_node else ""
    if promotion.source is PromotionSource.EMPTY:
        return VolumeEvent(VolumeAction.PROMOTE, home.node_id, f"starts empty on {home.hostname}{origin}")
    directory = ":".join(filter(None, (home.hostname, promotion.location)))
    return VolumeEvent(VolumeAction.PROMOTE, home.node_id, f"{directory} becomes the primary{origin}")


def _find_conflict_change(view: StoreView, before: Volume, after: Volume) -> Iterator[VolumeEvent]:
    had_conflict, conflicts = bool(find_conflicts(before)), find_conflicts(after)
    if conflicts and not had_conflict and (problem := find_problem(view, after)):
        yield VolumeEvent(VolumeAction.CONFLICT, conflicts[0].node_id, problem.text)
    elif had_conflict and not conflicts:
        primary = after.homes[0] if after.homes else Home(NodeId(""))
        where = f"; the primary is on {primary.hostname}" if primary.hostname else ""
        yield VolumeEvent(VolumeAction.RESOLVE, primary.node_id, f"the conflict has ended{where}")


def _find_set_aside(view: StoreView, before: Volume, after: Volume) -> Iterator[VolumeEvent]:
    if before.verification is not None:
        return  # A restore clears the list of directories, so all of them look new.
    for node_id, name in sorted(_list_set_aside(after) - _list_set_aside(before)):
        text = f"earlier data on {node_name(view, node_id)} is kept as the volume {name}"
        yield VolumeEvent(VolumeAction.SET_ASIDE, node_id, text)


def _list_set_aside(volume: Volume) -> set[tuple[NodeId, str]]:
    reported = {(one.node_id, one.set_aside_as) for one in volume.directories if one.set_aside_as}
    return reported | {(one.node_id, one.name) for one in volume.copies.lost if one.is_set_aside}
