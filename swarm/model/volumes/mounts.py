"""Says which mounts of a container are data that belongs to one program, and which stay on one node. Pure."""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import PurePosixPath

from swarm.model.ids import ServiceId, Slot
from swarm.model.specs import ANYWHERE, EXTERNAL, ContainerSpec, Global, GlobalJob, Mount, ServiceSpec
from swarm.model.states import MountType
from swarm.model.text.templates import TemplateError, Value, expand

GROUP = "group:"
"""Before the name of a group of drivers' volumes, as the source of a mount."""
_SLOT_PLACEHOLDER = re.compile(r"\{\{\s*\.Task\.Slot\s*\}\}")
_SERVICE_PLACEHOLDER = re.compile(r"\{\{\s*\.Service\.(?:Name|ID)\s*\}\}")
_DIGITS = re.compile(r"[0-9]+")
_SLOT_DIGITS_MAX = 9
_OF_THE_MACHINE = (
    "/bin", "/dev", "/etc", "/lib", "/proc", "/run", "/sbin", "/sys", "/usr", "/var/log", "/var/run",
)  # fmt: skip
_OF_ALL = ("/", "/tmp", "/tmp/.X11-unix", "/var/lib/docker", "/var/lib/docker/volumes")


def is_written_data(mount: Mount) -> bool:
    """Whether a container writes there, and others can reach the same volume or directory."""
    if mount.type is MountType.TMPFS or mount.read_only or not mount.source:
        return False
    return mount.type in (MountType.VOLUME, MountType.CLUSTER) or is_data(mount.source)


def is_data(path: str) -> bool:
    """Whether a path of the machine may be one program's own. Sockets, devices, settings and logs are for all."""
    found = PurePosixPath(path)
    return str(found) not in _OF_ALL and not any(found.is_relative_to(each) for each in _OF_THE_MACHINE)


def is_on_one_node(mount: Mount) -> bool:
    """Whether a mount is a volume whose content only the node has that made it."""
    is_local = mount.driver in ("", "local") and not mount.driver_options
    return mount.type is MountType.VOLUME and bool(mount.source) and is_local


def local_volumes(spec: ServiceSpec) -> frozenset[str]:
    """The sources of mounts whose tasks go where the data are: named volumes of the nodes' own engines.

    A task of a global service has what is on its own node.
    """
    runtime = spec.task.runtime
    if type(runtime) is not ContainerSpec or not runtime.mounts or isinstance(spec.mode, Global | GlobalJob):
        return frozenset()
    return frozenset(
        mount.source for mount in runtime.mounts if is_on_one_node(mount) and ANYWHERE not in mount.options
    )


def owned_volumes(spec: ServiceSpec) -> frozenset[str]:
    """Return the `local_volumes` that are not external. Only these are created by the service's tasks.

    An external volume may exist separately on every node, so its tasks follow it only if the cluster already knows its place.
    """
    runtime = spec.task.runtime
    mounts = runtime.mounts if type(runtime) is ContainerSpec else ()
    return local_volumes(spec) & {mount.source for mount in mounts if EXTERNAL not in mount.options}


def group_of(source: str) -> str:
    """The group of volumes of which each slot gets one; empty for a volume's own name."""
    return source.removeprefix(GROUP) if source.startswith(GROUP) else ""


def driver_volumes(spec: ServiceSpec) -> dict[str, bool]:
    """The drivers' volumes that each task mounts, by name or `group:NAME`, and whether it writes there."""
    runtime, found = spec.task.runtime, dict[str, bool]()
    for mount in runtime.mounts if type(runtime) is ContainerSpec else ():
        if mount.type is MountType.CLUSTER:
            found[mount.source] = found.get(mount.source, False) or not mount.read_only
    return found


def volume_names(spec: ServiceSpec, service_id: ServiceId, slot: Slot) -> dict[str, str]:
    """The names of a task's local volumes, to the sources of their mounts.

    Slots may have volumes of their own, as in `data-{{.Task.Slot}}`. What has the name of a node or of a task is never used
    elsewhere, and is left out.
    """
    found: dict[str, str] = {}
    for source in sorted(local_volumes(spec)):
        values: dict[str, Value] = {
            "Service": {"ID": str(service_id), "Name": spec.name, "Labels": dict(spec.labels)},
            "Task": {"Slot": spec.part(slot, "")},
        }
        with suppress(TemplateError):
            found[expand(source, values)] = source
    return found


def is_plain_template(source: str) -> bool:
    """Return whether a source has no placeholders other than the slot and the service's name or id.

    The names that it yields for one service then differ only in their digits.
    """
    return "{{" not in _SERVICE_PLACEHOLDER.sub("", _SLOT_PLACEHOLDER.sub("", source))


def strip_digits(name: str) -> str:
    """Return what the volume names of all slots of a plain template have in common."""
    return _DIGITS.sub("", name)


def reveals_slot(source: str) -> bool:
    """Return whether each name that a source yields contains the number of its slot."""
    return _SLOT_PLACEHOLDER.search(source) is not None and is_plain_template(source)


def guess_slots(name: str) -> set[Slot]:
    """Return a superset of the slots that this volume name can belong to, if its source `reveals_slot`."""
    # The slot number may adjoin other digits, as in `pg17{{.Task.Slot}}`.
    return {
        Slot(int(digits[start : start + length]))
        for digits in _DIGITS.findall(name)
        for start in range(len(digits))
        for length in range(1, min(len(digits) - start, _SLOT_DIGITS_MAX) + 1)
    }
