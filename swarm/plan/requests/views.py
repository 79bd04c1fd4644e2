"""The results that the decisions in this package return. `wire/messages` exports them as the replies to its requests.

They are sent between nodes of different versions, so a field may be added but never renamed or removed. The command line
imports this module, which must therefore import only from `model`.
"""

from __future__ import annotations

from attrs import field, frozen

from swarm.model.ids import FileNumber, Instant, NodeId
from swarm.model.objects import Network, Service, Volume
from swarm.model.specs import Labels
from swarm.model.states import FileKind, NodeState
from swarm.model.volumes.csi import DriverVolume


@frozen
class VolumeView:
    """A volume, its nodes and the services that use it."""

    volume: Volume
    homes: tuple[str, ...] = ()
    """The names of the nodes that have its data. `w1 (down)` if a node takes no tasks."""
    services: tuple[str, ...] = ()
    move: str = ""
    """Where its data move, and how far that is: `to w2: copying`. Empty if they stay."""
    trouble: str = ""
    """Why no copy is made at present. Empty if all is well, or none is wanted."""
    made: DriverVolume | None = None
    """For a volume that a driver makes. `volume` then has its name and its nodes alone, and `homes` says what happens there."""
    problem: str = ""
    """Why no task may start with the volume; empty if tasks may."""
    remedy: str = ""
    """The operator's remedy for `problem`; empty if waiting is enough."""


@frozen
class DirectoryView:
    """One directory of a volume, as an operator sees it."""

    id: str
    """`NODE` for the directory that tasks mount, otherwise `NODE:LOCATION`. Commands take it as an argument."""
    node_id: NodeId
    node: str
    role: str
    generation: int
    """0 if it has none."""
    token: str
    relation: str
    """How its data relates to the primary's: `current`, `included` (the primary has all of it), `newer`, `diverged` (it may hold
    writes that the primary lacks), `separate` (another volume of this name) or `unknown`."""
    size_bytes: int | None
    written_at: Instant | None
    """None, like the size, if it is unknown."""
    snapshot_at: Instant | None = None
    volume: str = ""
    """The engine volume that holds it, if it was set aside."""
    deletion: str = ""
    """`pending`, or why the node has refused to delete it. Empty if nobody has asked."""


@frozen
class FileUser:
    """A service that currently uses a secret or config, and the version that its tasks get."""

    service: str
    number: FileNumber
    is_current: bool = True
    """Whether that version has the same content as the newest; they may still differ in labels."""
    is_updating: bool = False
    """An update of the service is in progress or paused: some tasks may still have another version."""


@frozen
class FileView:
    """A secret or config without its content. Size and labels are the newest version's."""

    kind: FileKind
    name: str
    number: FileNumber
    size_bytes: int
    labels: Labels = field(factory=dict)
    created_at: Instant = Instant(0.0)
    """When the first version was created."""
    updated_at: Instant = Instant(0.0)
    """When the newest version was created."""
    kept: tuple[FileNumber, ...] = ()
    """All stored versions, ascending."""
    users: tuple[FileUser, ...] = ()
    """Sorted by name."""
    template: str = ""
    driver: str = ""
    """See `ClusterFile`."""


@frozen
class FileWritten:
    """The result of an update."""

    file: FileView
    is_new: bool = True
    """False if the newest version already had this content and these labels."""
    services: tuple[Service, ...] = ()
    """Services that are being updated, since not all of their tasks have the new version yet."""


@frozen
class ConfigContent:
    """The content of one version of a config."""

    number: FileNumber
    data: bytes = field(repr=False)


@frozen
class NetworkView:
    """A network, and the names of the services that use it, sorted."""

    network: Network
    services: tuple[str, ...] = ()
    encryption: str = ""
    """`encrypted`, `no`, or which nodes cannot. Empty while no node can be on networks, and from older managers."""


@frozen
class NetworkService:
    """A service on a network: its names and address there, and the addresses of its running tasks."""

    name: str
    aliases: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    """By slot."""
    address: str = ""
    """Its virtual address; empty when its names lead to the tasks' addresses."""
    addresses_ipv6: tuple[str, ...] = ()
    address_ipv6: str = ""
    """The same of IPv6; empty on a network without."""


@frozen
class NetworkNode:
    """A node with tasks on a network, and the node's range of addresses."""

    name: str
    range: str
    tasks: int
    range_ipv6: str = ""


@frozen
class NetworkDetails:
    """A network with its services and nodes, both sorted by name."""

    network: Network
    services: tuple[NetworkService, ...] = ()
    nodes: tuple[NetworkNode, ...] = ()
    encryption: str = ""
    """See `NetworkView`."""


@frozen
class UnlockKeyView:
    """The unlock key as text; empty if managers are not locked."""

    key: str = field(repr=False)


@frozen
class WaitingFor:
    """A node that has no certificate of the new root yet."""

    node_id: NodeId
    name: str
    state: NodeState
    until: Instant
    """When the old root is dropped without it. Meaningless while the node is ready: it is waited for then."""


@frozen
class RotationView:
    """The progress of the root's replacement."""

    certificate: bytes
    """PEM of the new root."""
    fingerprint: str
    started_at: Instant
    nodes: int
    moved: int
    """Nodes with a certificate of the new root."""
    waiting_for: tuple[WaitingFor, ...] = ()
    """The first of the others: those that are ready, then those that are away."""
    signers: tuple[str, ...] = ()


@frozen
class RootView:
    """The cluster's root certificate."""

    certificate: bytes
    """PEM."""
    fingerprint: str
    """SHA-256 of the certificate, as `openssl x509 -fingerprint -sha256` prints it."""
    valid_from: Instant
    expires_at: Instant
    rotation: RotationView | None = None
    signers: tuple[str, ...] = ()
    """URLs of external CAs that sign certificates. Empty if the managers have the key."""
