"""Identifies the directory that a task sees at a path, and looks up what the nodes have reported about it. Pure.

Two mounts show the same data if their `Location`s are equal, however the mounts are written.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto
from pathlib import PurePosixPath
from posixpath import join, normpath, relpath

from attrs import evolve, field

from swarm.classes import frozen
from swarm.model.ids import ServiceId, Slot
from swarm.model.specs import ANYWHERE_VOLUME_OPTION, ContainerSpec, Mount, ServiceSpec
from swarm.model.states import MountType
from swarm.model.store.view import StoreView
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.model.volumes.mounts import expand_volume_names, is_data_path


class LocationKind(Enum):
    VOLUME = auto()
    HOST_PATH = auto()
    ANONYMOUS = auto()
    """An anonymous volume, or one that the image declares. It belongs to a service name, a slot and a mount point."""
    MEMORY = auto()


@frozen
class Location:
    """A directory, as a path within a volume or on the host."""

    kind: LocationKind
    owner: str
    """The volume's name or network share, the service's name for an anonymous volume, or empty for a host path."""
    path: str = "/"
    slot: Slot = Slot(0)
    name: str = field(default="", eq=False)
    """The name of a named volume. Two names for one network share or host path are the same location."""
    is_written: bool = field(default=True, eq=False)
    """Whether the service may keep data here: the mount is writable, not disposable, and not a system path."""

    def __str__(self) -> str:
        if self.kind is LocationKind.VOLUME:
            return f"volume {self.name}" + ("" if self.path == "/" else f" (subpath {self.path[1:]})")
        if self.kind is LocationKind.HOST_PATH:
            return f"host path {self.path}"
        return "an anonymous volume" if self.kind is LocationKind.ANONYMOUS else "a tmpfs"


def get_mounts(spec: ServiceSpec) -> tuple[Mount, ...]:
    runtime = spec.task.runtime
    return runtime.mounts if isinstance(runtime, ContainerSpec) else ()


def map_locations(view: StoreView, spec: ServiceSpec, slot: Slot) -> dict[str, Location]:
    """Return the locations that a slot's task mounts, by mount point.

    Only nodes know which volumes an image declares, so those are taken from the slot's earlier tasks.
    """
    service = view.get_service_by_name(spec.name)
    sources = expand_volume_names(spec, ServiceId("") if service is None else service.id, slot)
    names = {source: name for name, source in sources.items()}
    records = view.data_mounts.list_for_slot(spec.name, slot)
    locations = {record.target: locate_record(record) for record in records if record.kind is DataMountKind.IMAGE}
    for mount in get_mounts(spec):
        location = _locate_mount(mount, names.get(mount.source, mount.source), spec.name, slot)
        is_written = location.is_written and not mount.read_only and ANYWHERE_VOLUME_OPTION not in mount.options
        locations[normpath(mount.target)] = evolve(location, is_written=is_written)
    return locations


def _locate_mount(mount: Mount, source: str, service_name: str, slot: Slot) -> Location:
    options, device = mount.driver_options.get("o", "").split(","), mount.driver_options.get("device", "")
    if mount.type is MountType.TMPFS or mount.driver_options.get("type") in ("tmpfs", "ramfs"):
        return Location(LocationKind.MEMORY, "", is_written=False)
    if mount.type is MountType.BIND or "bind" in options or "rbind" in options:
        path = normpath(join(device or source, mount.subpath))
        return Location(LocationKind.HOST_PATH, "", path, name=source if device else "", is_written=is_data_path(path))
    if not source:
        return Location(LocationKind.ANONYMOUS, service_name, normpath(mount.target), slot)
    server = "".join(option for option in options if option.startswith("addr="))
    owner = server + device if ":" in device or device.startswith("//") else source
    return Location(LocationKind.VOLUME, owner, normpath(join("/", mount.subpath)), name=source)


def locate_record(record: DataMount) -> Location:
    """Return the location that a node has reported."""
    if record.is_anonymous:
        return Location(LocationKind.ANONYMOUS, record.service_name, record.target, record.slot)
    if record.kind is DataMountKind.BIND or record.device:
        path = normpath(join(record.device or record.source, record.subpath))
        return Location(LocationKind.HOST_PATH, "", path, name=record.source if record.device else "")
    return Location(LocationKind.VOLUME, record.source, normpath(join("/", record.subpath)), name=record.source)


def resolve_path(locations: Mapping[str, Location], path: str) -> Location | None:
    """Return the location at a path in the container, or None if the path is in the container's own file system."""
    for target in (path, *map(str, PurePosixPath(path).parents)):
        if (location := locations.get(target)) is not None:
            return evolve(location, path=normpath(join(location.path, relpath(path, target))))
    return None


def list_records(view: StoreView, location: Location) -> list[DataMount]:
    """Return the nodes' reports about a location."""
    if location.kind is LocationKind.ANONYMOUS:
        records = view.data_mounts.list_for_slot(location.owner, location.slot)
    else:
        records = view.data_mounts.list_for_source(location.name or location.path)
    return [record for record in records if locate_record(record) == location]
