"""The specs of services and their tasks."""

from __future__ import annotations

from typing import TypeAlias

from attrs import field, frozen

from swarm.model.ids import FileNumber
from swarm.model.specs.autoscale import Autoscale
from swarm.model.specs.confinement import Confinement
from swarm.model.specs.cron import Schedule
from swarm.model.specs.runtimes import ContainerSpec, GenericSpec, Labels, ProcessSpec, RuntimeSpec
from swarm.model.specs.start_order import Dependency
from swarm.model.states import (
    EndpointMode,
    FailureAction,
    FileKind,
    Protocol,
    PublishMode,
    RestartCondition,
    UpdateOrder,
)
from swarm.model.union_tags import union_tag

NANO_CPUS_PER_CORE = 1_000_000_000


# --- resources -----------------------------------------------------------------------------------------------------
@frozen(weakref_slot=False)
class GenericResource:
    """An amount of a user-defined kind (`items` is empty), or named items of it (`amount` is their number)."""

    kind: str
    amount: int = 0
    items: tuple[str, ...] = ()


@frozen(weakref_slot=False)
class Resources:
    """Resources that are reserved, allowed or present."""

    nano_cpus: int = 0
    memory_bytes: int = 0
    generic: tuple[GenericResource, ...] = ()


NO_RESOURCES = Resources()


@frozen(weakref_slot=False)
class ResourceRequirements:
    """A task's limits (0 means none) and reservations."""

    limits: Resources = NO_RESOURCES
    reservations: Resources = NO_RESOURCES
    pids_limit: int = 0
    swap_bytes: int | None = None
    """Swap beyond the memory limit: 0 for none, None for as much as that limit."""


# --- files of the cluster ------------------------------------------------------------------------------------------
NEWEST = FileNumber(0)
"""Clients write this for the newest version; the leader replaces it with the version's number."""

SECRETS_IN_CONTAINER = "/run/secrets"


@frozen(weakref_slot=False)
class FileUse:
    """A secret or config that each task gets as a read-only file."""

    kind: FileKind
    name: str
    number: FileNumber = NEWEST
    """The version that the tasks get. A new version changes the spec, so new content rolls out like any update."""
    target: str = ""
    """The file's name in the task, or an absolute path for containers. Empty for `name`."""
    uid: int | None = None
    """The owner. None means root in a container, else the user that the task runs as. The same applies to `gid`."""
    gid: int | None = None
    mode: int | None = None
    """None means 0o444 in a container, which has no other users, else 0o400."""

    def place(self, runtime: RuntimeSpec) -> str:
        """The file's path relative to the task's directory of files on its node.

        That is `container_path` for a container, otherwise `secrets/TARGET` or `configs/TARGET`.
        """
        if isinstance(runtime, ContainerSpec):
            return self.container_path[1:]
        return f"{self.kind.value}s/{self.target or self.name}"

    @property
    def container_path(self) -> str:
        """The file's path in a container: `target` if absolute, else in `/run/secrets` (secrets) or `/` (configs)."""
        target = self.target or self.name
        if target.startswith("/"):
            return target
        return f"{SECRETS_IN_CONTAINER if self.kind is FileKind.SECRET else ''}/{target}"


@frozen(weakref_slot=False)
class NetworkUse:
    """A network of the cluster that a service's containers join, under the service's name."""

    name: str
    aliases: tuple[str, ...] = ()
    """Additional names on this network."""


# --- policies ------------------------------------------------------------------------------------------------------
RESTART_DELAY_S = 5.0
STOP_GRACE_S = 10.0
"""Seconds between the stop signal and the kill, unless the service says otherwise."""


@frozen(weakref_slot=False)
class RestartPolicy:
    """When, after which delay and how often a slot's ended task is replaced."""

    condition: RestartCondition = RestartCondition.ANY
    delay_s: float = RESTART_DELAY_S
    max_attempts: int = 0
    """0 means no limit."""
    window_s: float = 0.0
    """Only attempts within this window count; 0 counts them all."""
    is_delay_chosen: bool = False
    """The author chose the delay, although it is the usual one. Other delays are chosen anyway. Files and Docker's clients
    say 5 s whether somebody chose it or not, so only `--restart-delay` sets this."""

    @property
    def is_delay_growing(self) -> bool:
        """Whether each failure doubles the delay. Attempts that are limited end by themselves, and may be counted in a
        window."""
        return self.delay_s == RESTART_DELAY_S and not (self.is_delay_chosen or self.max_attempts)


@frozen(weakref_slot=False)
class UpdateConfig:
    """How a rolling update or rollback proceeds."""

    parallelism: int = 1
    """Number of slots at a time; 0 means all at once."""
    delay_s: float = 0.0
    failure_action: FailureAction = FailureAction.PAUSE
    monitor_s: float = 5.0
    max_failure_ratio: float = 0.0
    order: UpdateOrder = UpdateOrder.STOP_FIRST


@frozen(weakref_slot=False)
class Platform:
    """An architecture and an operating system. An empty field matches any."""

    architecture: str = ""
    os: str = ""


@frozen(weakref_slot=False)
class Placement:
    """Where tasks may run, and how they spread."""

    constraints: tuple[str, ...] = ()
    preferences: tuple[str, ...] = ()
    """Labels to spread over, outermost first: `node.labels.zone`."""
    platforms: tuple[Platform, ...] = ()
    max_replicas: int = 0
    """Per node; 0 means no limit."""


@frozen(weakref_slot=False)
class LogDriver:
    name: str = ""
    options: Labels = field(factory=dict, hash=False)


@frozen(weakref_slot=False)
class Port:
    """One published port. With `published` 0, the node chooses one."""

    target: int
    published: int = 0
    protocol: Protocol = Protocol.TCP
    mode: PublishMode = PublishMode.HOST
    name: str = ""
    address: str = ""
    """The IP address of the node on which the port is open. Empty for all of them."""
    is_mode_open: bool = False
    """The author chose no mode: the managers publish the port on every node if all of them support that. Never
    stored."""
    is_assigned: bool = False
    """The author chose no number: the managers chose `published`."""


# --- services ------------------------------------------------------------------------------------------------------
@union_tag(1)
@frozen(weakref_slot=False)
class Replicated:
    """A number of tasks on any suitable nodes."""

    replicas: int = 1


@union_tag(2)
@frozen(weakref_slot=False)
class Global:
    """One task on every eligible node."""


@union_tag(3)
@frozen(weakref_slot=False)
class ReplicatedJob:
    """Tasks that run to completion: `total_completions` in all, `max_concurrent` at a time."""

    max_concurrent: int = 1
    total_completions: int = 1


@union_tag(4)
@frozen(weakref_slot=False)
class GlobalJob:
    """One task that runs to completion on every eligible node."""


Mode: TypeAlias = Replicated | Global | ReplicatedJob | GlobalJob


@frozen(weakref_slot=False)
class TaskSpec:
    """The spec of each task of a service. When it changes, running tasks have to be replaced."""

    runtime: RuntimeSpec
    resources: ResourceRequirements = ResourceRequirements()
    restart: RestartPolicy = RestartPolicy()
    placement: Placement = Placement()
    log_driver: LogDriver | None = None
    force_update: int = 0
    files: tuple[FileUse, ...] = ()
    """Secrets and configs."""
    networks: tuple[NetworkUse, ...] = ()
    """For containers only. A container without any uses the engine's default network."""

    @property
    def runtime_kind(self) -> str:
        """The executor that the task needs: `process`, `docker`, or a generic runtime's kind in lower case."""
        match self.runtime:
            case ProcessSpec():
                return "process"
            case ContainerSpec():
                return "docker"
            case GenericSpec(kind=kind):
                return kind.lower()


@frozen(weakref_slot=False)
class ServiceSpec:
    """A service as its user declares it. `name` and the kind of `mode` never change after creation."""

    name: str
    task: TaskSpec
    mode: Mode = Replicated()
    labels: Labels = field(factory=dict, hash=False)
    update: UpdateConfig | None = None
    rollback: UpdateConfig | None = None
    ports: tuple[Port, ...] = ()
    replace_after_s: float | None = None
    """Seconds that a node may be unreachable before the service's tasks there are replaced.

    None for the cluster's setting.
    """
    endpoint_mode: EndpointMode = EndpointMode.DNSRR
    """Not Docker's default, because specs of earlier versions have no such field and mean this."""
    after: tuple[Dependency, ...] = ()
    """What each task waits for before it starts."""
    schedule: Schedule | None = None
    """When a job runs by itself. Without one, it runs once each time it is created or changed."""
    autoscale: Autoscale | None = None
    """How the managers set the number of replicas."""
    at_most_one: bool = False
    """No slot's program ever runs twice at a time, not even while a node is cut off: its node stops it then, and the
    successor waits for that."""
    confinement: Confinement | None = None
    """None if the revision was granted host privileges, or was stored by a release that did not record this.

    The leader sets it whenever it creates a revision, and ignores the value that a client sends.
    """

    def part(self, slot: int, node: str) -> str:
        """What tells the service's tasks apart: the number of the slot, which begins at 0 for jobs. Without slots, the
        node."""
        return str(slot) if slot or isinstance(self.mode, ReplicatedJob) else node
