"""The store's table of volumes, and the revisions that name them. Readers get it as `StoreView.volumes`; only the store
changes it."""

from __future__ import annotations

from collections.abc import Collection

from swarm.model.ids import ServiceId, Slot
from swarm.model.objects import Revision, Volume
from swarm.model.specs import ContainerSpec
from swarm.model.store.consumers import Users, put_user
from swarm.model.store.csi_volume_table import DriverVolumeTable
from swarm.model.volumes.mounts import (
    guess_slots,
    is_plain_template,
    local_volumes,
    reveals_slot,
    strip_digits,
    volume_names,
)


class VolumeTable:
    """All volumes whose place is known."""

    __slots__ = ("_followers", "_stems", "_stems_with_slot", "_templates", "_users", "_volumes", "of_drivers")

    def __init__(self) -> None:
        self._volumes: dict[str, Volume] = {}
        """By name, in order of creation."""
        self._users: Users[str] = {}
        """Revisions that mount a volume, by the mount's source, then by their store key."""
        self._templates: Users[str] = {}
        """Those of them whose source has placeholders."""
        self._stems: Users[str | None] = {}
        """The same revisions, by their volumes' names without digits. Under None if a template may yield any name."""
        self._stems_with_slot: Users[str | None] = {}
        """Holds a revision in place of `_stems` if the names of all its templates contain the slot's number."""
        self._followers: Users[str] = {}
        """Revisions with volumes whose tasks have the network of another service's, by the name of that one in lower case."""
        self.of_drivers = DriverVolumeTable()

    # --- reading ---------------------------------------------------------------------------------------------------
    def named(self, name: str) -> Volume | None:
        """The volume of this name. As for engines, case matters."""
        return self._volumes.get(name)

    def all(self) -> Collection[Volume]:
        """All volumes, in order of creation. A live view."""
        return self._volumes.values()

    def users(self, source: str) -> Collection[Revision]:
        """The stored revisions of any service with a mount of this source, placeholders included. Their order may differ
        between members."""
        return self._users.get(source, {}).values()

    def services(self, *sources: str) -> list[ServiceId]:
        """The ids of the services that have such revisions, sorted. Some of them may be removed."""
        return sorted({revision.service_id for source in sources for revision in self.users(source)})

    def find_candidates(self, name: str) -> dict[ServiceId, set[Slot] | None]:
        """Return the services that may mount this volume, sorted by id, each with the slots that may; None for all slots.

        The result is a superset, which saves expanding the templates of every slot in the cluster.
        """
        stem = strip_digits(name)
        found: dict[ServiceId, set[Slot] | None] = {
            revision.service_id: guess_slots(name) for revision in self._stems_with_slot.get(stem, {}).values()
        }
        for revision in (*self.users(name), *self._stems.get(stem, {}).values(), *self._stems.get(None, {}).values()):
            found[revision.service_id] = None
        return dict(sorted(found.items()))

    def sources(self) -> Collection[str]:
        """The sources of all stored revisions' mounts. A live view."""
        return self._users.keys()

    def templates(self) -> Collection[str]:
        """Those with placeholders, which may mean any volume. A live view."""
        return self._templates.keys()

    def followers(self, service: str) -> Collection[Revision]:
        """The stored revisions with volumes whose tasks have the network of this service's. Their order may differ between
        members."""
        return self._followers.get(service.casefold(), {}).values()

    # --- changing, by the store alone ------------------------------------------------------------------------------
    def put(self, before: Volume | None, after: Volume | None) -> None:
        """Store a volume, or remove one."""
        if after is not None:
            self._volumes[after.id] = after
        elif before is not None:
            del self._volumes[before.id]

    def put_revision(self, revision: Revision, *, is_stored: bool) -> None:
        self.of_drivers.put_revision(revision, is_stored=is_stored)
        sources, runtime = local_volumes(revision.spec), revision.spec.task.runtime
        if sources and type(runtime) is ContainerSpec:
            put_user(self._users, sources, revision, is_stored=is_stored)
            templates = [source for source in sources if "{{" in source]
            put_user(self._templates, templates, revision, is_stored=is_stored)
            stems = self._stems_with_slot if all(map(reveals_slot, templates)) else self._stems
            put_user(stems, _find_stems(revision), revision, is_stored=is_stored)
            if companion := runtime.isolation.companion:
                put_user(self._followers, [companion.casefold()], revision, is_stored=is_stored)


def _find_stems(revision: Revision) -> set[str | None]:
    templates = [source for source in local_volumes(revision.spec) if "{{" in source]
    if not all(map(is_plain_template, templates)):
        return {None}
    names = volume_names(revision.spec, revision.service_id, Slot(1)) if templates else {}
    return {strip_digits(name) for name in names}
