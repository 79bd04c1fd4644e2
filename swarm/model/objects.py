"""Defines the stored objects. They are immutable; only committed Raft entries create, replace and delete them.

`version` is the Raft index of an object's last change, and only the store sets it. A task references a revision of its
service instead of holding a copy of the spec, so that 100,000 tasks take little memory.

The cluster, secret, config and volume objects are defined in their own modules, but can be imported from here too.
"""

from __future__ import annotations

from ipaddress import IPv4Network, IPv6Network
from typing import TypeAlias

import attrs
from attrs import field

from swarm.classes import frozen
from swarm.model.alerts import Alert, Webhook
from swarm.model.audit import AuditPage
from swarm.model.backups.operations import BackupOperation
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.targets import BackupTarget
from swarm.model.backups.verification import StartReport
from swarm.model.certificates import AcmeAccount, AcmeRateBucket, HostCertificate
from swarm.model.cluster import Cluster as Cluster
from swarm.model.cluster import JoinTokens as JoinTokens
from swarm.model.cluster import ManagerLock as ManagerLock
from swarm.model.cluster import RootRotation as RootRotation
from swarm.model.cluster_files import ClusterFile as ClusterFile
from swarm.model.cluster_files import make_file_key as make_file_key
from swarm.model.cluster_files import make_name_key as make_name_key
from swarm.model.cluster_files import make_reference_key as make_reference_key
from swarm.model.cron.runs import JobRun, RunState
from swarm.model.failures import TaskFailure
from swarm.model.features import Feature, Reader, class_since, since, ungated
from swarm.model.health import FailedProbe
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
from swarm.model.in_place_restarts import InPlaceRestarts
from swarm.model.one_off import OneOff
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.prefetch import PrefetchRequest, PrefetchResult
from swarm.model.readiness import MemberStatus, Readiness
from swarm.model.specs import GenericResource, Labels, NodeDescription, NodeSpec, ServiceSpec
from swarm.model.specs.networks import EVEN_SPLIT_PREFIX_MIN
from swarm.model.stacks import Release, Stack, StackPart, StackPaths
from swarm.model.states import (
    COMPLETE,
    PENDING,
    RUNNING,
    NodeState,
    Role,
    TaskOrigin,
    TaskState,
    UpdateState,
    VolumeReportState,
)
from swarm.model.union_tags import union_tag
from swarm.model.visibility import Redacted, Shown, Withheld
from swarm.model.volumes.csi import CsiVolume
from swarm.model.volumes.inventory import DataCheck, DataChoice, DataMount
from swarm.model.volumes.local import Volume as Volume
from swarm.model.volumes.local import VolumeMove as VolumeMove
from swarm.model.volumes.local import VolumePrimary as VolumePrimary
from swarm.model.volumes.writers import WriterConflict


@frozen(weakref_slot=False)
class PortStatus:
    """A port that a running task has published on its node."""

    target: Shown[int]
    published: Shown[int]
    protocol: Shown[str] = "tcp"


@frozen(weakref_slot=False)
class TaskAddress:
    """The address of a running task, or of a service, on a cluster network."""

    network: Shown[str]
    address: Shown[str]
    """The IPv4 address."""
    address_ipv6: Shown[str] = ""
    """The IPv6 address, or empty on a network without IPv6."""

    @property
    def addresses(self) -> tuple[str, ...]:
        """The IPv4 address, followed by the IPv6 address if there is one."""
        return (self.address, self.address_ipv6) if self.address_ipv6 else (self.address,)


@attrs.frozen(weakref_slot=False)  # compared in inner loops
class TaskStatus:
    """The observed state of a task, with details."""

    state: Shown[TaskState] = TaskState.NEW
    at: Shown[Instant] = NEVER
    """The time at which the status was produced, by the clock of the node or planner that produced it."""
    message: Redacted[str] = ""
    """An informational message about the state."""
    error: Redacted[str] = ""
    """A message for users that explains why the task failed, was rejected or cannot progress."""
    exit_code: Shown[int | None] = None
    pid: Shown[int] = 0
    handle: Shown[str] = ""
    """The executor's own identifier for the task, such as a container ID."""
    ports: Shown[tuple[PortStatus, ...]] = ()
    applied_at: Shown[Instant] = NEVER
    """The time at which the status was committed, by the leader's clock."""
    running_at: Shown[Instant] = NEVER
    """The time at which the first RUNNING status was committed, or `NEVER` if the task never ran.

    The store sets it in the statuses that follow the first RUNNING status.
    """
    addresses: Shown[tuple[TaskAddress, ...]] = ()
    published_at: Shown[str] = ""
    """The address at which the task's node can reach the task's ingress ports. Empty if the task listens directly on
    the node's addresses.
    """
    hostname: Shown[str] = ""
    """The container's hostname, or empty if it is the default, a prefix of the container ID."""
    image_volumes: Shown[tuple[str, ...]] = ()
    """Mount points of the anonymous volumes that the image declares with `VOLUME`. Reported once the task runs."""
    prefetch: Shown[PrefetchResult | None] = None
    """The node's answer to the task's `prefetch` request."""
    writer_conflict: Withheld[WriterConflict | None] = field(
        default=None, metadata=ungated("`error` gives the same reason")
    )
    """The other writer that a STARTING task is waiting for."""
    is_volume_error: Shown[bool] = field(default=False, metadata=ungated("the task is then reported as missing"))
    """Whether `error` is the reason why the node is waiting for one of the task's volumes."""
    readiness: Shown[Readiness | None] = field(default=None, metadata=ungated("a running task then counts as ready"))
    """The state of the task's routed ports. None if it has none, or if its node has not checked them."""
    start_report: Withheld[StartReport | None] = field(default=None, metadata=since(Feature.VERIFICATION))
    """For the task of a verification, what its node has observed once the task had started or failed to."""
    is_withdrawn: Shown[bool] = field(default=False, metadata=ungated("the task then gets traffic until it exits"))
    """Whether the task must get no traffic, because it is unhealthy or its node is shutting down."""
    in_place_restarts: Shown[InPlaceRestarts | None] = field(
        default=None, metadata=ungated("these restarts then use up no attempts")
    )
    """The restarts that the task's node has performed without a leader or with a full disk, or None if there were none."""
    failed_probe: Shown[FailedProbe | None] = field(default=None, metadata=ungated("progress then omits the output"))
    """The latest failed probe of a STARTING task, or the probe that made a task unhealthy or FAILED."""
    starting_addresses: Withheld[tuple[TaskAddress, ...]] = field(
        default=(), metadata=ungated("the task then has no name until it is healthy")
    )
    """The addresses of a STARTING task that is waiting for its health check."""
    is_slow_start: Shown[bool] = field(default=False, metadata=ungated("the next task then gets only its retries"))
    """Whether the task has reached `ProbeStage.OVERDUE` while it was starting."""
    has_left_database: Shown[bool] = field(default=False, metadata=ungated("the update then fails like any other"))
    """Whether the node has stopped the task because it did not serve its slot's database."""
    has_written_database: Shown[bool | None] = field(default=None, metadata=ungated("the node's records then decide"))
    """Whether a database in the task's mounts may have changed while the task ran, or None if that is unknown.

    A node checks this only when a routed task of an update exits.
    """
    member: Shown[MemberStatus | None] = field(default=None, metadata=since(Feature.MEMBERS))
    """The result of a member's `ready` command, or None if the task has none."""
    is_out_of_memory: Shown[bool] = field(default=False, metadata=ungated("`error` gives the same reason"))
    """Whether the task has failed because the kernel killed it for lack of memory."""

    @property
    def is_unhealthy(self) -> bool:
        """Whether the task fails its health check, and keeps running without traffic so that it can recover."""
        return self.is_withdrawn and self.failed_probe is not None and self.state == RUNNING

    @property
    def is_unready(self) -> bool:
        """Whether the task is unhealthy, or has failed the last check of its routed ports or its `ready` command."""
        if self.member is not None and not self.member.is_ready:
            return True
        return self.is_unhealthy or (self.readiness is not None and not self.readiness.is_ready)

    def describe_unreadiness(self) -> str:
        """Return why a running task is not ready, as a phrase that follows its name, or an empty string."""
        if self.is_unhealthy and self.failed_probe is not None:
            return self.failed_probe.describe_recovery()
        ports = "" if self.readiness is None else self.readiness.describe()
        return ports or ("" if self.member is None else self.member.describe())

    @property
    def was_ready(self) -> bool:
        """Whether the task is ready, or has been at some time."""
        has_run = self.state == RUNNING or bool(self.running_at)
        return has_run and all(check is None or check.was_ready for check in (self.readiness, self.member))


INITIAL_TASK_STATUS = TaskStatus()


@frozen(weakref_slot=False)
class ExecRecord:
    """A record of a command that an operator executed in a task."""

    at: Shown[Instant]
    by: Shown[NodeId]
    """The node on which the operator ran `exec`."""
    text: Redacted[str]


UNLIMITED_LEASE_S = 1e9
"""The duration that stands for a lease that never expires. It is finite, because JSON has no infinity."""


@frozen
class LeaseTerms:
    """How long an at-most-one task may run without a reply from the managers. See `plan/nodes/leases.py`."""

    duration_s: Shown[float]
    """The duration that each renewal grants."""
    outstanding_s: Shown[float]
    """The longest duration that the node may still be enforcing, and so the one that a failover must wait for. After
    the lease is shortened, it exceeds `duration_s` until the node confirms the new terms.
    """
    serial: Shown[int] = 1
    """A number that increases whenever `duration_s` changes."""

    @property
    def is_unlimited(self) -> bool:
        return self.duration_s >= UNLIMITED_LEASE_S


@frozen
class TaskLease:
    """A task and the terms of its lease. Without terms, the lease has the minimum duration."""

    task_id: TaskId
    terms: LeaseTerms | None = None


@union_tag(5)
@frozen(weakref_slot=False)
class Task:
    """A single run of a slot's workload. A task is never moved, and its service, revision and slot never change. Only a
    node without a leader restarts one.
    """

    id: Shown[TaskId]
    service_id: Shown[ServiceId]
    revision: Shown[RevisionNumber]
    slot: Shown[Slot] = Slot(0)
    """The slot number, which starts at 1 for replicated services and at 0 for replicated jobs. Always 0 in global modes."""
    node_id: Shown[NodeId] = NO_NODE
    """The task's node, set at creation (global services and jobs) or by the scheduler. It never changes once set."""
    desired: Shown[TaskState] = TaskState.RUNNING
    status: Shown[TaskStatus] = INITIAL_TASK_STATUS
    created_at: Shown[Instant] = NEVER
    job_iteration: Shown[int | None] = None
    generic: Shown[tuple[GenericResource, ...]] = ()
    """The generic resources that the task has claimed."""
    reason: Shown[TaskReason | None] = None
    """The explanation of the latest scheduling decision: why the task was placed on its node, or why it is waiting."""
    version: Shown[Version] = Version(0)
    origin: Shown[TaskOrigin] = TaskOrigin.CREATED
    restarts: Shown[int] = 0
    """The number of restarts in the slot under this revision. Replacements for a move to another node or for a rolling
    update do not count.

    If the restart policy has no attempt limit, the count resets once a task has stayed up.
    """
    start_after: Shown[Instant] = NEVER
    """The end of the restart delay, until which the task stays READY.

    It is stored so that a new leader can continue the delay.
    """
    waits_for: Redacted[str] = ""
    """A description of the unmet start dependencies, such as `db: 0 of 1 healthy`.

    The node keeps the task READY until this is empty, whatever its desired state. Once cleared, it is never set again.
    """
    last_program: Shown[ExecRecord | None] = None
    """The most recent command that an operator executed in the task. It is stored so that the change to the task
    produces an exec event.
    """
    prefetch: Shown[PrefetchRequest | None] = None
    """The image that the task's node is asked to pull before the task is replaced."""
    one_off: Shown[OneOff | None] = field(default=None, metadata=since(Feature.ONE_OFF_TASKS))
    """Set if `swarm run` started the task. Such a task is not a replica: `slot` only selects its volumes."""
    follows_stable_task: Shown[bool] = field(default=False, metadata=since(Feature.ONE_SHOT_SERVICES))
    """Whether the service had already run as a server when the task was created, so that exit code 0 does not complete
    it. Set only for a service that could be a one-shot service (`can_complete_early`).
    """
    start_period_s: Shown[float] = field(default=0.0, metadata=ungated("the task then gets only its check's retries"))
    """The start period of a container whose health check has none."""
    lease: Shown[LeaseTerms | None] = field(default=None, metadata=since(Feature.LEASE_TERMS))
    """The terms of an at-most-one task's lease. Without them, the lease has the minimum duration."""
    data_check: Withheld[DataCheck | None] = field(default=None, metadata=ungated("the node then checks nothing"))
    """The information with which the node checks that the task keeps its slot's database, or None if the slot cannot
    have a database.
    """

    @property
    def is_live(self) -> bool:
        """Whether the task is meant to run, or to run to completion."""
        return self.desired <= TaskState.COMPLETE

    @property
    def has_completed(self) -> bool:
        """Whether the task of a service that is not a job has exited with code 0, and is not restarted."""
        return self.status.state is TaskState.COMPLETE and self.has_reason(ReasonCode.NOT_RESTARTED)

    @property
    def restart_attempts(self) -> int:
        """The value of `restarts`, including the task's restarts in place."""
        return self.restarts if self.status.in_place_restarts is None else self.status.in_place_restarts.attempts

    @property
    def is_verification(self) -> bool:
        """Whether the task verifies a backup. It then has neither the volumes nor the networks of its revision."""
        return self.one_off is not None and self.one_off.verification is not None

    @property
    def is_on_node(self) -> bool:
        """Whether the task has been assigned to its node and has not finished, whatever its desired state."""
        return PENDING < self.status.state <= RUNNING

    @property
    def is_up(self) -> bool:
        """Whether the task is running and is meant to be running. It may be unhealthy: see `is_healthy`."""
        return self.status.state == RUNNING and self.desired <= COMPLETE

    @property
    def is_healthy(self) -> bool:
        """Whether the task is up and does not fail its health check. Only such a task counts as a working replica."""
        return self.is_up and not self.status.is_unhealthy

    @property
    def is_ready(self) -> bool:
        """Whether the task is up and passes all of its node's checks. This is unrelated to the state READY."""
        return self.is_up and not self.status.is_unready

    @property
    def is_unreachable(self) -> bool:
        """Whether the task is up, but a routed port has been closed for longer than a slow start explains."""
        return self.is_up and self.status.readiness is not None and self.status.readiness.is_overdue

    def has_reason(self, code: ReasonCode) -> bool:
        """Return True if the latest decision about the task has this reason code."""
        return self.reason is not None and self.reason.code is code

    @property
    def wait_text(self) -> str:
        """A message such as `waiting for db: 0 of 1 healthy` if the task is blocked only by its start dependencies.
        Otherwise an empty string.
        """
        is_ready = self.status.state is TaskState.READY and TaskState.READY < self.desired <= TaskState.COMPLETE
        return f"waiting for {self.waits_for}" if self.waits_for and is_ready else ""


@frozen
class UpdateStatus:
    """The progress of a service's rolling update."""

    state: Shown[UpdateState] = UpdateState.UNKNOWN
    started_at: Shown[Instant] = NEVER
    completed_at: Shown[Instant] = NEVER
    message: Redacted[str] = ""
    total: Shown[int] = 0
    """The number of slots to replace when the update started, or 0 if they have not been counted yet."""
    failed: Shown[int] = 0
    """The number of new tasks that failed during their monitoring period."""
    waits_for: Redacted[str] = ""
    """A description of the unmet dependencies of the new spec. The update replaces no task until this is empty."""
    is_image_missing: Shown[bool] = False
    """Whether a node has failed to pull the new image in advance."""
    checked_revision: Shown[int] = 0
    """The revision whose dependencies `waits_for` describes, or 0 if they have not been checked yet."""
    dependency_failure: Redacted[str] = ""
    """The failure of a job in `waits_for`. An update that is paused for this reason resumes when the job runs again."""


@union_tag(3)
@frozen(weakref_slot=False)
class Service:
    """A service, as stored. Its current spec is also stored as the revision with the number `revision`."""

    id: Shown[ServiceId]
    spec: Shown[ServiceSpec] = field(metadata=ungated("the same spec has passed the gate in its revision"))
    revision: Shown[RevisionNumber] = RevisionNumber(1)
    """The revision number of `spec`. Tasks of other revisions may have to be replaced."""
    previous: Shown[RevisionNumber | None] = None
    """The revision that a rollback returns to."""
    update_status: Shown[UpdateStatus | None] = None
    job_iteration: Shown[int] = 0
    last_execution: Shown[Instant] = NEVER
    created_at: Shown[Instant] = NEVER
    updated_at: Shown[Instant] = NEVER
    version: Shown[Version] = Version(0)
    numbers: Shown[dict[str, int]] = field(factory=dict, hash=False)
    """The service's host number on each network where it has a virtual IP, keyed by `make_network_key`.

    `get_virtual_address` converts the number to an address. No two services have the same number on a network.
    """

    runs: Shown[tuple[JobRun, ...]] = ()
    """The most recent runs of a job, newest last."""
    due_after: Shown[Instant] = NEVER
    """The time up to which all scheduled runs have been handled. It is written atomically with the run that is started."""
    is_dormant: Shown[bool] = field(default=False, metadata=since(Feature.DORMANT_JOBS))
    """Whether a job without a schedule waits for somebody to start its next run. Runs in progress continue.

    This is the case if its schedule was removed, if its spec was stored without a run, or if its last run exceeded the
    time limit. The next run clears the flag.
    """
    waived_iteration: Shown[int | None] = None
    """The job iteration that a stack rollback has waived. While it is the current iteration, the services
    that wait for the job treat it as completed.
    """
    route_ranks: Shown[dict[str, int]] = field(factory=dict, hash=False)
    """The rank of each route that a stack release is moving to this service from another one, keyed by
    `make_route_key`.

    All other routes have rank 0. If two services have the same route, the proxies use the one with the lower rank, so
    the old service receives the requests until it drops the route.
    """
    guest_hosts: Shown[tuple[str, ...]] = ()
    """The hosts that already belonged to another stack when an admin let this service route them. Routing such a host
    does not make this service's stack its owner; see `plan/ingress/ownership.py`.
    """
    outdated_hosts: Shown[dict[str, Version]] = field(
        factory=dict, hash=False, metadata=since(Feature.LAST_ACCESS_RULES)
    )
    """The hosts that this service no longer routes, and for which its old revisions have too permissive access rules.

    Each value is a store version. A rollback restores the host's routes only if it finds rules newer than that version.
    """

    @property
    def is_run_waived(self) -> bool:
        """Whether a stack rollback restored this job without running it, and the job has not been started since."""
        return self.waived_iteration == self.job_iteration

    @property
    def active_iterations(self) -> tuple[int, ...]:
        """The job iterations whose tasks may start. Unless the job has a schedule or is dormant, this is the latest
        iteration even after its run has ended, so that a node that joins later gets its task of a global job.
        """
        if self.spec.schedule is None and not self.is_dormant:
            return (self.job_iteration,)
        return tuple([run.number - 1 for run in self.runs if run.state is RunState.RUNNING])

    def can_create_tasks(self, revision_number: RevisionNumber) -> bool:
        """Return True if tasks of this revision may still be created.

        This holds for the current revision, and for the one that an unfinished update may roll back to. A rollback has
        no revision to return to, because it is never rolled back itself.
        """
        if revision_number == self.revision:
            return True
        status = self.update_status
        may_roll_back = status is not None and status.state in (UpdateState.UPDATING, UpdateState.PAUSED)
        return may_roll_back and revision_number == self.previous


@frozen
class RestartDetails:
    """Marks a revision that `svc restart` has created. See `plan/services/restart_revisions.py`."""

    previous: Shown[RevisionNumber | None] = None
    """The service's rollback target before the restart."""


@frozen
class RollbackDetails:
    """The circumstances of a service's rollback. They are empty if a user requested it."""

    dependency_failure: Redacted[str] = ""
    """The failure of a dependency that caused the rollback. Read it with `get_dependency_failure`."""
    warnings: Redacted[tuple[str, ...]] = ()
    """The routes and access rules that were not restored."""
    outage: Redacted[str] = field(default="", metadata=since(Feature.OUTAGE_ROLLBACKS))
    """Why the update failed, if it was rolled back because it left a route without a task. Otherwise empty."""

    def format_warnings(self) -> str:
        """Return the warnings as a clause to append to a message, or an empty string."""
        return f"; not everything was restored: {'; '.join(self.warnings)}" if self.warnings else ""


@union_tag(4)
@frozen(weakref_slot=False)
class Revision:
    """An immutable past or current spec of a service. Its store key is `make_revision_key(service_id, number)`."""

    service_id: Shown[ServiceId]
    number: Shown[RevisionNumber]
    spec: Shown[ServiceSpec]
    created_at: Shown[Instant] = NEVER
    author: Shown[str] = ""
    """The ID of the node through which the change was made, or the name of the planner that made it."""
    note: Redacted[str] = ""
    """A human-readable summary of the changes."""
    version: Shown[Version] = Version(0)
    release: Shown[int] = 0
    """The number of the stack release that made the change, or 0 if it was made outside a release."""
    has_cluster_image: Shown[bool] = False
    """Whether the spec's image was distributed by the nodes, rather than by a registry, when the revision was created."""
    rollback: Shown[RollbackDetails | None] = field(default=None, metadata=ungated("`note` says the same"))
    """The details of the service's rollback that created this revision, if one did."""
    data_choice: Shown[DataChoice] = field(
        default=DataChoice.KEEP, metadata=ungated("no task is checked while an older manager is left")
    )
    """The databases that the revision's tasks may serve."""
    restart: Shown[RestartDetails | None] = field(default=None, metadata=ungated("it then counts as a forced update"))

    @property
    def id(self) -> str:
        return make_revision_key(self.service_id, self.number)


def make_revision_key(service_id: ServiceId, number: RevisionNumber) -> str:
    """Return the store key of a service's revision."""
    return f"{service_id}.{number}"


@frozen
class NodeStatus:
    """The status of a node's agent, as the managers see it."""

    state: Shown[NodeState] = NodeState.UNKNOWN
    message: Redacted[str] = ""
    address: Shown[str] = ""
    """The node's IP address as the manager sees it."""
    since: Shown[Instant] = NEVER
    """The time at which `state` last changed, by the leader's clock."""


@frozen
class ManagerStatus:
    """A manager's Raft membership: its member ID and address."""

    raft_id: Shown[RaftId]
    address: Shown[str]
    """The host:port on which the manager accepts cluster connections."""


@union_tag(2)
@frozen
class Node:
    """A node of the cluster, as stored."""

    id: Shown[NodeId]
    spec: Shown[NodeSpec] = NodeSpec()
    role: Shown[Role] = Role.WORKER
    """The observed role. Constraints and certificates use this role rather than the desired one."""
    description: Shown[NodeDescription] = NodeDescription()
    status: Shown[NodeStatus] = NodeStatus()
    manager: Shown[ManagerStatus | None] = None
    certificate_serial: Shown[str] = ""
    certificate_expires_at: Shown[Instant] = NEVER
    """The expiration time of the node's latest certificate. If the node is removed from the cluster, its connections
    are rejected until that time.
    """
    created_at: Shown[Instant] = NEVER
    version: Shown[Version] = Version(0)
    number: Shown[NodeNumber] = NodeNumber(0)
    """The node's number, which determines its network addresses. The `numbers` planner assigns it once the cluster has
    a network.
    """
    tunnel_generation: Shown[int] = field(default=0, metadata=since(Feature.TUNNELS))
    """The minimum generation of the node's tunnel key. The node rotates its key until it reaches this generation."""
    changed_at: Shown[Instant] = NEVER
    """The time at which an operator last changed the node."""
    changed_by: Shown[str] = ""
    """The name of the node on which the last change was requested."""
    fenced_at: Shown[Instant] = field(default=NEVER, metadata=since(Feature.NODE_FENCING))
    """The time at which an operator last fenced the node, that is, confirmed that it is powered off. See
    `plan/nodes/fencing.py`.
    """
    volume_report: Shown[VolumeReportState] = VolumeReportState.NONE
    missing_paths: Withheld[tuple[str, ...]] = field(default=(), metadata=since(Feature.HOST_CHECKS))
    """The paths that services need and that the node lacked when it was last asked. See `plan/nodes/host_paths.py`."""
    present_paths: Withheld[tuple[str, ...]] = field(default=(), metadata=since(Feature.HOST_CHECKS))
    """The directories that the node had, among those that services would otherwise create empty."""


def _check_subnet(network: object, field: object, subnet: str) -> None:
    IPv4Network(subnet)


def _is_split_evenly(subnet: str) -> bool:
    return IPv4Network(subnet).prefixlen >= EVEN_SPLIT_PREFIX_MIN


def _check_subnet_ipv6(network: object, field: object, subnet: str) -> None:
    if subnet:
        IPv6Network(subnet)


@class_since(Feature.FILES_AND_NETWORKS, needs=Reader.NODE)
@union_tag("Network")
@frozen(weakref_slot=False)
class Network:
    """An immutable network that spans the containers on all nodes. Its store key is `make_network_key(name)`."""

    name: Shown[str]
    number: Shown[int]
    """The network's unique number, starting at 1. It is used in the names of the network's devices, and identifies the
    network's packets between nodes.
    """
    subnet: Shown[str] = field(
        validator=_check_subnet, metadata=since(Feature.NETWORK_OPTIONS, needs=Reader.STORE, when=_is_split_evenly)
    )
    """An IPv4 subnet such as `10.64.0.0/16`, which `model/addresses/subnets.py` divides among the nodes.

    It is validated here so that an invalid subnet never enters the Raft log.
    """
    labels: Shown[Labels] = field(factory=dict, hash=False)
    created_at: Shown[Instant] = NEVER
    version: Shown[Version] = Version(0)
    is_internal: Shown[bool] = field(default=False, metadata=since(Feature.NETWORK_OPTIONS, needs=Reader.NODE))
    """Whether containers on the network can reach only each other, and nothing outside."""
    mtu: Shown[int] = field(default=0, metadata=since(Feature.NETWORK_OPTIONS, needs=Reader.NODE))
    """The containers' MTU in bytes, or 0 for the largest that the nodes' underlying networks allow."""
    port: Shown[int] = field(default=0, metadata=since(Feature.NETWORK_OPTIONS, needs=Reader.NODE))
    """The UDP port for traffic between nodes, or 0 for the standard `VXLAN_PORT`."""
    is_encrypted: Shown[bool] = field(default=False, metadata=since(Feature.TUNNELS, needs=Reader.NODE))
    """Whether packets must never leave a node unencrypted. Other networks are encrypted only between nodes that support it.
    """
    is_attachable: Shown[bool] = field(default=False, metadata=since(Feature.ATTACHABLE_NETWORKS, needs=Reader.STORE))
    """Whether every node stays connected to the network, so that standalone containers can attach to it."""
    subnet_ipv6: Shown[str] = field(
        default="", validator=_check_subnet_ipv6, metadata=since(Feature.IPV6_NETWORKS, needs=Reader.NODE)
    )
    """An IPv6 subnet such as `fd12:3456:789a:1::/64`, or empty for an IPv4-only network.

    `model/addresses/networks_ipv6.py` divides it among the nodes.
    """
    part_prefix: Shown[int] = field(default=0, metadata=since(Feature.SMALL_NETWORKS, needs=Reader.NODE))
    """The prefix length of each node's range in the IPv4 subnet, or 0 to derive it from the subnet's size."""

    @property
    def id(self) -> str:
        return make_network_key(self.name)


def make_network_key(name: str) -> str:
    """Return the store key of a network. Names are case-insensitive."""
    return name.casefold()


StoreObject: TypeAlias = (
    Cluster
    | Node
    | Service
    | Revision
    | Task
    | TaskFailure
    | ClusterFile
    | Network
    | Volume
    | CsiVolume
    | AuditPage
    | Stack
    | Release
    | StackPart
    | Alert
    | Webhook
    | HostCertificate
    | AcmeAccount
    | AcmeRateBucket
    | BackupTarget
    | BackupRepository
    | Backup
    | BackupOperation
    | DataMount
    | StackPaths
)
