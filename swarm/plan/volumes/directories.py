"""Looks up the reported directories of a volume, and relates each to the primary. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

from swarm.model.changes import Create, Delete, Group, Kind, Update
from swarm.model.ids import NodeId
from swarm.model.objects import Home, Node, Volume
from swarm.model.states import Role, VolumeReport
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.versions import VOLUME_GENERATIONS
from swarm.model.volumes.markers import Directory, DirectoryRole, Generation
from swarm.model.volumes.replicas import LostData


class Relation(StrEnum):
    """How the data of a directory relates to that of the volume's primary. The values are shown to users."""

    CURRENT = "current"
    INCLUDED = "included"
    """The primary has all of its writes."""
    NEWER = "newer"
    DIVERGED = "diverged"
    """It may hold writes that the primary lacks."""
    SEPARATE = "separate"
    """It belongs to another volume of the same name."""
    UNKNOWN = "unknown"


def managers_support(view: StoreView, version: int) -> bool:
    """Return whether all managers run at least this feature version. One that has just joined has not reported its own."""
    managers = [node for node in view.nodes() if Role.MANAGER in (node.role, node.spec.desired_role)]
    return all(node.description.version >= version for node in managers if node.description.hostname)


def writes_markers(node: Node | None) -> bool:
    """Return whether the node marks its directories and asks for admission before it starts a task."""
    if node is None:
        return False
    return node.volume_report is not VolumeReport.NONE and node.description.version >= VOLUME_GENERATIONS


def has_reported(node: Node | None) -> bool:
    """Return whether the store knows the node's directories, so that one that is not listed does not exist."""
    return node is not None and writes_markers(node) and node.volume_report is VolumeReport.RECEIVED


def node_of(view: StoreView, home: Home | LostData) -> Node | None:
    """Return the node that holds this data; None if it has left the cluster.

    A hostname proves nothing about a disk, so a machine that has rejoined is recognized by its markers (`reconcile.py`). Only a
    node of an earlier release, which has none, is still matched by name.
    """
    node = view.node(home.node_id)
    is_identified = bool(home.token if isinstance(home, LostData) else home.generation or home.is_given_up)
    if node is not None or is_identified or view.count_nodes_called(home.hostname) != 1:
        return node
    namesake = next(node for node in view.nodes() if node.description.hostname == home.hostname)
    return namesake if namesake.description.version < VOLUME_GENERATIONS else None


def find_directory(volume: Volume, node_id: NodeId, location: str = "") -> Directory | None:
    """Return a node's directory at this location; by default the one that tasks mount."""
    return next((one for one in volume.directories if one.node_id == node_id and one.location == location), None)


def find_snapshot(volume: Volume, node_id: NodeId, snapshot: str) -> Directory | None:
    """Return the directory from which a node can fail over to this snapshot: the replica, or what an aborted failover left."""
    roles = (DirectoryRole.REPLICA, DirectoryRole.INCOMING)
    on_node = (one for one in volume.directories if one.node_id == node_id and not one.set_aside_as)
    return next((one for one in on_node if one.marker.snapshot == snapshot and one.marker.role in roles), None)


def is_unmanaged(volume: Volume) -> bool:
    """Return whether no home can be marked, as with a share that a user has created on each node. External mounts ignore it."""
    mounted = [find_directory(volume, home.node_id) for home in volume.homes if home.generation is None]
    is_opaque = [one is not None and one.marker.role is DirectoryRole.OPAQUE for one in mounted]
    return 0 < sum(is_opaque) == len(volume.homes)


def is_primary_of(directory: Directory | None, generation: Generation | None) -> bool:
    """Return whether the directory is marked as the primary of this generation."""
    if directory is None or generation is None:
        return False
    return directory.marker.role is DirectoryRole.PRIMARY and directory.token == generation.token


def reported_generations(volume: Volume) -> list[Generation]:
    """Return the distinct generations that the volume's markers name. Each of them was once the current one."""
    return list({one.token: one.marker.generation for one in volume.directories if one.marker.generation}.values())


def newest_generations(generations: Iterable[Generation]) -> list[Generation]:
    """Return the generations that none of the others has replaced, highest number first."""
    known = list(generations)
    tips = [one for one in known if not any(other.descends_from(one) for other in known)]
    return sorted(tips, key=lambda one: (-one.number, one.token))


def is_replaced(volume: Volume, generation: Generation) -> bool:
    """Return whether the store or any marker knows a descendant of this generation."""
    known = [*reported_generations(volume), *(home.generation for home in volume.homes if home.generation)]
    return any(other.descends_from(generation) for other in known)


def find_conflicts(volume: Volume) -> list[Directory]:
    """Return the primaries of this volume that are neither a current generation nor an ancestor of one."""
    current = [home.generation for home in volume.homes if home.generation is not None]
    return [
        one
        for one in volume.directories
        if one.marker.role in (DirectoryRole.PRIMARY, DirectoryRole.UNREADABLE)
        and one.is_mounted_path
        and (generation := one.marker.generation) is not None
        and any(generation.volume_id == other.volume_id for other in current)
        and all(generation.token != other.token for other in current)
        and not is_replaced(volume, generation)
    ]


def classify_directory(volume: Volume, directory: Directory) -> Relation:
    """Return how a directory relates to the volume's primary."""
    marker, generation = directory.marker, directory.marker.generation
    if marker.role is DirectoryRole.UNREADABLE:
        return Relation.UNKNOWN
    current = [home.generation for home in volume.homes if home.generation is not None]
    home = next((home for home in volume.homes if home.node_id == directory.node_id), None)
    if (
        home is not None
        and directory.is_mounted_path
        and (not home.generation or is_primary_of(directory, home.generation))
    ):
        return Relation.CURRENT
    if generation is None:
        # An earlier release wrote it. Its replicas and what its moves left behind came from the primary.
        is_leftover = marker.role in (DirectoryRole.REPLICA, DirectoryRole.SUPERSEDED) and not directory.set_aside_as
        is_included = any(marker.snapshot in one.includes for one in current)
        is_original = bool(current) and all(set(one.ancestors) <= set(one.includes) for one in current)
        return Relation.INCLUDED if is_included or (is_leftover and is_original) else Relation.UNKNOWN
    if any(generation.descends_from(one) for one in current):
        return Relation.NEWER
    # Data that was set aside was not provably obsolete at that time, and a second primary may have writes of its own.
    is_suspect = directory.set_aside_as or marker.role is DirectoryRole.PRIMARY
    if not is_suspect and any(one.has_all_writes_of(generation, marker.snapshot) for one in current):
        return Relation.INCLUDED
    if any(one.volume_id == generation.volume_id or one.descends_from(generation) for one in current):
        return Relation.DIVERGED
    return Relation.SEPARATE if current else Relation.UNKNOWN


def format_directory_id(view: StoreView, directory: Directory) -> str:
    """Return the name that commands use for a directory: `w1`, or `w1:pgdata.lost-2026-12-24`."""
    return ":".join(filter(None, (node_name(view, directory.node_id), directory.location)))


def store_volume(stored: Volume | None, wanted: Volume) -> Group:
    """Return the change that turns `stored` into `wanted`. An unlisted volume is stored only while a node has markers of it."""
    if wanted.is_unlisted and not reported_generations(wanted):
        return () if stored is None else (Delete(Kind.VOLUME, stored.id, stored.version),)
    if wanted == stored:
        return ()
    return (Create(wanted) if stored is None else Update(wanted),)
