"""Relates the records and copies of project paths to the mounts of specs. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from posixpath import normpath

from attrs import evolve

from swarm.model.compose_projects import ImportAction, ImportStep
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import ContainerSpec, Global, GlobalJob, Mount, ServiceSpec
from swarm.model.stacks import PathCopy, PathKind, PathRecord, Place
from swarm.model.states import MountType
from swarm.model.volumes.mounts import is_data_path
from swarm.model.volumes.project_paths import PATH_LABEL, get_project_path


def is_within(path: str, directory: str) -> bool:
    """Return whether the absolute `path` is `directory` itself or lies below it."""
    return f"{normpath(path)}/".startswith(normpath(directory).rstrip("/") + "/")


def _get_mounts(spec: ServiceSpec) -> tuple[Mount, ...]:
    return spec.task.runtime.mounts if isinstance(spec.task.runtime, ContainerSpec) else ()


def list_binds(spec: ServiceSpec) -> list[Mount]:
    return [mount for mount in _get_mounts(spec) if mount.type is MountType.BIND]


def _get_place(mount: Mount) -> Place:
    if mount.type is MountType.BIND:
        return PathKind.BIND, mount.source, "", ""
    return PathKind.VOLUME, mount.source, get_project_path(mount), mount.subpath


def map_used_places(specs: Iterable[ServiceSpec]) -> dict[Place, bool]:
    """Return the places that the specs use, each with whether any of them may write to it."""
    places: dict[Place, bool] = {}
    for spec in specs:
        places |= {(PathKind.FILES, use.name, "", ""): False for use in spec.task.files}
        for mount in _get_mounts(spec):
            places[_get_place(mount)] = places.get(_get_place(mount), False) or not mount.read_only
    return places


def list_current_records(records: Iterable[PathRecord]) -> list[PathRecord]:
    """Return the first record of each path."""
    current: dict[str, PathRecord] = {}
    for record in records:
        current.setdefault(record.key, record)
    return list(current.values())


def build_volume_mount(record: PathRecord, stack: str, bind: Mount) -> Mount:
    """Return the mount of a record's volume that takes the place of a bind mount."""
    labels = {STACK_LABEL: stack, PATH_LABEL: record.root}
    return Mount(
        bind.target,
        record.source,
        read_only=bind.read_only,
        labels=labels,
        subpath=record.subpath,
        writers=bind.writers,
    )


def replace_origins(spec: ServiceSpec, records: Iterable[PathRecord]) -> ServiceSpec:
    """Return the spec of a stack's service with each bind mount of a record's `origin` replaced by the record's volume."""
    by_origin = {(PathKind.BIND, record.origin, "", ""): record for record in records if record.origin}
    return _replace_mounts(
        spec, by_origin, lambda record, mount: build_volume_mount(record, spec.labels[STACK_LABEL], mount)
    )


def restore_origins(spec: ServiceSpec, records: Iterable[PathRecord]) -> ServiceSpec:
    """Return the spec with a bind mount of each record's origin in place of its volume."""

    def bind(record: PathRecord, mount: Mount) -> Mount:
        return Mount(mount.target, record.origin, MountType.BIND, mount.read_only, writers=mount.writers)

    return _replace_mounts(spec, {record.place: record for record in records if record.origin}, bind)


def _replace_mounts(
    spec: ServiceSpec, records: dict[Place, PathRecord], convert: Callable[[PathRecord, Mount], Mount]
) -> ServiceSpec:
    runtime = spec.task.runtime
    if not records or not isinstance(runtime, ContainerSpec):
        return spec
    mounts = [convert(record, it) if (record := records.get(_get_place(it))) else it for it in runtime.mounts]
    return evolve(spec, task=evolve(spec.task, runtime=evolve(runtime, mounts=tuple(mounts))))


def writes_to_source(spec: ServiceSpec, copy: PathCopy) -> bool:
    """Return whether a spec may write to the source directory of a copy.

    A mount of a parent directory is ignored if the service is global or the parent is not a data path, as is typical of
    a monitoring agent.
    """
    is_global = isinstance(spec.mode, Global | GlobalJob)
    return any(
        is_within(it.source, copy.source)
        or (is_within(copy.source, it.source) and is_data_path(it.source) and not is_global)
        for it in list_binds(spec)
        if not it.read_only
    )


def build_copy_step(stack: str, copy: PathCopy) -> ImportStep:
    """Return the step that makes the node carry out a copy's current attempt."""
    return ImportStep(f"{stack}/{copy.volume}", ImportAction.COPY_PATH, copy.attempt, copy.source, copy.volume)
