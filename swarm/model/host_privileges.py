"""Power over the machine that tasks ask for, by kind. A node may refuse kinds; the scheduler then goes elsewhere. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

from swarm.model.access.privileges import Privilege
from swarm.model.access.table import find_privileges
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.text.quote import quoted

PRIVILEGED = Privilege.PRIVILEGED.value
HOST_NAMESPACES = Privilege.HOST_NAMESPACES.value
DEVICES = Privilege.DEVICES.value
BINDS = Privilege.BINDS.value
KINDS: Mapping[str, str] = MappingProxyType(
    {
        PRIVILEGED: "privileged containers, and those with added capabilities or a weaker sandbox",
        HOST_NAMESPACES: "containers with the node's processes, network, shared memory, users, control groups or host name",
        DEVICES: "containers with devices or GPUs of the node",
        BINDS: "containers with directories of the node, also through a volume's driver or options",
    }
)
"""What each kind stands for, in words."""
GPU = "gpu"
"""The resource that nodes offer for each GPU that they find."""
_DESCRIBED = ("/dev/ttyUSB", "/dev/ttyACM", "/dev/dri", "/dev/kvm")
"""The beginnings of the devices that nodes describe."""


def refusals(text: str) -> tuple[str, ...]:
    """The kinds in `privileged,host-namespaces`, sorted; none for `none`. Raises `ValueError`."""
    found = {part.strip() for part in text.split(",")} - {"", "none"}
    unknown = sorted(found - KINDS.keys())
    if unknown:
        raise ValueError(f"{quoted(unknown[0])} is no kind of power over a node: {', '.join(KINDS)}, or none")
    return tuple(sorted(found))


def powers_of(spec: ServiceSpec) -> frozenset[str]:
    """Return the refusable kinds that the allow-list finds in the tasks. Plain processes have their user's rights only."""
    if type(spec.task.runtime) is not ContainerSpec:
        return frozenset()
    return frozenset({DEVICES if one is Privilege.GPUS else one.value for one in find_privileges(spec)} & KINDS.keys())


def gpus_of(spec: ServiceSpec) -> int:
    """How many GPUs each task reserves: the number that it asks for. All, or named ones, are not counted."""
    container = spec.task.runtime
    text = container.isolation.gpus if type(container) is ContainerSpec else ""
    return int(text) if text.isdecimal() else 0


def is_described(path: str) -> bool:
    """Whether nodes say if they have this device."""
    return path.startswith(_DESCRIBED)


def devices_of(spec: ServiceSpec) -> tuple[str, ...]:
    """The devices that the tasks need, of those that nodes describe."""
    container = spec.task.runtime
    if type(container) is not ContainerSpec or not container.devices:
        return ()
    return tuple(sorted({path for text in container.devices if is_described(path := text.partition(":")[0])}))
