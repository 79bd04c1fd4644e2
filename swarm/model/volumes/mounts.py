"""Classifies a container's mounts by whether they hold application data and whether they tie the container to one node."""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import PurePosixPath
from posixpath import normpath

from swarm.model.ids import ServiceId, Slot
from swarm.model.specs import (
    ANYWHERE_VOLUME_OPTION,
    EXTERNAL_VOLUME_OPTION,
    ContainerSpec,
    Global,
    GlobalJob,
    Mount,
    ServiceSpec,
)
from swarm.model.states import MountType
from swarm.model.text.templates import ExpansionBudget, TemplateError, TemplateValue, expand_template

PATH_LENGTH_MAX = 4095
"""The maximum length of a path that the kernel accepts."""
_SLOT_PLACEHOLDER_PATTERN = re.compile(r"\{\{\s*\.Task\.Slot\s*\}\}")
_SERVICE_PLACEHOLDER_PATTERN = re.compile(r"\{\{\s*\.Service\.(?:Name|ID)\s*\}\}")
_DIGITS_PATTERN = re.compile(r"[0-9]+")
_SLOT_NUMBER_DIGITS_MAX = 9
_SYSTEM_DIRECTORIES = (
    "/bin", "/dev", "/etc", "/lib", "/proc", "/run", "/sbin", "/sys", "/usr", "/var/log", "/var/run",
)  # fmt: skip
_SHARED_DIRECTORIES = ("/", "/tmp", "/tmp/.X11-unix", "/var/lib/docker", "/var/lib/docker/volumes")


def is_writable_data_mount(mount: Mount) -> bool:
    """Return True if the mount is a writable volume or data directory that other containers could also mount."""
    if mount.type is MountType.TMPFS or mount.read_only or not mount.source:
        return False
    return mount.type in (MountType.VOLUME, MountType.CLUSTER) or is_data_path(mount.source)


def is_data_path(path: str) -> bool:
    """Return True if a host path may hold an application's own data. Return False for shared paths such as sockets,
    devices, configuration and logs.
    """
    posix_path = PurePosixPath(path)
    return str(posix_path) not in _SHARED_DIRECTORIES and not any(
        posix_path.is_relative_to(directory) for directory in _SYSTEM_DIRECTORIES
    )


def is_local_volume(mount: Mount) -> bool:
    """Return True if the mount is a named volume whose content exists only on the node that created it."""
    is_local = mount.driver in ("", "local") and not mount.driver_options
    return mount.type is MountType.VOLUME and bool(mount.source) and is_local


def find_local_volumes(spec: ServiceSpec) -> frozenset[str]:
    """Return the sources of the named local volumes that tie the service's tasks to the node with the data.

    The result is empty for a global service, whose tasks use whatever is on their own node.
    """
    runtime = spec.task.runtime
    if type(runtime) is not ContainerSpec or not runtime.mounts or isinstance(spec.mode, Global | GlobalJob):
        return frozenset()
    return frozenset(
        mount.source
        for mount in runtime.mounts
        if is_local_volume(mount) and ANYWHERE_VOLUME_OPTION not in mount.options
    )


def find_owned_volumes(spec: ServiceSpec) -> frozenset[str]:
    """Return the local volumes that are not external. Only these are created by the service's tasks.

    An external volume may exist separately on every node, so its tasks follow it only if the cluster already knows its
    primary node.
    """
    runtime = spec.task.runtime
    mounts = runtime.mounts if type(runtime) is ContainerSpec else ()
    return find_local_volumes(spec) & {mount.source for mount in mounts if EXTERNAL_VOLUME_OPTION not in mount.options}


def find_csi_mounts(spec: ServiceSpec) -> dict[str, bool]:
    """Return the CSI volumes that the service's tasks mount. Each key is a volume name or `group:NAME`, and its value
    is True if any mount of that volume is writable.
    """
    runtime, writable_by_source = spec.task.runtime, dict[str, bool]()
    for mount in runtime.mounts if type(runtime) is ContainerSpec else ():
        if mount.type is MountType.CLUSTER:
            writable_by_source[mount.source] = writable_by_source.get(mount.source, False) or not mount.read_only
    return writable_by_source


def expand_volume_names(spec: ServiceSpec, service_id: ServiceId, slot: Slot) -> dict[str, str]:
    """Map the names of a task's local volumes to the mount sources that they were expanded from.

    Each slot may have its own volume, as in `data-{{.Task.Slot}}`. A volume that is named after a node or a task is
    never used elsewhere, so it is omitted.
    """
    # The node expands the sources within one budget too, so a task whose names exceed it here can never start.
    sources_by_name, budget = dict[str, str](), ExpansionBudget()
    for source in sorted(find_local_volumes(spec)):
        values = _build_slot_values(spec, service_id, slot)
        # Node and task placeholders have no value here, so they raise, which skips the volume.
        with suppress(TemplateError):
            name = expand_template(source, values, budget=budget)
            # Admission checks the length for the first slot only. The node refuses a longer name, so do not store it.
            if len(name) <= PATH_LENGTH_MAX or name == source:
                sources_by_name[name] = source
    return sources_by_name


def expand_slot_source(source: str, spec: ServiceSpec, service_id: ServiceId, slot: Slot) -> str:
    """Return a mount's source as every task of a slot sees it, or an empty string if it depends on the node or task."""
    try:
        return expand_template(source, _build_slot_values(spec, service_id, slot))
    except TemplateError:
        return ""


def _build_slot_values(spec: ServiceSpec, service_id: ServiceId, slot: Slot) -> dict[str, TemplateValue]:
    return {
        "Service": {"ID": str(service_id), "Name": spec.name, "Labels": dict(spec.labels)},
        "Task": {"Slot": spec.format_task_suffix(slot, "")},
    }


def find_bind_sources(spec: ServiceSpec) -> dict[str, bool]:
    """Return the normalized data paths that all of the service's tasks bind, each with whether any mount of it is
    writable. The result is empty for a global service.
    """
    runtime, sources = spec.task.runtime, dict[str, bool]()
    if type(runtime) is ContainerSpec and not isinstance(spec.mode, Global | GlobalJob):
        for mount in runtime.mounts:
            if mount.type is MountType.BIND and "{{" not in mount.source and is_data_path(mount.source):
                path = normpath(mount.source)
                sources[path] = sources.get(path, False) or not mount.read_only
    return sources


def has_only_slot_and_service_placeholders(source: str) -> bool:
    """Return whether a source has no placeholders other than the slot and the service's name or ID.

    The names that it yields for one service then differ only in their digits.
    """
    return "{{" not in _SERVICE_PLACEHOLDER_PATTERN.sub("", _SLOT_PLACEHOLDER_PATTERN.sub("", source))


def strip_digits(name: str) -> str:
    """Return the volume name with its digits removed. For a simple template such as `data-{{.Task.Slot}}`, the result
    is the same for all slots.
    """
    return _DIGITS_PATTERN.sub("", name)


def is_slot_in_volume_name(source: str) -> bool:
    """Return True if every volume name that the mount source expands to contains the task's slot number."""
    return _SLOT_PLACEHOLDER_PATTERN.search(source) is not None and has_only_slot_and_service_placeholders(source)


def find_candidate_slots(name: str) -> set[Slot]:
    """Return the slots that a volume with this name could belong to, possibly with false positives. The result is valid
    only if `is_slot_in_volume_name` is True for the volume's mount source.
    """
    # The slot number may adjoin other digits, as in `pg17{{.Task.Slot}}`.
    return {
        Slot(int(digits[start : start + length]))
        for digits in _DIGITS_PATTERN.findall(name)
        for start in range(len(digits))
        for length in range(1, min(len(digits) - start, _SLOT_NUMBER_DIGITS_MAX) + 1)
    }
