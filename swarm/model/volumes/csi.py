"""The stored object of a volume that a driver makes, and of the nodes that have it."""

from __future__ import annotations

from attrs import field, frozen

from swarm.model.ids import NO_NODE, Instant, NodeId, Slot, Version
from swarm.model.specs import DriverVolumeSpec, Global, GlobalJob, Labels, ServiceSpec, Topology
from swarm.model.states import ClaimStep, VolumeStep
from swarm.model.union_tags import union_tag
from swarm.model.volumes.mounts import group_of


@frozen(weakref_slot=False)
class DriverTrouble:
    """A call failed, and is repeated."""

    code: str
    """As the driver's protocol names it."""
    text: str
    tries: int
    next_at: Instant
    node_id: NodeId
    """The node that made it."""


@frozen(weakref_slot=False)
class Claim:
    """A node's hold on a driver's volume."""

    node_id: NodeId
    hostname: str
    """For people: the node may have left the cluster."""
    node_name: str
    """What the driver calls the node. Kept, since a detachment without it means "from all nodes"."""
    step: ClaimStep = ClaimStep.ATTACHING
    context: Labels = field(factory=dict, hash=False, repr=False)
    """What the driver gave for mounting it there. There may be credentials in it."""
    trouble: DriverTrouble | None = None
    error: str = ""
    """Why the node does not unmount it."""


@frozen(weakref_slot=False)
class DriverCall:
    """A call about a volume that one node makes, or is about to make."""

    ticket: str
    """Unique. Another call follows only after this one's answer, or once it cannot be made any longer."""
    node_id: NodeId
    """The node that makes it."""
    claim: NodeId = NO_NODE
    """The node to which the volume is attached, or from which it is detached. Empty for making and deleting it."""


@frozen(weakref_slot=False)
class VolumeOwner:
    """A slot of a service that has a volume of a group."""

    service: str
    """Its case-folded name: one that is created again gets its volumes again."""
    slot: Slot
    node_id: NodeId = NO_NODE
    """Of a global service, which has one for each node."""


def owner_of(spec: ServiceSpec, slot: Slot, node_id: NodeId) -> VolumeOwner:
    """Who has the volumes of a task."""
    return VolumeOwner(spec.name.casefold(), slot, node_id if isinstance(spec.mode, Global | GlobalJob) else NO_NODE)


@union_tag("DriverVolume")
@frozen(weakref_slot=False)
class DriverVolume:
    """A volume that a driver makes, and the nodes that have it. Its store key is its name.

    `plan/volumes/csi/steps.py` says what happens next.
    """

    number: str
    """Unique, also among clusters: the volume's name at the driver contains it."""
    spec: DriverVolumeSpec
    step: VolumeStep = VolumeStep.CREATING
    handle: str = ""
    """The driver's name for it. Empty until it is made."""
    context: Labels = field(factory=dict, hash=False, repr=False)
    size_bytes: int = 0
    topologies: tuple[Topology, ...] = ()
    """Where it can be reached. Empty for everywhere."""
    claims: tuple[Claim, ...] = ()
    call: DriverCall | None = None
    trouble: DriverTrouble | None = None
    """With making or deleting it."""
    created_at: Instant = Instant(0.0)
    version: Version = Version(0)
    owners: tuple[VolumeOwner, ...] = ()
    """With a group: who has it, also while no task runs there. One, unless many tasks may share it. Another service may get it
    once theirs is removed."""

    @property
    def id(self) -> str:
        return self.spec.name

    def is_meant(self, source: str, owner: VolumeOwner) -> bool:
        """Whether this is what a mount's source means for tasks of this slot."""
        return source == self.id or (owner in self.owners and self.spec.group == group_of(source) != "")

    def claim_of(self, node: NodeId) -> Claim | None:
        """The node's hold on it."""
        return next((claim for claim in self.claims if claim.node_id == node), None)
