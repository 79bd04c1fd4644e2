"""Builds a volume's new generation after a failover, or after an operator has chosen data that is not the newest. Pure.

The new generation replaces every known generation of the volume, so that no marker reported later can overrule the
decision. It lists as included only the snapshots and generations that the chosen data provably contains, so all other
data is kept.
"""

from __future__ import annotations

from collections.abc import Iterable

from attrs import evolve

from swarm.model.ids import IdGenerator, NodeId
from swarm.model.objects import Volume, VolumePrimary
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.markers import (
    DirectoryRole,
    Generation,
    VolumeDirectory,
    VolumePromotion,
    derive_generation,
    start_generation,
)
from swarm.plan.volumes.directories import find_newest_generations, list_reported_generations


def derive_promoted_generation(
    volume: Volume,
    replaced_primaries: Iterable[VolumePrimary],
    chosen_directory: VolumeDirectory | None,
    snapshot: str,
    token: str,
) -> Generation:
    """Return the new generation for a promotion of `chosen_directory`, or for an empty volume if that is None.

    The new generation supersedes the generations of the primaries in `replaced_primaries`. `snapshot` is the snapshot ID if the
    chosen directory is a replica, and an empty string otherwise.
    """
    chosen_generation = None if chosen_directory is None else chosen_directory.marker.generation
    parents = [
        *filter(None, [chosen_generation]),
        *(primary.generation for primary in replaced_primaries if primary.generation is not None),
    ]
    volume_ids = {parent.volume_id for parent in parents}
    parents += find_newest_generations(
        reported for reported in list_reported_generations(volume) if reported.volume_id in volume_ids
    )
    includes = [snapshot, *_find_older_snapshots(volume, snapshot)] if snapshot else []
    if chosen_directory is not None and chosen_generation is not None:
        # Only the directory in which a generation was written has all of it. Incoming or quarantined data may be an
        # earlier state.
        is_complete = chosen_directory.is_mounted_path and chosen_directory.marker.role in (
            DirectoryRole.PRIMARY,
            DirectoryRole.SUPERSEDED,
        )
        includes += (
            [chosen_generation.token, *chosen_generation.includes]
            if is_complete and not snapshot
            else chosen_generation.includes
        )
    return derive_generation(token, parents, includes)


def _find_older_snapshots(volume: Volume, snapshot: str) -> list[str]:
    snapshots = [copy.moment for copy in volume.copies.kept]  # newest first
    return snapshots[snapshots.index(snapshot) + 1 :] if snapshot in snapshots else []


def promote_new_data(
    view: StoreView, volume: Volume, node_id: NodeId, promotion: VolumePromotion, ids: IdGenerator
) -> Volume:
    """Return the volume with a primary on this node whose data includes nothing of its earlier generations."""
    replaced = find_replaced_primary(volume, node_id)
    parents = [] if replaced is None else [replaced]
    if replaced is not None and replaced.generation is None:
        # A generation without ancestors would count as the origin of all unmarked leftovers, which could then be pruned.
        parents = [evolve(replaced, generation=start_generation(ids.new()))]
    primary = VolumePrimary(
        node_id,
        format_node_name(view, node_id),
        generation=derive_promoted_generation(volume, parents, None, "", ids.new()),
        promotion=promotion,
        is_extra=replaced is not None and replaced.is_extra,
    )
    primaries = [primary, *(other for other in volume.homes if other is not replaced)]
    return replace_primaries(volume, tuple(sorted(primaries, key=lambda other: other.is_extra)))


def find_replaced_primary(volume: Volume, node_id: NodeId) -> VolumePrimary | None:
    """Return the primary on this node, or else the first one. Other service replicas keep their separate data."""
    on_node = [primary for primary in volume.homes if primary.node_id == node_id]
    return next(iter(on_node or volume.homes), None)


def replace_primaries(volume: Volume, primaries: tuple[VolumePrimary, ...]) -> Volume:
    """Return the volume with its primaries replaced. The operations and replicas that belonged to the former primaries
    are dropped.
    """
    copies, generation = volume.copies, primaries[0].generation
    nodes = {primary.node_id for primary in primaries}
    replicas = [
        replica
        for replica in copies.kept
        if replica.node_id not in nodes and _is_snapshot_in_history(volume, generation, replica.moment)
    ]
    lost = [entry for entry in copies.lost if entry.is_set_aside or entry.node_id not in nodes]
    return evolve(
        volume,
        homes=primaries,
        move=None,
        copies=evolve(copies, kept=tuple(replicas), round=None, recovery=None, lost=tuple(lost), failure=None),
        verification=None,
        move_failure=None,
        deletions=(),
        is_unlisted=False,
        removed_id="",
    )


def _is_snapshot_in_history(volume: Volume, generation: Generation | None, snapshot: str) -> bool:
    """Return True if the snapshot is part of the history of `generation`. A later failover to the snapshot would then
    be a rollback, not a switch to diverged data.
    """
    if generation is None:
        return True
    sources = (directory.marker.generation for directory in volume.directories if directory.marker.snapshot == snapshot)
    return generation.has_all_writes_of(next(sources, None), snapshot)
