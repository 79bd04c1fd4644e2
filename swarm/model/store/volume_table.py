"""Holds the store's table of local volumes, and indexes the revisions that mount them.

Readers access it as `StoreView.volumes`; only the store changes it.
"""

from __future__ import annotations

from collections.abc import Collection

from swarm.model.ids import ServiceId, Slot
from swarm.model.objects import Revision, Volume
from swarm.model.specs import ContainerSpec
from swarm.model.store.consumers import ConsumerIndex, update_consumer_index
from swarm.model.store.csi_volume_table import CsiVolumeTable
from swarm.model.volumes.mounts import (
    expand_volume_names,
    find_bind_sources,
    find_candidate_slots,
    find_local_volumes,
    has_only_slot_and_service_placeholders,
    is_slot_in_volume_name,
    strip_digits,
)


class VolumeTable:
    """The table of all local volumes whose location the cluster tracks."""

    __slots__ = (
        "_all_sidecars",
        "_bind_consumers",
        "_consumers",
        "_consumers_by_name_stem",
        "_sidecar_consumers",
        "_slotted_consumers_by_name_stem",
        "_templated_consumers",
        "_volumes",
        "of_drivers",
    )

    def __init__(self) -> None:
        self._volumes: dict[str, Volume] = {}
        """The volumes by name, in order of creation."""
        self._consumers: ConsumerIndex[str] = {}
        """The revisions that mount a volume, by mount source and then by store key."""
        self._templated_consumers: ConsumerIndex[str] = {}
        """The subset of `_consumers` whose mount source has placeholders."""
        self._consumers_by_name_stem: ConsumerIndex[str | None] = {}
        """The revisions whose volume names contain placeholders, indexed by the expanded name with its digits removed.
        The key is None if a template may expand to any name.
        """
        self._slotted_consumers_by_name_stem: ConsumerIndex[str | None] = {}
        """An index like `_consumers_by_name_stem`, for revisions in which every templated volume name includes the slot
        number. Such revisions are listed only here.
        """
        self._sidecar_consumers: ConsumerIndex[str] = {}
        """The revisions of sidecar services that mount volumes. They are indexed by the lowercase name of the service
        whose network the sidecar shares.
        """
        self._all_sidecars: ConsumerIndex[str] = {}
        """An index like `_sidecar_consumers` that also has the sidecars without named volumes."""
        self._bind_consumers: ConsumerIndex[tuple[str, bool]] = {}
        """The revisions that bind a data path, by the path and whether they may write to it."""
        self.of_drivers = CsiVolumeTable()

    # --- reading ---------------------------------------------------------------------------------------------------
    def get_by_name(self, name: str) -> Volume | None:
        """Return the volume with this name, or None. As in Docker, names are case-sensitive."""
        return self._volumes.get(name)

    def all(self) -> Collection[Volume]:
        """Return a live view of all volumes, in order of creation."""
        return self._volumes.values()

    def get_consumers(self, source: str) -> Collection[Revision]:
        """Return the stored revisions that mount this exact source, with placeholders unexpanded.

        Their order may differ between members.
        """
        return self._consumers.get(source, {}).values()

    def list_consumer_services(self, *sources: str) -> list[ServiceId]:
        """Return the sorted IDs of the services that have a stored revision that mounts one of `sources`. The result
        may include removed services.
        """
        return sorted({revision.service_id for source in sources for revision in self.get_consumers(source)})

    def find_candidates(self, name: str) -> dict[ServiceId, set[Slot] | None]:
        """Return the services that may mount this volume, sorted by ID. Each service maps to the slots that may mount
        it, or to None if any slot may.

        The result may contain false positives, which avoids expanding the templates of every slot in the cluster.
        """
        stem = strip_digits(name)
        candidates: dict[ServiceId, set[Slot] | None] = {
            revision.service_id: find_candidate_slots(name)
            for revision in self._slotted_consumers_by_name_stem.get(stem, {}).values()
        }
        for revision in (
            *self.get_consumers(name),
            *self._consumers_by_name_stem.get(stem, {}).values(),
            *self._consumers_by_name_stem.get(None, {}).values(),
        ):
            candidates[revision.service_id] = None
        return dict(sorted(candidates.items()))

    def get_sources(self) -> Collection[str]:
        """Return a live view of the local volume sources in all stored revisions."""
        return self._consumers.keys()

    def get_templates(self) -> Collection[str]:
        """Return a live view of the mount sources that have placeholders, and so may refer to any volume."""
        return self._templated_consumers.keys()

    def get_sidecar_revisions(self, service: str) -> Collection[Revision]:
        """Return the stored revisions that mount volumes and share this service's network as sidecars.

        Their order may differ between members.
        """
        return self._sidecar_consumers.get(service.casefold(), {}).values()

    def list_all_sidecar_revisions(self, service: str) -> list[Revision]:
        """Return the stored revisions that share this service's network, whatever they mount, sorted by store key."""
        return [revision for _, revision in sorted(self._all_sidecars.get(service.casefold(), {}).items())]

    def list_bind_revisions(self, path: str, *, writers_only: bool) -> list[Revision]:
        """Return the stored revisions that bind this normalized path, writers first and then sorted by store key."""
        groups = [
            self._bind_consumers.get((path, writes), {}) for writes in ([True] if writers_only else [True, False])
        ]
        return [group[key] for group in groups for key in sorted(group)]

    # --- mutation (called only by the store) -----------------------------------------------------------------------
    def put(self, before: Volume | None, after: Volume | None) -> None:
        """Insert, replace or remove a volume."""
        if after is not None:
            self._volumes[after.id] = after
        elif before is not None:
            del self._volumes[before.id]

    def put_revision(self, revision: Revision, *, is_stored: bool) -> None:
        self.of_drivers.put_revision(revision, is_stored=is_stored)
        sources, runtime = find_local_volumes(revision.spec), revision.spec.task.runtime
        if type(runtime) is ContainerSpec:
            binds, owner = find_bind_sources(revision.spec), runtime.isolation.sidecar_target.casefold()
            update_consumer_index(self._bind_consumers, binds.items(), revision, is_stored=is_stored)
            update_consumer_index(self._all_sidecars, [owner] if owner else [], revision, is_stored=is_stored)
        if sources and type(runtime) is ContainerSpec:
            update_consumer_index(self._consumers, sorted(sources), revision, is_stored=is_stored)
            templates = [source for source in sources if "{{" in source]
            update_consumer_index(self._templated_consumers, templates, revision, is_stored=is_stored)
            stems = (
                self._slotted_consumers_by_name_stem
                if all(map(is_slot_in_volume_name, templates))
                else self._consumers_by_name_stem
            )
            update_consumer_index(stems, _find_volume_name_stems(revision), revision, is_stored=is_stored)
            if companion := runtime.isolation.sidecar_target:
                update_consumer_index(self._sidecar_consumers, [companion.casefold()], revision, is_stored=is_stored)


def _find_volume_name_stems(revision: Revision) -> set[str | None]:
    templates = [source for source in find_local_volumes(revision.spec) if "{{" in source]
    if not all(map(has_only_slot_and_service_placeholders, templates)):
        return {None}
    names = expand_volume_names(revision.spec, revision.service_id, Slot(1)) if templates else {}
    return {strip_digits(name) for name in names}
