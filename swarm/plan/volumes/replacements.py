"""Records which volumes had their data replaced together, so that they can return to it together. Pure.

Generation tokens and quarantine names are chosen for each volume separately, so they cannot tell that two old directories
belong to the same moment. A restore, a failover and a promotion therefore leave a `DataReplacement` with the same ID on
every volume that they change.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.features import Feature
from swarm.model.ids import NodeId
from swarm.model.store.view import StoreView
from swarm.model.volumes.local import DataReplacement, Volume
from swarm.model.volumes.markers import DirectoryRole, VolumeDirectory
from swarm.plan.volumes.lineage import get_lineage

REPLACEMENTS_MAX = 8
"""The number of replacements that a volume remembers. Older directories are promoted one volume at a time."""


def record_replacement(view: StoreView, before: Volume, after: Volume, replacement: DataReplacement) -> Volume:
    """Return `after` with `replacement` added to its history, including the token of the primary that was replaced.

    A restore or an import is recorded even if it creates the volume, and so replaces no primary.
    """
    old = next((primary for primary in before.homes if primary not in after.homes), None)
    is_needed = old is not None or replacement.is_restore or replacement.stopped_tasks
    if not is_needed or not view.versions.supports(Feature.DATA_SAFETY):
        return after
    if old is not None:
        token = "" if old.generation is None else old.generation.token
        replacement = evolve(replacement, token=token, lineage=get_lineage(before) if old is before.homes[0] else "")
    return evolve(after, replacements=(replacement, *before.replacements)[:REPLACEMENTS_MAX])


def find_counterpart(volume: Volume, chosen: VolumeDirectory, member: Volume) -> VolumeDirectory | None:
    """Return the directory of `member` that was in use together with `chosen`, a former primary of `volume`."""
    if chosen.marker.snapshot:  # a replica that was set aside is older than the former primary
        return None
    id = next((it.id for it in volume.replacements if it.token and it.token == chosen.token), None)
    if id is not None:
        token = next((it.token for it in member.replacements if it.id == id), "")
        return find_replaced_directory(member, token, chosen.node_id)
    # A move leaves each volume of the group in place on the source node.
    if chosen.is_mounted_path and chosen.node_id not in volume.nodes and member.nodes == volume.nodes:
        left = (it for it in member.directories if it.node_id == chosen.node_id and it.is_mounted_path)
        return next((it for it in left if it.token and it.marker.role is chosen.marker.role), None)
    return None


def find_data_before_restore(volume: Volume) -> VolumeDirectory | None:
    """Return the directory that the latest restore or import replaced, unless the data was replaced again since."""
    latest = next(iter(volume.replacements), None)
    return find_replaced_directory(volume, latest.token) if latest is not None and latest.is_restore else None


def find_replaced_directory(volume: Volume, token: str, node_id: NodeId | None = None) -> VolumeDirectory | None:
    """Return the directory in which the generation with this token was written, or None if no node reports it."""
    # Replicas have the token of their primary, and keep their snapshot's ID if they are set aside.
    candidates = [
        directory
        for directory in volume.directories
        if token and directory.token == token and node_id in (None, directory.node_id)
        if directory.marker.role in (DirectoryRole.PRIMARY, DirectoryRole.SUPERSEDED) and not directory.marker.snapshot
    ]
    return max(candidates, key=lambda directory: directory.written_at, default=None)
