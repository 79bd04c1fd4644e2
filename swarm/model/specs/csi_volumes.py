"""Defines the specs of CSI volumes, and the descriptions that nodes report of their CSI plugins."""

from __future__ import annotations

from typing import Annotated

from attrs import field

from swarm.classes import frozen
from swarm.model.features import Feature, class_since, since
from swarm.model.specs.runtimes import Labels
from swarm.model.states import Availability, VolumeScope, VolumeSharing
from swarm.model.visibility import Redacted, Shown, Visibility

VOLUME_GROUP_PREFIX = "group:"
"""The prefix that marks a mount's source as the name of a CSI volume group."""


@frozen(weakref_slot=False)
class Topology:
    """A CSI topology: a location that a plugin distinguishes from others, such as `{"zone": "a"}`."""

    segments: Shown[Labels] = field(factory=dict, hash=False)

    def contains_topology(self, other: Topology) -> bool:
        """Return True if `other` lies within this topology, that is, if `other` has all of this topology's segments."""
        return self.segments.items() <= other.segments.items()

    def __str__(self) -> str:
        return ",".join(f"{key}={value}" for key, value in sorted(self.segments.items()))


@class_since(Feature.CSI_VOLUMES)
@frozen(weakref_slot=False)
class CsiVolumeSpec:
    """A user's specification of a CSI volume."""

    name: Shown[str]
    driver: Shown[str]
    size_bytes: Shown[int] = 0
    """The requested size, or 0 to let the plugin choose."""
    size_bytes_max: Shown[int] = 0
    scope: Shown[VolumeScope] = VolumeScope.SINGLE
    sharing: Shown[VolumeSharing] = VolumeSharing.ONEWRITER
    options: Annotated[Labels, Visibility.OPTIONS] = field(factory=dict, hash=False)
    """The plugin-specific options: the parameters of a new volume, or the volume context of an existing one."""
    secrets: Annotated[Labels, Visibility.SECRET_NAME] = field(factory=dict, hash=False)
    """A map from each key that the plugin expects to the name of the secret that provides its value."""
    required: Shown[tuple[Topology, ...]] = ()
    """The topologies that the volume is restricted to. It must be in one of them."""
    preferred: Shown[tuple[Topology, ...]] = ()
    """The preferred topologies. They are stored only so that they can be reported to Docker clients, and do not affect
    placement: the volume is created where its first task runs.
    """
    labels: Shown[Labels] = field(factory=dict, hash=False)
    availability: Shown[Availability] = Availability.ACTIVE
    file_system: Shown[str] = ""
    mount_options: Annotated[tuple[str, ...], Visibility.MOUNT_OPTIONS] = ()
    handle: Shown[str] = ""
    """The plugin's ID of an existing volume, or empty if the volume is to be created."""
    group: Shown[str] = ""
    """The name of the volume's group. A service can mount a group instead of a specific volume, in which case each of
    its slots gets its own volume from the group.
    """
    file_owner: Shown[str] = field(default="", metadata=since(Feature.CSI_DIRECTORIES))
    """The `UID` or `UID:GID` that gets a mounted directory while it is still unused. If this is empty, the user of the
    first container that may write to the directory gets it.
    """


@frozen(weakref_slot=False)
class CsiPluginDescription:
    """A node's description of one of its CSI plugins."""

    name: Shown[str]
    """The name of the plugin's socket, without `.sock`."""
    node_name: Shown[str] = ""
    """The plugin's ID for this node. Empty if this node has only the plugin's controller, or no working plugin."""
    volumes_max: Shown[int] = 0
    """The maximum number of volumes on this node at a time, or 0 for no limit."""
    topology: Shown[Topology] = Topology()
    has_controller: Shown[bool] = False
    """Whether the CSI plugin has a controller service that creates or attaches volumes. If so, the plugin's socket on
    at least one node provides that service.
    """
    creates: Shown[bool] = False
    """Whether the CSI plugin instance on this node can create and delete volumes."""
    attaches: Shown[bool] = False
    """Whether the CSI plugin instance on this node can attach volumes to nodes and detach them."""
    problem: Redacted[str] = ""
    """The reason why the plugin currently accepts no volumes, if any."""


def parse_volume_group(source: str) -> str:
    """Return the name of the volume group in a mount source, or an empty string if the source names a single volume."""
    return source.removeprefix(VOLUME_GROUP_PREFIX) if source.startswith(VOLUME_GROUP_PREFIX) else ""
