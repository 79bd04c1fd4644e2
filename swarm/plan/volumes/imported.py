"""Restores the mounts of imported volumes when a removed service is created again. Pure.

`swarm import compose` replaces a service's anonymous volumes with named ones. No Compose file mentions these volumes,
so their mounts would be lost when the service is removed. Two facts outlast the service:

- The volume's `imported_mounts`, which the `volumes` planner copies from the specs. They survive a recovery.
- The volume's name, which is derived from the service and the mount point. It covers the services that an earlier release
  removed, and volumes from another cluster, if a node's data mount or the file tells the mount point.

The volume does not come back if it was removed, or if the service has used other data at that mount point since.
If nothing tells the mount point, `find_unplaced_volumes` keeps the service from starting without it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from posixpath import normpath

from attrs import evolve

from swarm.model.imported_settings import (
    build_imported_mount,
    is_anonymous,
    is_imported_volume_name,
    list_imported_volumes,
    name_imported_volume,
)
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import ContainerSpec, Mount, ServiceSpec
from swarm.model.store.view import StoreView
from swarm.model.volumes.local import ImportedMount, Volume
from swarm.model.volumes.mounts import find_local_volumes
from swarm.plan.volumes.usage import has_data

IMPORTED_MOUNTS_MAX = 32
"""The number of mounts that a volume records. It has more than one only if its services used `volumes_from`."""


def record_imported_mounts(view: StoreView, volume: Volume) -> Volume:
    """Return the volume with `imported_mounts` updated from its current services. The entries of former services are kept."""
    specs = [it.spec for it in map(view.service, view.volumes.list_consumer_services(volume.name)) if it is not None]
    current = [
        ImportedMount(spec.labels[STACK_LABEL], spec.name, normpath(mount.target), mount.read_only)
        for spec in sorted(specs, key=lambda spec: spec.name)
        for mount in list_imported_volumes(spec)
        if mount.source == volume.name and STACK_LABEL in spec.labels
    ][:IMPORTED_MOUNTS_MAX]
    if set(current) <= set(volume.imported_mounts):
        return volume
    names = {mount.service for mount in current}
    former = [mount for mount in volume.imported_mounts if mount.service not in names]
    return evolve(volume, imported_mounts=(*former, *current)[-IMPORTED_MOUNTS_MAX:])


def find_former_mounts(view: StoreView, stack: str, specs: Sequence[ServiceSpec]) -> dict[str, tuple[Mount, ...]]:
    """Return the imported mounts that each of these services had before it was removed, by the service's name."""
    volumes = view.volumes.all() if specs else ()
    recorded = [(volume.name, it) for volume in volumes for it in volume.imported_mounts if it.stack == stack]
    found = {}
    for spec in specs:
        candidates = [*_derive_mounts(view, stack, spec), *(it for it in recorded if it[1].service == spec.name)]
        if mounts := _select_current_mounts(view, candidates):
            found[spec.name] = mounts
    return found


def find_unplaced_volumes(view: StoreView, stack: str, specs: Sequence[ServiceSpec]) -> Iterator[tuple[str, str]]:
    """Yield the name of each imported volume whose mount point is unknown, with the name of the new service that lacks it.

    The mount point is unknown if this cluster has never mounted the volume.
    """
    mounted = {name for spec in specs for name in find_local_volumes(spec)}
    keys = sorted((spec.name.removeprefix(f"{stack}_") for spec in specs), key=len, reverse=True)
    for volume in view.volumes.all():
        name = volume.name
        if not name.startswith(f"{stack}_") or name in mounted or not has_data(volume):
            continue
        if volume.imported_mounts or volume.project_path or view.volumes.list_consumer_services(name):
            continue
        key = next((key for key in keys if is_imported_volume_name(name, stack, key)), None)
        if key is None or view.get_service_by_name(service := f"{stack}_{key}") is not None:
            continue
        if not any(record.stack == stack for record in view.data_mounts.list_for_service(service)):
            yield name, service


def _derive_mounts(view: StoreView, stack: str, spec: ServiceSpec) -> Iterator[tuple[str, ImportedMount]]:
    """Yield each volume whose name shows that an import would have made it for the service, with its mount."""

    def derive_name(service_name: str, target: str) -> str:
        return name_imported_volume(stack, service_name.removeprefix(f"{stack}_"), target)

    declared = spec.task.runtime.mounts if isinstance(spec.task.runtime, ContainerSpec) else ()
    for mount in filter(is_anonymous, declared):
        target = normpath(mount.target)
        yield derive_name(spec.name, target), ImportedMount(stack, spec.name, target, mount.read_only)
    for record in view.data_mounts.list_for_service(spec.name):
        # A volume that several services share is named after only one of them.
        users = view.data_mounts.list_for_source(record.source) if record.stack == stack else ()
        if any(derive_name(user.service_name, user.target) == record.source for user in users):
            yield record.source, ImportedMount(stack, spec.name, record.target, record.is_read_only)


def _select_current_mounts(view: StoreView, candidates: Iterable[tuple[str, ImportedMount]]) -> tuple[Mount, ...]:
    """Return the candidate mounts whose volume still exists, and is what the service last used at that mount point."""
    mounts = {}
    for name, mount in candidates:
        volume = view.volumes.get_by_name(name)
        uses = [it for it in view.data_mounts.list_for_service(mount.service) if it.target == mount.target]
        last = max((it for it in uses if it.stack == mount.stack), key=lambda it: it.recency, default=None)
        if volume is not None and not volume.is_unlisted and (last is None or last.source == name):
            mounts[mount.target] = build_imported_mount(
                mount.stack, name, mount.target, is_read_only=mount.is_read_only
            )
    return tuple(mounts.values())
