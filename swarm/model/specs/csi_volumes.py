"""The specs of volumes that drivers make, and what nodes say of their drivers."""

from __future__ import annotations

from attrs import field, frozen

from swarm.model.specs.runtimes import Labels
from swarm.model.states import Availability, Sharing, VolumeScope


@frozen(weakref_slot=False)
class Topology:
    """A place that a driver tells from others, such as `{"zone": "a"}`."""

    segments: Labels = field(factory=dict, hash=False)

    def holds(self, other: Topology) -> bool:
        """Whether the other place is a part of this one."""
        return self.segments.items() <= other.segments.items()

    def __str__(self) -> str:
        return ",".join(f"{key}={value}" for key, value in sorted(self.segments.items()))


@frozen(weakref_slot=False)
class DriverVolumeSpec:
    """A volume as its user declares it."""

    name: str
    driver: str
    size_bytes: int = 0
    """0 leaves it to the driver."""
    size_bytes_max: int = 0
    scope: VolumeScope = VolumeScope.SINGLE
    sharing: Sharing = Sharing.ONEWRITER
    options: Labels = field(factory=dict, hash=False)
    """The driver's own."""
    secrets: Labels = field(factory=dict, hash=False)
    """Names of secrets, by the keys under which the driver gets their values."""
    required: tuple[Topology, ...] = ()
    """The volume is in one of these."""
    preferred: tuple[Topology, ...] = ()
    """What Docker's clients wish, and are shown. The volume is made where its first task runs."""
    labels: Labels = field(factory=dict, hash=False)
    availability: Availability = Availability.ACTIVE
    file_system: str = ""
    mount_options: tuple[str, ...] = ()
    handle: str = ""
    """The driver's name for a volume that exists. Empty for one that is to be made."""
    group: str = ""
    """Services may ask for any volume of a group, and each of their slots gets one for itself."""


@frozen(weakref_slot=False)
class DriverDescription:
    """A driver as a node sees it."""

    name: str
    """Of its socket, without `.sock`."""
    node_name: str = ""
    """What the driver calls this node."""
    volumes_max: int = 0
    """Most volumes on this node at a time; 0 for no limit."""
    topology: Topology = Topology()
    has_controller: bool = False
    """Whether the driver makes or attaches volumes at all. Then some node's socket serves these calls."""
    creates: bool = False
    """Whether this socket makes and deletes volumes."""
    attaches: bool = False
    """Whether this socket attaches volumes to nodes, and detaches them."""
    problem: str = ""
    """Why it takes no volumes now."""
