"""Defines the settings that `swarm import compose` adds to a service, and that later deploys of its file keep. Pure.

A Compose file does not say that an anonymous volume has data, or that a service needs the machine that it runs on. The
import therefore mounts a named volume in place of the anonymous one, and constrains the service to the project's node.
Each setting lasts until the file makes a choice of its own. The mount also outlasts its service
(`plan/volumes/imported.py`).
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from posixpath import normpath

from attrs import evolve

from swarm.model.labels import STACK_LABEL
from swarm.model.specs import ContainerSpec, Mount, ServiceSpec
from swarm.model.states import MountType, NetworkMode
from swarm.model.volumes.project_paths import PLAIN_NAME_LENGTH_MAX, name_path

IMPORTED_VOLUME_LABEL = "swarm.imported"
"""The label of a mount that replaces an anonymous volume."""
IMPORTED_NODE_LABEL = "swarm.imported-from"
"""The service label with the name of the node to which the import has constrained the service."""
_FILES_OF_EVERY_NODE = ("/etc/localtime", "/etc/timezone")


def keep_imported_settings(desired: ServiceSpec, stored: ServiceSpec) -> ServiceSpec:
    """Return `desired` with the settings that an import gave to `stored`, except those that `desired` overrides."""
    desired = add_imported_volumes(desired, list_imported_volumes(stored))
    hostname = stored.labels.get(IMPORTED_NODE_LABEL, "")
    is_constrained = hostname and _format_constraint(hostname) in stored.task.placement.constraints
    return constrain_to_node(desired, hostname) if is_constrained else desired


def name_imported_volume(stack: str, service_key: str, target: str) -> str:
    """Return the name of the volume that replaces an anonymous one. It identifies such volumes, so it must never change."""
    return name_path(stack, "./" + re.sub("/+", "_", f"{service_key}{target}"), with_digest=True)


def is_imported_volume_name(name: str, stack: str, service_key: str) -> bool:
    """Return whether `name_imported_volume` could have returned this name for the service, for any mount point."""
    stem, prefix = name.rpartition("-")[0], f"{stack}_{service_key.lower()}_"
    if not stem.startswith(prefix):
        return False
    if len(stem) == PLAIN_NAME_LENGTH_MAX:  # the rest of the mount point was cut off, so the digest cannot be checked
        return re.fullmatch(r"-[0-9a-f]{8}", name.removeprefix(stem)) is not None
    target = f"/{stem.removeprefix(prefix)}"
    return any(name_imported_volume(stack, service_key, it) == name for it in (target, target.replace(".", "/.")))


def build_imported_mount(stack: str, volume: str, target: str, *, is_read_only: bool) -> Mount:
    """Return the mount of a volume that replaces an anonymous one."""
    return Mount(target, volume, read_only=is_read_only, labels={STACK_LABEL: stack, IMPORTED_VOLUME_LABEL: "true"})


def list_imported_volumes(spec: ServiceSpec) -> list[Mount]:
    """Return the spec's mounts that replace anonymous volumes."""
    mounts = spec.task.runtime.mounts if isinstance(spec.task.runtime, ContainerSpec) else ()
    return [mount for mount in mounts if IMPORTED_VOLUME_LABEL in mount.labels]


def add_imported_volumes(spec: ServiceSpec, volumes: Iterable[Mount]) -> ServiceSpec:
    """Return the spec with each of the mounts at whose target it has no mount, or an anonymous volume."""
    runtime = spec.task.runtime
    if not isinstance(runtime, ContainerSpec):
        return spec
    added = {normpath(mount.target): mount for mount in volumes}
    if not added:
        return spec
    mounts = []
    for mount in runtime.mounts:
        imported = added.pop(normpath(mount.target), None)
        mounts.append(imported if imported and is_anonymous(mount) else mount)
    return evolve(spec, task=evolve(spec.task, runtime=evolve(runtime, mounts=(*mounts, *added.values()))))


def is_anonymous(mount: Mount) -> bool:
    """Return whether a mount is a volume without a name."""
    return mount.type is MountType.VOLUME and not mount.source


def constrain_to_node(spec: ServiceSpec, hostname: str) -> ServiceSpec:
    """Return the spec constrained to a node, if it depends on its node and has no constraints of its own."""
    if spec.task.placement.constraints or not describe_node_dependency(spec):
        return spec
    placement = evolve(spec.task.placement, constraints=(_format_constraint(hostname),))
    labels = {**spec.labels, IMPORTED_NODE_LABEL: hostname}
    return evolve(spec, labels=labels, task=evolve(spec.task, placement=placement))


def describe_node_dependency(spec: ServiceSpec) -> str:
    """Return why the service would behave differently on another node, or an empty string if it would not."""
    runtime = spec.task.runtime
    if not isinstance(runtime, ContainerSpec):
        return ""
    binds = [it for it in runtime.mounts if it.type is MountType.BIND or it.driver_options.get("type") == "none"]
    reasons = [
        *(f"it mounts {it.source}" for it in binds if it.source not in _FILES_OF_EVERY_NODE),
        *(f"it publishes a port at {port.address}" for port in spec.ports if port.address),
        *(f"it uses the device {device.partition(':')[0]}" for device in runtime.devices),
        *(["it uses the node's network"] if runtime.network is NetworkMode.HOST else []),
        *("it connects to its node" for entry in runtime.hosts if "host-gateway" in entry),
    ]
    return next(iter(reasons), "")


def _format_constraint(hostname: str) -> str:
    return f"node.hostname=={hostname}"
