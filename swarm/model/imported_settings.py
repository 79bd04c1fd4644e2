"""Defines the settings that `swarm import compose` adds to a service, and that later deploys of its file keep. Pure.

A Compose file does not say that an anonymous volume has data, or that a service needs the machine that it runs on. The
import therefore mounts a named volume in place of the anonymous one, and constrains the service to the project's node.
Each setting lasts until the file makes a choice of its own.
"""

from __future__ import annotations

from collections.abc import Iterable
from posixpath import normpath

from attrs import evolve

from swarm.model.specs import ContainerSpec, Mount, ServiceSpec
from swarm.model.states import MountType, NetworkMode

IMPORTED_VOLUME_LABEL = "swarm.imported"
"""The label of a mount that replaces an anonymous volume."""
IMPORTED_NODE_LABEL = "swarm.imported-from"
"""The service label with the name of the node to which the import has constrained the service."""
_FILES_OF_EVERY_NODE = ("/etc/localtime", "/etc/timezone")


def keep_imported_settings(desired: ServiceSpec, stored: ServiceSpec) -> ServiceSpec:
    """Return `desired` with the settings that an import gave to `stored`, except those that `desired` overrides."""
    if not isinstance(stored.task.runtime, ContainerSpec):
        return desired
    desired = add_imported_volumes(
        desired, [mount for mount in stored.task.runtime.mounts if IMPORTED_VOLUME_LABEL in mount.labels]
    )
    hostname = stored.labels.get(IMPORTED_NODE_LABEL, "")
    is_constrained = hostname and _format_constraint(hostname) in stored.task.placement.constraints
    return constrain_to_node(desired, hostname) if is_constrained else desired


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
