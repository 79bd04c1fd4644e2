"""The stored objects. They are frozen; only committed Raft entries create, change and delete them.

`version` is the Raft index of the object's last change. Only the store sets it. A task refers to its service's revision
instead of carrying a copy of the spec, so that 100,000 tasks stay small.

The cluster, its files and its volumes are in files of their own, and can be imported from here like the others.
"""

from __future__ import annotations

from ipaddress import IPv4Network, IPv6Network
from typing import TypeAlias

from attrs import field, frozen

from swarm.model.audit import AuditPage
from swarm.model.cluster import Cluster as Cluster
from swarm.model.cluster import JoinTokens as JoinTokens
from swarm.model.cluster import ManagerLock as ManagerLock
from swarm.model.cluster import RootRotation as RootRotation
from swarm.model.cluster_files import ClusterFile as ClusterFile
from swarm.model.cluster_files import file_key as file_key
from swarm.model.cluster_files import name_key as name_key
from swarm.model.cluster_files import used_key as used_key
from swarm.model.cron.runs import Run, RunState
from swarm.model.ids import NEVER as NEVER
from swarm.model.ids import (
    NO_NODE,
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
from swarm.model.placement_reasons import Reason, ReasonCode
from swarm.model.specs import GenericResource, Labels, NodeDescription, NodeSpec, ServiceSpec
from swarm.model.states import (
    COMPLETE,
    PENDING,
    RUNNING,
    NodeState,
    Origin,
    Role,
    TaskState,
    UpdateState,
    VolumeReport,
)
from swarm.model.union_tags import union_tag
from swarm.model.volumes.csi import DriverVolume
from swarm.model.volumes.local import Home as Home
from swarm.model.volumes.local import Move as Move
from swarm.model.volumes.local import Volume as Volume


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
    image_volumes: tuple[str, ...] = ()
    """Mount points of the anonymous volumes that the image declares with `VOLUME`. Reported once the task runs."""


NEW_STATUS = TaskStatus()


@frozen(weakref_slot=False)
class ProgramNote:
    """A program that an operator ran inside of a task."""

    at: Instant
    by: NodeId
    """The node on which the command was typed."""
    text: str


@union_tag(5)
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


@union_tag(3)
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


@union_tag(4)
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


@union_tag(2)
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
    volume_report: VolumeReport = VolumeReport.NONE


def _check_subnet(network: object, field: object, subnet: str) -> None:
    IPv4Network(subnet)


def _check_subnet_ipv6(network: object, field: object, subnet: str) -> None:
    if subnet:
        IPv6Network(subnet)


@union_tag("Network")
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


StoreObject: TypeAlias = (
    Cluster | Node | Service | Revision | Task | ClusterFile | Network | Volume | DriverVolume | AuditPage
)
