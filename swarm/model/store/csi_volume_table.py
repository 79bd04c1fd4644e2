"""Holds the store's table of CSI volumes, and indexes the revisions that mount them.

Readers access it as `StoreView.volumes.of_drivers`; only the store changes it.
"""

from __future__ import annotations

from collections.abc import Collection

from swarm.model.objects import Revision
from swarm.model.specs.csi_volumes import VOLUME_GROUP_PREFIX, parse_volume_group
from swarm.model.store.consumers import ConsumerIndex, update_consumer_index
from swarm.model.volumes.csi import CsiVolume, VolumeOwner
from swarm.model.volumes.mounts import find_csi_mounts


class CsiVolumeTable:
    """The table of all CSI volumes."""

    __slots__ = ("_consumers", "_volume_by_group_owner", "_volumes")

    def __init__(self) -> None:
        self._volumes: dict[str, CsiVolume] = {}
        """The volumes by name, in order of creation."""
        self._volume_by_group_owner: dict[tuple[str, VolumeOwner], str] = {}
        """A map from (volume group, owner) to the name of the volume that is assigned to that owner."""
        self._consumers: ConsumerIndex[str] = {}
        """The revisions that mount CSI volumes, by mount source and then by store key."""

    def get_by_name(self, name: str) -> CsiVolume | None:
        return self._volumes.get(name)

    def all(self) -> Collection[CsiVolume]:
        """Return a live view of all volumes, in order of creation."""
        return self._volumes.values()

    def resolve_source(self, source: str, owner: VolumeOwner) -> CsiVolume | None:
        """Return the volume that a mount's source refers to for tasks of `owner`, or None."""
        group = parse_volume_group(source)
        return self._volumes.get(self._volume_by_group_owner.get((group, owner), "") if group else source)

    def list_group(self, group: str) -> list[CsiVolume]:
        """Return the volumes of a group, in order of creation."""
        return [volume for volume in self._volumes.values() if volume.spec.group == group]

    def get_consumers(self, source: str) -> Collection[Revision]:
        """Return the stored revisions that mount `source`, which is a volume name or `group:NAME`. The order may differ
        between Raft members.
        """
        return self._consumers.get(source, {}).values()

    def find_volume_consumers(self, volume: CsiVolume) -> Collection[Revision]:
        """Return the stored revisions that mount the volume, either by name or through its group."""
        services = {owner.service for owner in volume.owners}
        by_group = self.get_consumers(VOLUME_GROUP_PREFIX + volume.spec.group) if services else ()
        return [
            *self.get_consumers(volume.id),
            *[revision for revision in by_group if revision.spec.name.casefold() in services],
        ]

    def get_sources(self) -> Collection[str]:
        """Return a live view of the CSI mount sources in all stored revisions."""
        return self._consumers.keys()

    # --- mutation (called only by the store) -----------------------------------------------------------------------
    def put(self, before: CsiVolume | None, after: CsiVolume | None) -> None:
        """Insert, replace or remove a volume."""
        if before is not None:
            for owner in before.owners:
                self._volume_by_group_owner.pop((before.spec.group, owner), None)
        if after is not None:
            self._volume_by_group_owner.update(
                dict.fromkeys([(after.spec.group, owner) for owner in after.owners], after.id)
            )
            self._volumes[after.id] = after
        elif before is not None:
            del self._volumes[before.id]

    def put_revision(self, revision: Revision, *, is_stored: bool) -> None:
        update_consumer_index(self._consumers, find_csi_mounts(revision.spec), revision, is_stored=is_stored)
