"""Looks up the directories that nodes have reported for a volume, and compares the data in each directory with the
primary directory. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

from swarm.model.changes import Create, Delete, Kind, Transaction, Update
from swarm.model.features import Feature
from swarm.model.ids import NodeId
from swarm.model.objects import Node, Volume, VolumePrimary
from swarm.model.states import VolumeReportState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.markers import DirectoryRole, Generation, VolumeDirectory
from swarm.model.volumes.replicas import LostVolumeData


class DirectoryRelation(StrEnum):
    """The relation of a directory's data to that of the volume's primary. The values are shown to users."""

    CURRENT = "current"
    INCLUDED = "included"
    """The primary contains all of the directory's writes."""
    NEWER = "newer"
    DIVERGED = "diverged"
    """The directory may hold writes that the primary lacks."""
    SEPARATE = "separate"
    """The directory belongs to another volume of the same name."""
    UNKNOWN = "unknown"


def writes_markers(node: Node | None) -> bool:
    """Return whether the node writes marker files in its volume directories, and asks the leader for permission before
    it starts a task on them.
    """
    if node is None:
        return False
    return node.volume_report is not VolumeReportState.NONE and node.description.version >= Feature.VOLUME_GENERATIONS


def has_reported_directories(node: Node | None) -> bool:
    """Return whether the store knows all of the node's volume directories, so that an unlisted directory is known not
    to exist.
    """
    return node is not None and writes_markers(node) and node.volume_report is VolumeReportState.RECEIVED


def find_data_node(view: StoreView, data: VolumePrimary | LostVolumeData) -> Node | None:
    """Return the node that holds this data, or None if that node has left the cluster.

    A matching hostname does not prove that a host still has the same disk, so a host that has rejoined is recognized by
    its marker files (see `reconcile.py`). Only nodes running an earlier release, which write no markers, are still
    matched by hostname.
    """
    node = view.node(data.node_id)
    is_identified = bool(data.token if isinstance(data, LostVolumeData) else data.generation or data.is_given_up)
    if node is not None or is_identified or view.count_nodes_with_hostname(data.hostname) != 1:
        return node
    namesake = next(node for node in view.nodes() if node.description.hostname == data.hostname)
    return namesake if namesake.description.version < Feature.VOLUME_GENERATIONS else None


def find_directory(volume: Volume, node_id: NodeId, location: str = "") -> VolumeDirectory | None:
    """Return a node's directory at this location, or None. The default location is the one that tasks mount."""
    return next(
        (
            directory
            for directory in volume.directories
            if directory.node_id == node_id and directory.location == location
        ),
        None,
    )


def find_snapshot(volume: Volume, node_id: NodeId, snapshot: str) -> VolumeDirectory | None:
    """Return the directory on a node that holds this snapshot and can be used for a failover, or None.

    The directory is either the replica, or was left behind by an aborted failover.
    """
    roles = (DirectoryRole.REPLICA, DirectoryRole.INCOMING)
    on_node = (
        directory for directory in volume.directories if directory.node_id == node_id and not directory.set_aside_as
    )
    return next(
        (
            directory
            for directory in on_node
            if directory.marker.snapshot == snapshot and directory.marker.role in roles
        ),
        None,
    )


def is_unmanaged_volume(volume: Volume) -> bool:
    """Return True if a marker file cannot be written to any of the volume's primary directories.

    An example is a network share that a user has created on each node. External mounts ignore such a volume's
    placement.
    """
    mounted = [find_directory(volume, primary.node_id) for primary in volume.homes if primary.generation is None]
    is_opaque = [directory is not None and directory.marker.role is DirectoryRole.OPAQUE for directory in mounted]
    return 0 < sum(is_opaque) == len(volume.homes)


def is_primary_of(directory: VolumeDirectory | None, generation: Generation | None) -> bool:
    """Return whether the directory is marked as the primary of this generation."""
    if directory is None or generation is None:
        return False
    return directory.marker.role is DirectoryRole.PRIMARY and directory.token == generation.token


def list_reported_generations(volume: Volume) -> list[Generation]:
    """Return the distinct generations recorded in the marker files of the volume's directories. Each was the volume's
    current generation at some time.
    """
    return list(
        {
            directory.token: directory.marker.generation
            for directory in volume.directories
            if directory.marker.generation
        }.values()
    )


def find_newest_generations(generations: Iterable[Generation]) -> list[Generation]:
    """Return the generations that are not superseded by any other generation in `generations`, highest number first."""
    candidates = list(generations)
    tips = [generation for generation in candidates if not any(other.descends_from(generation) for other in candidates)]
    return sorted(tips, key=lambda generation: (-generation.number, generation.token))


def is_generation_superseded(volume: Volume, generation: Generation) -> bool:
    """Return whether a descendant of this generation is recorded in the store or in any directory's marker file."""
    generations = [
        *list_reported_generations(volume),
        *(primary.generation for primary in volume.homes if primary.generation),
    ]
    return any(other.descends_from(generation) for other in generations)


def find_conflicts(volume: Volume) -> list[VolumeDirectory]:
    """Return the directories that conflict with the volume's current data.

    A directory conflicts if it is marked as a primary, but its generation is neither a current generation nor an
    ancestor of a current generation.
    """
    current = [primary.generation for primary in volume.homes if primary.generation is not None]
    return [
        directory
        for directory in volume.directories
        if directory.marker.role in (DirectoryRole.PRIMARY, DirectoryRole.UNREADABLE)
        and directory.is_mounted_path
        and (generation := directory.marker.generation) is not None
        and any(generation.volume_id == other.volume_id for other in current)
        and all(generation.token != other.token for other in current)
        and not is_generation_superseded(volume, generation)
    ]


def classify_directory(volume: Volume, directory: VolumeDirectory) -> DirectoryRelation:
    """Return how a directory relates to the volume's primary."""
    marker, generation = directory.marker, directory.marker.generation
    if marker.role is DirectoryRole.UNREADABLE:
        return DirectoryRelation.UNKNOWN
    current = [primary.generation for primary in volume.homes if primary.generation is not None]
    primary = next((primary for primary in volume.homes if primary.node_id == directory.node_id), None)
    if (
        primary is not None
        and directory.is_mounted_path
        and (not primary.generation or is_primary_of(directory, primary.generation))
    ):
        return DirectoryRelation.CURRENT
    if generation is None:
        # An earlier release wrote this directory. Its replicas and the leftovers of its moves were copied from the primary.
        is_leftover = marker.role in (DirectoryRole.REPLICA, DirectoryRole.SUPERSEDED) and not directory.set_aside_as
        is_included = any(marker.snapshot in other.includes for other in current)
        is_original = bool(current) and all(set(other.ancestors) <= set(other.includes) for other in current)
        return DirectoryRelation.INCLUDED if is_included or (is_leftover and is_original) else DirectoryRelation.UNKNOWN
    if any(generation.descends_from(other) for other in current):
        return DirectoryRelation.NEWER
    # Quarantined data was not provably obsolete at the time, and a second primary may have writes of its own.
    is_suspect = directory.set_aside_as or marker.role is DirectoryRole.PRIMARY
    if not is_suspect and any(other.has_all_writes_of(generation, marker.snapshot) for other in current):
        return DirectoryRelation.INCLUDED
    if any(other.volume_id == generation.volume_id or other.descends_from(generation) for other in current):
        return DirectoryRelation.DIVERGED
    return DirectoryRelation.SEPARATE if current else DirectoryRelation.UNKNOWN


def format_directory_id(view: StoreView, directory: VolumeDirectory) -> str:
    """Return the name that commands use for a directory: `w1`, or `w1:pgdata.lost-2026-12-24`."""
    return ":".join(filter(None, (format_node_name(view, directory.node_id), directory.location)))


def build_volume_transaction(stored: Volume | None, desired: Volume) -> Transaction:
    """Return the transaction that changes the volume's record from `stored` to `desired`.

    The record of a removed or unknown volume (`is_unlisted`) is kept only as long as some node reports a marker file
    for it.
    """
    if desired.is_unlisted and not list_reported_generations(desired):
        return () if stored is None else (Delete(Kind.VOLUME, stored.id, stored.version),)
    if desired == stored:
        return ()
    return (Create(desired) if stored is None else Update(desired),)
