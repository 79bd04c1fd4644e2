"""Determines which host privileges and devices a service's tasks need.

A node may refuse some kinds of privileges, in which case the scheduler places the tasks elsewhere.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

from swarm.model.access.privileges import Privilege
from swarm.model.access.table import find_privileges
from swarm.model.gpus import CDI_DRIVER, is_cdi_name, list_device_ids
from swarm.model.gpus import GPU_RESOURCE_KIND as GPU_RESOURCE_KIND
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.text.quote import quote_input

PRIVILEGED = Privilege.PRIVILEGED.value
HOST_NAMESPACES = Privilege.HOST_NAMESPACES.value
DEVICES = Privilege.DEVICES.value
BINDS = Privilege.BINDS.value
REFUSABLE_PRIVILEGES: Mapping[str, str] = MappingProxyType(
    {
        PRIVILEGED: "privileged containers, and those with added capabilities or a weaker sandbox",
        HOST_NAMESPACES: "containers that share the node's process, network, IPC, user, cgroup or UTS namespace",
        DEVICES: "containers that use the node's devices or GPUs",
        BINDS: "containers that mount the node's directories, including through a volume's driver or options",
    }
)
"""The host privileges that a node can refuse, each with a description for users."""
_REPORTED_DEVICE_PREFIXES = ("/dev/ttyUSB", "/dev/ttyACM", "/dev/dri", "/dev/kvm")
"""The path prefixes of the devices that nodes list in their description."""


def parse_refused_privileges(text: str) -> tuple[str, ...]:
    """Parse a list of privileges such as `privileged,host-namespaces` into a sorted tuple. The text `none` gives an
    empty tuple. Raises `ValueError` if the list is invalid.
    """
    names = {part.strip() for part in text.split(",")} - {"", "none"}
    unknown = sorted(names - REFUSABLE_PRIVILEGES.keys())
    if unknown:
        raise ValueError(
            f"{quote_input(unknown[0])} is not a host privilege: use {', '.join(REFUSABLE_PRIVILEGES)}, or none"
        )
    return tuple(sorted(names))


def find_refusable_privileges(spec: ServiceSpec) -> frozenset[str]:
    """Return the host privileges that the service's tasks need and that a node can refuse. Plain processes need none,
    because they run with only their user's permissions.
    """
    if type(spec.task.runtime) is not ContainerSpec:
        return frozenset()
    return frozenset(
        {DEVICES if privilege is Privilege.GPUS else privilege.value for privilege in find_privileges(spec)}
        & REFUSABLE_PRIVILEGES.keys()
    )


def count_reserved_gpus(spec: ServiceSpec) -> int:
    """Return the number of GPUs that each task reserves. Return 0 if the spec requests all GPUs or specific GPUs by name."""
    container = spec.task.runtime
    text = container.isolation.gpus if type(container) is ContainerSpec else ""
    return int(text) if text.isdecimal() else 0


def is_reported_device(path: str) -> bool:
    """Return True if nodes report whether they have this device."""
    return path.startswith(_REPORTED_DEVICE_PREFIXES)


def list_required_devices(spec: ServiceSpec) -> tuple[str, ...]:
    """Return the paths and CDI names of the devices that the service's tasks need. Only the types of device that nodes
    list in their description are included.
    """
    container = spec.task.runtime
    if type(container) is not ContainerSpec or not (container.devices or container.isolation.gpu_driver):
        return ()
    paths = {path for text in container.devices if is_reported_device(path := text.partition(":")[0])}
    gpus = list_device_ids(container.isolation) if container.isolation.gpu_driver == CDI_DRIVER else ()
    return tuple(sorted({*paths, *filter(is_cdi_name, container.devices), *gpus}))
