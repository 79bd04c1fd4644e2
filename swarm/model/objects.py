"""The stored objects. They are frozen; only committed Raft entries create, change and delete them.

`version` is the Raft index of the object's last change. Only the store sets it. A task refers to its service's revision
instead of carrying a copy of the spec, so that 100,000 tasks stay small.
"""

from __future__ import annotations

from ipaddress import IPv4Network, IPv6Network
from typing import TypeAlias

from attrs import field, frozen

from swarm.model.copies import NO_COPIES, Copies
from swarm.model.driver_volumes import DriverVolume
from swarm.model.ids import (
    NO_NODE,
    ClusterId,
    FileNumber,
    Instant,
    NodeId,
    NodeNumber,
    RaftId,
    RevisionNumber,
    ServiceId,
    Slot,
    TaskId,
    Version,
)
from swarm.model.limited_tokens import LimitedToken
from swarm.model.people import Person
from swarm.model.reasons import Reason, ReasonCode
from swarm.model.runs import Run, RunState
from swarm.model.specs import ClusterSettings, FileUse, GenericResource, Labels, NodeDescription, NodeSpec, ServiceSpec
from swarm.model.states import (
    COMPLETE,
    PENDING,
    RUNNING,
    FileKind,
    MoveStep,
    NodeState,
    Origin,
    Role,
    TaskState,
    UpdateState,
)

NEVER = Instant(0.0)


@frozen(weakref_slot=False)
class PortStatus:
    """A port that a running task occupies on its node."""

    target: int
    published: int
    protocol: str = "tcp"


@frozen(weakref_slot=False)
class TaskAddress:
    """The address of a running task, or of a service, on one of the cluster's networks."""

    network: str
    address: str
    """IPv4."""
    address_ipv6: str = ""
    """Empty on a network without IPv6."""

    @property
    def addresses(self) -> tuple[str, ...]:
        """The address of each family."""
        return (self.address, self.address_ipv6) if self.address_ipv6 else (self.address,)


@frozen(weakref_slot=False)
class TaskStatus:
    """A task's state as observed, with details."""

    state: TaskState = TaskState.NEW
    at: Instant = NEVER
    """When the status was produced, by the clock of the node or planner that did."""
    message: str = ""
    """A routine message."""
    error: str = ""
    """For users: why the task failed, was refused or cannot progress."""
    exit_code: int | None = None
    pid: int = 0
    handle: str = ""
    """The executor's own name for the task, such as a container id."""
    ports: tuple[PortStatus, ...] = ()
    applied_at: Instant = NEVER
    """When the status was committed, by the leader's clock."""
    running_at: Instant = NEVER
    """When the first RUNNING status was committed; NEVER for a task that never ran.

    The store sets it in the statuses that follow the first RUNNING one.
    """
    addresses: tuple[TaskAddress, ...] = ()
    published_at: str = ""
    """The address at which its own node reaches the ports that are published on every node. Empty for a task that
    listens at its node's addresses."""
    hostname: str = ""
    """The container's host name; empty when that is the beginning of its id."""


NEW_STATUS = TaskStatus()


@frozen(weakref_slot=False)
class ProgramNote:
    """A program that an operator ran inside of a task."""

    at: Instant
    by: NodeId
    """The node on which the command was typed."""
    text: str


@frozen(weakref_slot=False)
class Task:
    """One run of a slot's workload. It is never repeated or moved; its service, revision and slot never change."""

    id: TaskId
    service_id: ServiceId
    revision: RevisionNumber
    slot: Slot = Slot(0)
    """1 and up for replicated services, 0 and up for replicated jobs, 0 for global services and jobs."""
    node_id: NodeId = NO_NODE
    """Set at creation (global services and jobs) or by the scheduler. Never changes once set."""
    desired: TaskState = TaskState.RUNNING
    status: TaskStatus = NEW_STATUS
    created_at: Instant = NEVER
    job_iteration: int | None = None
    generic: tuple[GenericResource, ...] = ()
    """User-defined resources that the task has claimed."""
    reason: Reason | None = None
    """The latest decision on the task: why it is on its node, or why it waits."""
    version: Version = Version(0)
    origin: Origin = Origin.CREATED
    restarts: int = 0
    """Number of restarts in the slot under this revision, without a limit since a task stayed up. Moves and update steps do
    not count."""
    start_after: Instant = NEVER
    """The end of the restart delay, until which the task stays READY.

    Stored, so that a new leader continues the delay.
    """
    waits_for: str = ""
    """What the start order still asks for, in words: `db: 0 of 1 healthy`. Its node keeps the task READY until this is empty,
    whatever is desired. It never comes back."""
    last_program: ProgramNote | None = None
    """The latest program that an operator ran inside. It is here for its event."""

    @property
    def is_live(self) -> bool:
        """Whether the task is meant to run, or to run to completion."""
        return self.desired <= TaskState.COMPLETE

    @property
    def is_on_node(self) -> bool:
        """Whether the task was given to its node and has not ended, whatever is wanted of it."""
        return PENDING < self.status.state <= RUNNING

    @property
    def is_up(self) -> bool:
        """Whether the task runs, and is meant to."""
        return self.status.state == RUNNING and self.desired <= COMPLETE

    def has_reason(self, code: ReasonCode) -> bool:
        """Whether the latest decision on the task is of this kind."""
        return self.reason is not None and self.reason.code is code

    @property
    def wait_text(self) -> str:
        """`waiting for db: 0 of 1 healthy`, for a task that could start at once but for that. Empty for others."""
        is_ready = self.status.state is TaskState.READY and TaskState.READY < self.desired <= TaskState.COMPLETE
        return f"waiting for {self.waits_for}" if self.waits_for and is_ready else ""


@frozen
class UpdateStatus:
    """The progress of a service's rolling update."""

    state: UpdateState = UpdateState.UNKNOWN
    started_at: Instant = NEVER
    completed_at: Instant = NEVER
    message: str = ""
    total: int = 0
    """Number of slots to replace when the update began; 0 if not counted yet."""
    failed: int = 0
    """New tasks that have failed while they were monitored."""


@frozen(weakref_slot=False)
class Service:
    """A declared service. Its spec is also stored as the revision with the number `revision`."""

    id: ServiceId
    spec: ServiceSpec
    revision: RevisionNumber = RevisionNumber(1)
    """The number of `spec`. Tasks of another revision may have to be replaced."""
    previous: RevisionNumber | None = None
    """The revision that a rollback returns to."""
    update_status: UpdateStatus | None = None
    job_iteration: int = 0
    last_execution: Instant = NEVER
    created_at: Instant = NEVER
    updated_at: Instant = NEVER
    version: Version = Version(0)
    numbers: dict[str, int] = field(factory=dict, hash=False)
    """Its number on each network where it has an address of its own, by `network_key`.

    `networks.virtual_address` gives the address. No two services have the same number on a network.
    """

    runs: tuple[Run, ...] = ()
    """A job's last runs, the newest one last."""
    due_after: Instant = NEVER
    """Every time of its schedule until then was dealt with. Written together with the run that it starts."""

    @property
    def open_iterations(self) -> tuple[int, ...]:
        """The runs of a job whose tasks may start. Without a schedule that is always the last one, however it ended."""
        if self.spec.schedule is None:
            return (self.job_iteration,)
        return tuple([run.number - 1 for run in self.runs if run.state is RunState.RUNNING])

    def may_start(self, number: RevisionNumber) -> bool:
        """Whether tasks of that revision may still be created.

        That is the case for the present revision, and for the one that an unfinished update may return to. A rollback
        has no revision to return to, since it is never rolled back.
        """
        if number == self.revision:
            return True
        status = self.update_status
        returns = status is not None and status.state in (UpdateState.UPDATING, UpdateState.PAUSED)
        return returns and number == self.previous


@frozen(weakref_slot=False)
class Revision:
    """An immutable past or present spec of a service. Its store key is `revision_key(service_id, number)`."""

    service_id: ServiceId
    number: RevisionNumber
    spec: ServiceSpec
    created_at: Instant = NEVER
    author: str = ""
    """The id of the node through which the change came, or the planner's name."""
    note: str = ""
    """What has changed, in words."""
    version: Version = Version(0)

    @property
    def id(self) -> str:
        return revision_key(self.service_id, self.number)


def revision_key(service_id: ServiceId, number: RevisionNumber) -> str:
    """The store key of a service's revision."""
    return f"{service_id}.{number}"


@frozen
class NodeStatus:
    """The managers' knowledge of a node's agent."""

    state: NodeState = NodeState.UNKNOWN
    message: str = ""
    address: str = ""
    """The node's IP address as the manager sees it."""
    since: Instant = NEVER
    """When `state` last changed, by the leader's clock."""


@frozen
class ManagerStatus:
    """A manager's Raft member."""

    raft_id: RaftId
    address: str
    """host:port of its wire listener."""


@frozen
class Node:
    """A machine in the cluster."""

    id: NodeId
    spec: NodeSpec = NodeSpec()
    role: Role = Role.WORKER
    """The observed role. Constraints and certificates use it, not the desired one."""
    description: NodeDescription = NodeDescription()
    status: NodeStatus = NodeStatus()
    manager: ManagerStatus | None = None
    certificate_serial: str = ""
    certificate_expires_at: Instant = NEVER
    """When the last of its certificates expires. If the node is removed, it is refused until then."""
    created_at: Instant = NEVER
    version: Version = Version(0)
    number: NodeNumber = NodeNumber(0)
    """Assigned by the planner `numbers` once the cluster has a network."""
    tunnel_generation: int = 0
    """The node replaces the key of its tunnels until it has this generation or a later one."""
    changed_at: Instant = NEVER
    """When an operator last changed it."""
    changed_by: str = ""
    """The name of the node on which the command was run."""
    fenced_at: Instant = NEVER
    """When an operator last said that it is off. See `plan/nodes/fencing.py`."""


@frozen
class JoinTokens:
    """The secrets that let a machine join, one for each role."""

    worker: str = field(repr=False)
    manager: str = field(repr=False)


@frozen
class RootRotation:
    """The replacement of the cluster's root while it is under way."""

    certificate: bytes
    """PEM of the new root."""
    root_key: bytes = field(repr=False)
    """PEM of its key, which signs all certificates from now on."""
    cross_certificate: bytes
    """The new root, signed by the old one. It is sent along with nodes' certificates."""
    tokens: JoinTokens
    """The join tokens after the replacement."""
    started_at: Instant
    grace_s: float
    """Seconds of absence after which a node no longer keeps the old root."""
    signers: tuple[str, ...] = ()
    """URLs of external CAs that have the new root's key; `root_key` is empty then."""


@frozen
class ManagerLock:
    """The key that managers encrypt their disks with. Operators keep a copy elsewhere."""

    generation: int = 0
    """Counts the changes of the key. 0 in a cluster that never was locked."""
    key: bytes = field(default=b"", repr=False)
    """Empty if managers are not locked. It is only sent to operators who ask for it."""


@frozen
class Cluster:
    """The single cluster object: settings, trust roots, join tokens, removed nodes. Its store key is its id."""

    id: ClusterId
    settings: ClusterSettings = ClusterSettings()
    root_certificate: bytes = b""
    """PEM of the root, whose digest is in the join tokens. Nodes trust `trusted_roots`."""
    root_key: bytes = field(default=b"", repr=False)
    """PEM of the signing key. It never leaves the managers."""
    tokens: JoinTokens = JoinTokens("", "")
    removed_nodes: dict[str, float] = field(factory=dict)
    """Node id to the expiry of its last certificate (seconds since 1970).

    The node is refused until some days after that.
    """
    created_at: Instant = NEVER
    version: Version = Version(0)
    rotation: RootRotation | None = None
    lock: ManagerLock = ManagerLock()
    signers: tuple[str, ...] = ()
    """URLs of external CAs that sign certificates; `root_key` is empty then."""
    changed_at: Instant = NEVER
    """When an operator last changed it."""
    changed_by: str = ""
    """The name of the node on which the command was run."""
    limited_tokens: tuple[LimitedToken, ...] = ()
    certificates_since: dict[str, float] = field(factory=dict)
    """Maps a node's ID to the beginning of its oldest certificate that counts (seconds since 1970).

    The keys of earlier ones were on a manager's disk before it was locked, or before its unlock key was replaced.
    """
    people: tuple[Person, ...] = ()
    """Those who may use the cluster from their own machines."""

    @property
    def trusted_roots(self) -> bytes:
        """PEM bundle that every node trusts: the root, and the one that replaces it."""
        return self.root_certificate if self.rotation is None else self.root_certificate + self.rotation.certificate

    @property
    def signers_now(self) -> tuple[str, ...]:
        """The external CAs that sign certificates now. Empty if the managers do."""
        return self.signers if self.rotation is None else self.rotation.signers

    @property
    def signing_root(self) -> bytes:
        """PEM of the root that signs certificates now."""
        return self.root_certificate if self.rotation is None else self.rotation.certificate


@frozen(weakref_slot=False)
class ClusterFile:
    """One version of a secret or config: a file that the managers keep for tasks. New content becomes a new version.

    Its store key is `file_key(kind, name, number)`, so if two writers create the next version at once, one is refused.
    """

    kind: FileKind
    name: str
    number: FileNumber
    data: bytes = field(repr=False)
    labels: Labels = field(factory=dict, hash=False)
    created_at: Instant = NEVER
    version: Version = Version(0)
    first_at: Instant = NEVER
    """When the name's first version was created. That version may be gone."""
    template: str = ""
    """`golang` if each task gets the content with its placeholders expanded."""
    driver: str = ""
    """The secret driver that has the content; `data` is empty then."""

    @property
    def id(self) -> str:
        return file_key(self.kind, self.name, self.number)


def file_key(kind: FileKind, name: str, number: FileNumber) -> str:
    """The store key of a version: `secret/db-password.3`."""
    return f"{name_key(kind, name)}.{number}"


def name_key(kind: FileKind, name: str) -> str:
    """The common part of all versions' keys. Names ignore case, and secrets and configs have separate names."""
    return f"{kind.value}/{name.casefold()}"


def used_key(use: FileUse) -> str:
    """The store key of the version that a task uses."""
    return file_key(use.kind, use.name, use.number)


def _check_subnet(network: object, field: object, subnet: str) -> None:
    IPv4Network(subnet)


def _check_subnet_ipv6(network: object, field: object, subnet: str) -> None:
    if subnet:
        IPv6Network(subnet)


@frozen(weakref_slot=False)
class Network:
    """A network that containers on all nodes share. It never changes. Its store key is `network_key(name)`."""

    name: str
    number: int
    """1 and up, unique. It names the network's devices on the nodes, and marks its packets between them."""
    subnet: str = field(validator=_check_subnet)
    """An IPv4 subnet such as `10.64.0.0/16`. `model/addresses/subnets.py` divides it among the nodes.

    Checked here, so that no invalid subnet gets into the log.
    """
    labels: Labels = field(factory=dict, hash=False)
    created_at: Instant = NEVER
    version: Version = Version(0)
    is_internal: bool = False
    """Containers on the network reach each other, but nothing outside."""
    mtu: int = 0
    """The longest packet of a container, in bytes. 0 for the largest that the nodes' own networks allow."""
    port: int = 0
    """UDP port between the nodes. 0 for VXLAN's, `networks.VXLAN_PORT`."""
    is_encrypted: bool = False
    """Its packets never leave a node unencrypted. Others are encrypted between all nodes that can."""
    is_attachable: bool = False
    """Every node stays on the network, for containers that users start there themselves."""
    subnet_ipv6: str = field(default="", validator=_check_subnet_ipv6)
    """An IPv6 subnet such as `fd12:3456:789a:1::/64`, which `model/addresses/networks_ipv6.py` divides among the nodes.
    Empty for a network with IPv4 alone."""
    part_prefix: int = 0
    """Prefix length of each node's part of the IPv4 subnet. 0 if that follows from the subnet's size."""

    @property
    def id(self) -> str:
        return network_key(self.name)


def network_key(name: str) -> str:
    """The store key of a network. Names ignore case."""
    return name.casefold()


@frozen(weakref_slot=False)
class Home:
    """A node that has a volume's data."""

    node_id: NodeId
    hostname: str = ""
    """For people: the node may have left the cluster."""
    is_given_up: bool = False
    """Whether the node was removed by force, or is off, as an operator says."""


@frozen(weakref_slot=False)
class Move:
    """The move of a volume's data to another node."""

    source: NodeId
    target: NodeId
    ticket: str = field(repr=False)
    """What the target shows the source to get the data. Only these two nodes know it."""
    step: MoveStep = MoveStep.COPYING
    started_at: Instant = NEVER
    error: str = ""
    """Why it does not go on at present."""
    is_drain: bool = False
    """It began since the source was drained, and ends if that is over before the tasks have stopped."""
    is_whole: bool = False
    """The target has the last changes, and waits for those of volumes that are used together with this one."""


@frozen(weakref_slot=False)
class Volume:
    """A named volume of the nodes' own engines, and where its data are. Its store key is its name.

    The planner `volumes` makes it once a task has written there. Tasks that name it go to its homes.
    """

    name: str
    homes: tuple[Home, ...] = ()
    """In the order in which they got it. More than one if several tasks of a service use it on different nodes."""
    created_at: Instant = NEVER
    version: Version = Version(0)
    move: Move | None = None
    copies: Copies = NO_COPIES

    @property
    def id(self) -> str:
        return self.name

    @property
    def nodes(self) -> list[NodeId]:
        """The ids of its homes."""
        return [home.node_id for home in self.homes]


StoreObject: TypeAlias = Cluster | Node | Service | Revision | Task | ClusterFile | Network | Volume | DriverVolume
