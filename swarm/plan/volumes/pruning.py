"""Decides which directories `swarm volume prune` may delete. `swarm doctor` suggests the command by the same rules. Pure."""

from __future__ import annotations

from swarm.model.objects import Volume
from swarm.model.store.view import StoreView
from swarm.model.volumes.markers import DirectoryRole, VolumeDirectory
from swarm.plan.volumes.directories import DirectoryRelation, classify_directory, is_primary_of
from swarm.plan.volumes.migration import is_node_lost
from swarm.plan.volumes.readiness import find_volume_problem


def find_prune_obstacle(view: StoreView, volume: Volume) -> str:
    """Return why nothing may be deleted now, or an empty string if pruning is safe. While the primary is in doubt, any
    directory may hold the best remaining data.
    """
    if problem := find_volume_problem(view, volume):
        return problem.text
    if (
        volume.move is not None
        or volume.copies.recovery is not None
        or any(primary.promotion for primary in volume.homes)
    ):
        return "the volume's data is being moved or replaced"
    if not volume.homes or any(is_node_lost(view.node(id)) for id in volume.nodes):
        return "the volume's primary node is not available"
    return ""


def find_obsolete_directories(volume: Volume) -> list[VolumeDirectory]:
    """Return the directories that `swarm volume prune` deletes by default. A directory qualifies if the primary already
    contains its data and the directory is no longer needed.
    """
    included = [
        directory
        for directory in volume.directories
        if classify_directory(volume, directory) is DirectoryRelation.INCLUDED
    ]
    return [directory for directory in included if not find_reason_to_keep_directory(volume, directory)]


def find_reason_to_keep_directory(volume: Volume, directory: VolumeDirectory) -> str:
    """Return why a directory must not be deleted even if the operator names it; empty if it may be."""
    if directory.is_mounted_path and directory.node_id in volume.nodes:
        return "is the primary directory"
    if directory.marker.role is DirectoryRole.OPAQUE:
        return "is not managed by its node; use `docker volume rm` there"
    if any(is_primary_of(directory, primary.generation) for primary in volume.homes):
        return "has the same generation as the primary directory and may be on the same disk"
    copies = volume.copies
    holders = {copy.node_id for copy in copies.kept} | ({copies.round.target} if copies.round else set())
    is_replica = directory.marker.role is DirectoryRole.REPLICA or directory.marker.snapshot in [
        replica.moment for replica in copies.kept
    ]
    if is_replica and not directory.set_aside_as and directory.node_id in holders:
        return f"is a current replica; run `swarm volume update {volume.name} --copies 0` to release it"
    return ""
