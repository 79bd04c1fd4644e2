"""Defines the stored object for a CSI volume, and the claims that nodes have on it."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.ids import NO_NODE, Instant, NodeId, Slot, Version
from swarm.model.specs import CsiVolumeSpec, Global, GlobalJob, Labels, Mount, ServiceSpec, Topology
from swarm.model.specs.csi_volumes import parse_volume_group
from swarm.model.states import CsiClaimPhase, CsiVolumePhase
from swarm.model.union_tags import union_tag
from swarm.model.visibility import Masked, Redacted, Shown

OWNER_ID_MAX = (1 << 31) - 1
"""The highest user or group ID that the Docker Engine accepts."""


@frozen(weakref_slot=False)
class CsiCallFailure:
    """A failed call to a CSI plugin, which will be retried."""

    code: Shown[str]
    """The error code, as named in the CSI protocol."""
    text: Redacted[str]
    tries: Shown[int]
    next_at: Shown[Instant]
    node_id: Shown[NodeId]
    """The node that made the call."""


@frozen(weakref_slot=False)
class CsiClaim:
    """A node's claim on a CSI volume."""

    node_id: Shown[NodeId]
    hostname: Shown[str]
    """The node's hostname, kept for display because the node may have left the cluster."""
    node_name: Shown[str]
    """The CSI plugin's ID for the node. It is stored because a detach call without a node ID would detach the volume
    from all nodes.
    """
    step: Shown[CsiClaimPhase] = CsiClaimPhase.ATTACHING
    context: Masked[Labels] = field(factory=dict, hash=False, repr=False)
    """The publish context that the plugin returned for mounting the volume on this node. It may contain credentials."""
    trouble: Shown[CsiCallFailure | None] = None
    """The last failed plugin call for this claim, if any."""
    error: Redacted[str] = ""
    """The error that prevents the node from unmounting the volume, if any."""


@frozen(weakref_slot=False)
class CsiCall:
    """A call to the CSI plugin for a volume, which one node is making or is about to make."""

    ticket: Masked[str]
    """A token that uniquely identifies the call. The volume's next call starts only after this call has returned or can
    no longer be made.
    """
    node_id: Shown[NodeId]
    """The node that makes the call."""
    claim: Shown[NodeId] = NO_NODE
    """The node that the volume is being attached to or detached from. Empty for calls that create or delete the volume."""


@frozen(weakref_slot=False)
class VolumeOwner:
    """The service slot that owns a volume from a volume group."""

    service: Shown[str]
    """The service's case-folded name. Ownership is by name so that a service that is removed and recreated gets its
    volumes back.
    """
    slot: Shown[Slot]
    node_id: Shown[NodeId] = NO_NODE
    """The node's ID if the service is global, since a global service owns one volume per node. Empty for other services."""


def make_volume_owner(spec: ServiceSpec, slot: Slot, node_id: NodeId) -> VolumeOwner:
    """Return the `VolumeOwner` for a task of this service. The owner is identified by the task's slot or, for a global
    service, by its node.
    """
    return VolumeOwner(spec.name.casefold(), slot, node_id if isinstance(spec.mode, Global | GlobalJob) else NO_NODE)


@union_tag("DriverVolume")
@frozen(weakref_slot=False)
class CsiVolume:
    """A volume that a CSI plugin provisions, with the nodes' claims on it. Its store key is its name.

    The CSI planner decides the next step of its lifecycle.
    """

    number: Shown[str]
    """An identifier that is unique even across clusters. It is part of the volume's name in the plugin."""
    spec: Shown[CsiVolumeSpec]
    step: Shown[CsiVolumePhase] = CsiVolumePhase.CREATING
    handle: Shown[str] = ""
    """The plugin's ID for the volume. Empty until the volume has been created."""
    context: Masked[Labels] = field(factory=dict, hash=False, repr=False)
    size_bytes: Shown[int] = 0
    topologies: Shown[tuple[Topology, ...]] = ()
    """The topologies from which the volume is accessible. Empty if it is accessible everywhere."""
    claims: Shown[tuple[CsiClaim, ...]] = ()
    call: Shown[CsiCall | None] = None
    trouble: Shown[CsiCallFailure | None] = None
    """The last failed attempt to create or delete the volume, if any."""
    created_at: Shown[Instant] = Instant(0.0)
    version: Shown[Version] = Version(0)
    owners: Shown[tuple[VolumeOwner, ...]] = ()
    """The service slots to which this volume has been assigned from its volume group. A slot remains an owner even
    while it has no running task.

    There is one owner, unless several tasks may share the volume. Another service may get the volume once the owners'
    service is removed.
    """

    @property
    def id(self) -> str:
        return self.spec.name

    @property
    def is_adopted(self) -> bool:
        """Whether the volume's storage existed before, so that its handle comes from the spec and not from the plugin."""
        return self.handle == (self.spec.handle or self.spec.name)

    @property
    def accessible_topologies(self) -> tuple[Topology, ...]:
        """The topologies from which the volume is accessible, or in which it may be created. Empty means everywhere."""
        return self.topologies if self.step is CsiVolumePhase.READY else self.spec.required

    def matches_source(self, source: str, owner: VolumeOwner) -> bool:
        """Return True if a mount's source refers to this volume for tasks of `owner`."""
        return source == self.id or (owner in self.owners and self.spec.group == parse_volume_group(source) != "")

    def find_claim(self, node: NodeId) -> CsiClaim | None:
        """Return the node's claim on the volume, or None."""
        return next((claim for claim in self.claims if claim.node_id == node), None)


def may_initialize_mount(volume: CsiVolume, mount: Mount) -> bool:
    """Return whether the mounted directory gets an owner if it is still unused. The root of an existing volume belongs to
    whoever created it, so it is changed only if the user has named an owner.
    """
    is_root = set(mount.subpath.split("/")) <= {"", "."}
    return not mount.read_only and (bool(volume.spec.file_owner) or not is_root or not volume.is_adopted)
