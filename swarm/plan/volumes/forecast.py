"""Predicts what healthy nodes will report about volumes, for `what-if`, `--plan` and drills. Pure."""

from __future__ import annotations

from attrs import evolve

from swarm.model.changes import Transaction, Update
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Volume
from swarm.model.states import NodeState, VolumeMovePhase
from swarm.model.store.view import StoreView
from swarm.model.volumes.markers import DirectoryRole, VolumeDirectory, VolumeMarker
from swarm.plan.volumes.directories import has_reported_directories
from swarm.plan.volumes.failover import apply_failover_report
from swarm.plan.volumes.migration import apply_copy_pass_report


def assume_node_reports(view: StoreView, now: Instant) -> list[Transaction]:
    """Return the transactions that would be committed if every ready node completed its pending volume requests
    immediately.

    Replication rounds are left out, because a forecast must not rely on a replica that does not exist yet.
    """
    groups: list[Transaction] = []
    failovers: dict[tuple[str, NodeId], None] = {}
    for volume in view.volumes.all():
        recovery = volume.copies.recovery
        if recovery is not None and _is_ready(view, recovery.node_id):
            failovers[recovery.moment, recovery.node_id] = None
        elif (after := _simulate_move_progress(view, _simulate_promotions(view, volume), now)) != volume:
            groups.append((Update(after),))
    return groups + [apply_failover_report(view, snapshot, node_id, now) for snapshot, node_id in failovers]


def _simulate_promotions(view: StoreView, volume: Volume) -> Volume:
    for primary in volume.homes:
        is_due = primary.promotion is not None and not primary.promotion.error
        if is_due and _is_ready(view, primary.node_id) and has_reported_directories(view.node(primary.node_id)):
            primaries = tuple([evolve(other, promotion=None) if other is primary else other for other in volume.homes])
            volume = _replace_directory_marker(
                evolve(volume, homes=primaries),
                primary.node_id,
                VolumeMarker(DirectoryRole.PRIMARY, primary.generation),
            )
    return volume


def _simulate_move_progress(view: StoreView, volume: Volume, now: Instant) -> Volume:
    move = volume.move
    if move is None or not (_is_ready(view, move.source) and _is_ready(view, move.target)):
        return volume
    if not move.is_whole:
        return (
            apply_copy_pass_report(volume, move.ticket, move.step, now)
            if move.step is not VolumeMovePhase.STOPPING
            else volume
        )
    generation = volume.homes[0].generation
    if generation is None:
        return volume
    return _replace_directory_marker(
        volume, move.source, VolumeMarker(DirectoryRole.SUPERSEDED, generation, move.successor)
    )


def _replace_directory_marker(volume: Volume, node_id: NodeId, marker: VolumeMarker) -> Volume:
    others = [directory for directory in volume.directories if directory.node_id != node_id or directory.location]
    directories = [*others, VolumeDirectory(volume.name, marker, node_id=node_id)]
    return evolve(volume, directories=tuple(sorted(directories, key=lambda entry: (entry.node_id, entry.location))))


def _is_ready(view: StoreView, id: NodeId) -> bool:
    node = view.node(id)
    return node is not None and node.status.state is NodeState.READY
