"""Defines the result types that the request handlers in `plan/requests` return. `wire/messages` exports them as replies.

The results are sent between nodes of different versions, so a field may be added but never renamed or removed.
"""

from __future__ import annotations

from typing import Annotated

from attrs import field

from swarm.classes import frozen
from swarm.model.backups.policy import BackupPolicy
from swarm.model.backups.repositories import Backup
from swarm.model.backups.verification import VerificationHistory
from swarm.model.ids import NEVER, FileNumber, Instant, NodeId
from swarm.model.objects import Network, Service, Volume
from swarm.model.specs import Labels
from swarm.model.states import FileKind, NodeState
from swarm.model.visibility import Redacted, Shown, Visibility
from swarm.model.volumes.csi import CsiVolume


@frozen
class BackupStatus:
    """The state of a volume's backups in one target."""

    target: Shown[str]
    volumes: Shown[tuple[str, ...]] = ()
    """The volumes that are backed up together, including this one."""
    policies: Shown[tuple[BackupPolicy, ...]] = ()
    """The distinct policies of these volumes that name the target."""
    latest: Shown[Backup | None] = None
    checked_at: Shown[Instant] = NEVER
    is_running: Shown[bool] = False
    is_read_only: Shown[bool] = False
    problem_kinds: Shown[tuple[str, ...]] = ()
    """The `BackupProblemKind` values that apply. Later releases may add other values."""
    problems: Redacted[tuple[str, ...]] = ()
    """The descriptions of the problems."""
    verifications: Shown[VerificationHistory] = VerificationHistory()


@frozen
class VolumeView:
    """A volume, its nodes and the services that use it."""

    volume: Shown[Volume]
    homes: Redacted[tuple[str, ...]] = ()
    """The names of the volume's primary nodes. A node that accepts no tasks is shown as `w1 (down)`."""
    services: Shown[tuple[str, ...]] = ()
    move: Redacted[str] = ""
    """The target and progress of a volume move, such as `to w2: copying`. Empty if the volume is not moving."""
    trouble: Redacted[str] = ""
    """The error that currently prevents replication. Empty if replication works or is not enabled."""
    made: Shown[CsiVolume | None] = None
    """The CSI volume, or None if the volume is not provided by a CSI plugin.

    For a CSI volume, the `volume` field holds only the name and nodes, and `homes` describes the volume's state on each
    node.
    """
    problem: Redacted[str] = ""
    """The reason no task may start with the volume. Empty if tasks may start."""
    remedy: Redacted[str] = ""
    """The action that an operator can take to fix `problem`, or the loss of the node. Empty if waiting is enough."""
    backups: Shown[tuple[BackupStatus, ...]] = ()
    """The state of the backups in each target. Only the replies to `ListVolumes` and `InspectVolume` have it."""
    is_redundant: Shown[bool] = False
    """Whether the volume is a member's, and a majority of ready members on other nodes has its data."""
    fallback: Shown[str] = ""
    """What can replace the data if its only node is lost, such as `copy on w2, 3 minutes old`.

    Only the reply to `InspectVolume` has it.
    """


@frozen
class DirectoryView:
    """One directory of a volume, as an operator sees it."""

    id: Shown[str]
    """The directory's ID, which commands accept as an argument. It is `NODE` for the directory that tasks mount, and
    `NODE:LOCATION` for any other directory.
    """
    node_id: Shown[NodeId]
    node: Shown[str]
    role: Shown[str]
    generation: Shown[int]
    """The generation number, or 0 if the directory has none."""
    token: Shown[str]
    relation: Shown[str]
    """The relation of the directory's data to the primary's: `current`, `included` (the primary has all of it),
    `newer`, `diverged` (it may hold writes that the primary lacks), `separate` (another volume with the same name) or
    `unknown`.
    """
    size_bytes: Shown[int | None]
    written_at: Shown[Instant | None]
    """The time of the last write to the directory, or None if it is unknown. An unknown size is also None."""
    snapshot_at: Shown[Instant | None] = None
    volume: Shown[str] = ""
    """The name of the Docker volume that holds the directory, if the directory was quarantined."""
    deletion: Shown[str] = ""
    """The deletion status: `pending`, or the reason the node refused to delete it. Empty if no deletion was requested."""


@frozen
class FileConsumer:
    """A service that currently uses a secret or config, and the version that its tasks get."""

    service: Shown[str]
    number: Shown[FileNumber]
    is_current: Shown[bool] = True
    """Whether the version of the secret or config that the service uses has the same content as the newest version. The
    labels may still differ.
    """
    is_updating: Shown[bool] = False
    """Whether an update of the service is in progress or paused, so that some tasks may still have another version."""


@frozen
class FileView:
    """A secret or config without its content. The size and labels are those of the newest version."""

    kind: Shown[FileKind]
    name: Shown[str]
    number: Shown[FileNumber]
    size_bytes: Shown[int]
    labels: Shown[Labels] = field(factory=dict)
    created_at: Shown[Instant] = Instant(0.0)
    """The creation time of the first version."""
    updated_at: Shown[Instant] = Instant(0.0)
    """The creation time of the newest version."""
    kept: Shown[tuple[FileNumber, ...]] = ()
    """All stored versions, ascending."""
    users: Shown[tuple[FileConsumer, ...]] = ()
    """The services that use this secret or config, sorted by name."""
    template: Shown[str] = ""
    driver: Shown[str] = ""
    """The secret driver that provides the content, or empty. See `ClusterFile`."""


@frozen
class UpdateFileResult:
    """The result of updating a secret or config."""

    file: Shown[FileView]
    is_new: Shown[bool] = True
    """Whether a new version was stored. False if the newest version already had this content and these labels."""
    services: Shown[tuple[Service, ...]] = ()
    """Services that are being updated, since not all of their tasks have the new version yet."""


@frozen
class ConfigContent:
    """The content of one version of a config."""

    number: Shown[FileNumber]
    data: Shown[bytes] = field(repr=False)


@frozen
class NetworkView:
    """A network, and the names of the services that use it, sorted."""

    network: Shown[Network]
    services: Shown[tuple[str, ...]] = ()
    encryption: Shown[str] = ""
    """The network's encryption status: `encrypted`, `no`, or a list of the nodes that cannot encrypt.

    Empty if no node supports networks, or if the reply comes from a manager running an older version.
    """


@frozen
class NetworkService:
    """A service on a network: its names and address there, and the addresses of its running tasks."""

    name: Shown[str]
    aliases: Shown[tuple[str, ...]] = ()
    addresses: Shown[tuple[str, ...]] = ()
    """The addresses of the service's running tasks, ordered by slot."""
    address: Shown[str] = ""
    """The service's virtual IP. Empty if its names resolve directly to the task addresses."""
    addresses_ipv6: Shown[tuple[str, ...]] = ()
    address_ipv6: Shown[str] = ""
    """The service's virtual IPv6 address. Empty on a network without IPv6."""


@frozen
class NetworkNode:
    """A node with tasks on a network, and the node's address range."""

    name: Shown[str]
    range: Shown[str]
    tasks: Shown[int]
    range_ipv6: Shown[str] = ""


@frozen
class NetworkDetails:
    """A network with its services and nodes, both sorted by name."""

    network: Shown[Network]
    services: Shown[tuple[NetworkService, ...]] = ()
    nodes: Shown[tuple[NetworkNode, ...]] = ()
    encryption: Shown[str] = ""
    """The encryption status; see `NetworkView`."""


@frozen
class UnlockKeyView:
    """The unlock key as text; empty if managers are not locked."""

    key: str = field(repr=False)


@frozen
class UnrotatedNode:
    """A node that does not have a certificate from the new root yet."""

    node_id: Shown[NodeId]
    name: Shown[str]
    state: Shown[NodeState]
    until: Shown[Instant]
    """The deadline after which the old root is dropped even if this node has no new certificate. The deadline does not
    apply while the node is ready, because the rotation always waits for ready nodes.
    """


@frozen
class RotationView:
    """The progress of a root rotation."""

    certificate: Shown[bytes]
    """The new root certificate, in PEM format."""
    fingerprint: Shown[str]
    started_at: Shown[Instant]
    nodes: Shown[int]
    moved: Shown[int]
    """The number of nodes that have a certificate from the new root."""
    waiting_for: Shown[tuple[UnrotatedNode, ...]] = ()
    """The first few nodes that still need a certificate from the new root. Ready nodes are listed before offline nodes."""
    signers: Annotated[tuple[str, ...], Visibility.URL] = ()


@frozen
class RootView:
    """The cluster's root certificate."""

    certificate: Shown[bytes]
    """The root certificate in PEM format."""
    fingerprint: Shown[str]
    """SHA-256 of the certificate, as `openssl x509 -fingerprint -sha256` prints it."""
    valid_from: Shown[Instant]
    expires_at: Shown[Instant]
    rotation: Shown[RotationView | None] = None
    signers: Annotated[tuple[str, ...], Visibility.URL] = ()
    """URLs of external CAs that sign certificates. Empty if the managers have the key."""
