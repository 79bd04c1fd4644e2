"""The store's table of volumes that drivers make, and the revisions that mount them. Readers get it as
`StoreView.volumes.of_drivers`; only the store changes it."""

from __future__ import annotations

from collections.abc import Collection

from swarm.model.objects import Revision
from swarm.model.store.consumers import Users, put_user
from swarm.model.volumes.csi import DriverVolume, VolumeOwner
from swarm.model.volumes.mounts import GROUP, driver_volumes, group_of


class DriverVolumeTable:
    """All volumes that drivers make."""

    __slots__ = ("_owned", "_users", "_volumes")

    def __init__(self) -> None:
        self._volumes: dict[str, DriverVolume] = {}
        """By name, in order of creation."""
        self._owned: dict[tuple[str, VolumeOwner], str] = {}
        """The volume of a group that a slot has."""
        self._users: Users[str] = {}
        """Revisions by the sources of their mounts, then by their store key."""

    def named(self, name: str) -> DriverVolume | None:
        return self._volumes.get(name)

    def all(self) -> Collection[DriverVolume]:
        """All volumes, in order of creation. A live view."""
        return self._volumes.values()

    def meant(self, source: str, owner: VolumeOwner) -> DriverVolume | None:
        """The volume that a mount's source means for tasks of this slot."""
        group = group_of(source)
        return self._volumes.get(self._owned.get((group, owner), "") if group else source)

    def of_group(self, group: str) -> list[DriverVolume]:
        """The volumes of a group, in order of creation."""
        return [volume for volume in self._volumes.values() if volume.spec.group == group]

    def users(self, source: str) -> Collection[Revision]:
        """The stored revisions of any service that mount it, by name or `group:NAME`. Their order may differ between members."""
        return self._users.get(source, {}).values()

    def users_of(self, volume: DriverVolume) -> Collection[Revision]:
        """Those that mount the volume, by whatever source."""
        services = {owner.service for owner in volume.owners}
        by_group = self.users(GROUP + volume.spec.group) if services else ()
        return [*self.users(volume.id), *[one for one in by_group if one.spec.name.casefold() in services]]

    def sources(self) -> Collection[str]:
        """The sources of all stored revisions' mounts. A live view."""
        return self._users.keys()

    # --- changing, by the store alone ------------------------------------------------------------------------------
    def put(self, before: DriverVolume | None, after: DriverVolume | None) -> None:
        """Store a volume, or remove one."""
        if before is not None:
            for owner in before.owners:
                self._owned.pop((before.spec.group, owner), None)
        if after is not None:
            self._owned.update(dict.fromkeys([(after.spec.group, owner) for owner in after.owners], after.id))
            self._volumes[after.id] = after
        elif before is not None:
            del self._volumes[before.id]

    def put_revision(self, revision: Revision, *, is_stored: bool) -> None:
        put_user(self._users, driver_volumes(revision.spec), revision, is_stored=is_stored)
