"""Determines which paths a container needs on its node."""

from __future__ import annotations

from posixpath import normpath

from swarm.model.host_privileges import is_reported_device
from swarm.model.specs import BIND_CREATE_SOURCE, ContainerSpec, Mount, ServiceSpec
from swarm.model.states import MountType
from swarm.model.volumes.mounts import is_data_path

ENGINE_SOCKET_PATHS = ("/var/run/docker.sock", "/run/docker.sock")
TIME_ZONE_PATHS = ("/etc/localtime", "/etc/timezone")


def get_host_path(mount: Mount) -> str:
    """Return the normalized path on the node that a mount exposes. It is empty if there is none, or if it has placeholders."""
    path = mount.source if mount.type is MountType.BIND else ""
    if mount.driver in ("", "local") and {"bind", "rbind"} & {*mount.driver_options.get("o", "").split(",")}:
        path = mount.driver_options.get("device", "")
    return normpath(path) if path.startswith("/") and "{{" not in path else ""


def list_required_paths(spec: ServiceSpec) -> tuple[str, ...]:
    """Return the paths without which a node rejects the service's tasks, sorted: the sources of bind mounts that the
    engine does not create, and the devices that nodes do not list in their descriptions.
    """
    container = spec.task.runtime
    if type(container) is not ContainerSpec or not (container.mounts or container.devices):
        return ()
    paths = {get_host_path(mount) for mount in container.mounts if BIND_CREATE_SOURCE not in mount.options}
    if not container.isolation.privileged:  # otherwise the engine ignores a device that it does not find
        devices = (text.partition(":")[0] for text in container.devices)
        paths |= {path for path in devices if path.startswith("/") and not is_reported_device(path)}
    return tuple(sorted(paths - {"", *list_created_paths(spec)}))


def list_created_paths(spec: ServiceSpec) -> tuple[str, ...]:
    """Return the sources of the bind mounts that the engine creates if they are missing, sorted."""
    mounts = spec.task.runtime.mounts if type(spec.task.runtime) is ContainerSpec else ()
    return tuple(sorted({get_host_path(mount) for mount in mounts if BIND_CREATE_SOURCE in mount.options} - {""}))


def list_preferred_paths(spec: ServiceSpec) -> tuple[str, ...]:
    """Return the data directories that the engine would create empty, so that a node that has them is the better choice."""
    return tuple(filter(is_data_path, list_created_paths(spec)))
