"""Defines the specs of services and their tasks."""

from __future__ import annotations

from typing import Annotated, TypeAlias

from attrs import field

from swarm.classes import frozen
from swarm.model.features import Feature, Reader, since, ungated
from swarm.model.ids import FileNumber
from swarm.model.specs.autoscale import Autoscale
from swarm.model.specs.confinement import Confinement
from swarm.model.specs.cron import CronSchedule
from swarm.model.specs.routes import Route
from swarm.model.specs.runtimes import ContainerSpec, GenericSpec, Labels, ProcessSpec, RuntimeSpec
from swarm.model.specs.start_order import Dependency
from swarm.model.states import (
    EndpointMode,
    FailureAction,
    FileKind,
    PortProtocol,
    PublishMode,
    RestartCondition,
    UpdateOrder,
)
from swarm.model.union_tags import union_tag
from swarm.model.visibility import Shown, Visibility

NANO_CPUS_PER_CORE = 1_000_000_000


# --- resources -----------------------------------------------------------------------------------------------------
@frozen(weakref_slot=False)
class GenericResource:
    """A user-defined resource: either an amount (`items` is empty) or named items (`amount` is their count)."""

    kind: Shown[str]
    amount: Shown[int] = 0
    items: Shown[tuple[str, ...]] = ()


@frozen(weakref_slot=False)
class Resources:
    """An amount of CPU, memory and generic resources, used for reservations, limits and node capacity."""

    nano_cpus: Shown[int] = 0
    memory_bytes: Shown[int] = 0
    generic: Shown[tuple[GenericResource, ...]] = ()


NO_RESOURCES = Resources()


@frozen(weakref_slot=False)
class ResourceRequirements:
    """A task's limits (0 means none) and reservations."""

    limits: Shown[Resources] = NO_RESOURCES
    reservations: Shown[Resources] = NO_RESOURCES
    pids_limit: Shown[int] = 0
    swap_bytes: Shown[int | None] = field(default=None, metadata=since(Feature.SWAP_LIMIT, needs=Reader.NODE))
    """The swap allowed in addition to the memory limit, in bytes. 0 disables swap, and None allows as much swap as the
    memory limit.
    """


# --- secrets and configs -------------------------------------------------------------------------------------------
LATEST_FILE_NUMBER = FileNumber(0)
"""The special version number with which clients request the latest version of a secret or config. The leader replaces
it with the actual number.
"""

CONTAINER_SECRETS_DIR = "/run/secrets"


TREES_DIRECTORY = ".swarm-shipped"
"""The directory, among a task's files, into which the node unpacks shipped files."""


def get_tree_path(target: str) -> str:
    """Return the path, relative to a task's files, of the tree that is mounted at `target`.

    Trees lie side by side even if their targets are nested, so that no path leads through another tree's links.
    """
    from hashlib import sha256  # slow to import, and commands do not need it

    return f"{TREES_DIRECTORY}/{sha256(target.encode(errors='surrogatepass')).hexdigest()[:32]}"


@frozen(weakref_slot=False)
class FileReference:
    """A reference to a secret or config that each task receives as a read-only file."""

    kind: Shown[FileKind]
    name: Shown[str]
    number: Shown[FileNumber] = LATEST_FILE_NUMBER
    """The version that the tasks receive. A new version changes the spec, so new content rolls out like any other update."""
    target: Shown[str] = ""
    """The file's name in the task, or an absolute path for containers. If empty, `name` is used."""
    uid: Shown[int | None] = None
    """The file's owner. None means root in a container, and otherwise the task's user. The same applies to `gid`."""
    gid: Shown[int | None] = None
    mode: Shown[int | None] = None
    """The file's mode. None means 0o444 in a container, which has no other users, and 0o400 otherwise."""
    part: Shown[int] = field(default=0, metadata=since(Feature.SHIPPED_FILES, needs=Reader.NODE))
    """The position, from 1, in the archive that the references with this kind and target form; or 0 for a plain file.

    The node unpacks the archives and mounts the result at the target. `uid` and `gid` then record the owner on the
    client, and `mode` is unused. See `model/shipped_files.py`.
    """

    def get_relative_path(self, runtime: RuntimeSpec) -> str:
        """Return the file's path relative to the directory that holds the task's files on its node.

        This is `container_path` for a container, and otherwise `secrets/TARGET` or `configs/TARGET`. For the part
        of an archive, it is the file or directory that was unpacked.
        """
        if self.part:
            return get_tree_path(self.container_path)
        if isinstance(runtime, ContainerSpec):
            return self.container_path[1:]
        return f"{self.kind.value}s/{self.target or self.name}"

    @property
    def container_path(self) -> str:
        """The file's path in a container: `target` if absolute, else in `/run/secrets` (secrets) or `/` (configs)."""
        target = self.target or self.name
        if target.startswith("/"):
            return target
        return f"{CONTAINER_SECRETS_DIR if self.kind is FileKind.SECRET else ''}/{target}"


@frozen(weakref_slot=False)
class NetworkAttachment:
    """A cluster network that a service's containers join, and on which they are reachable by the service's name."""

    name: Shown[str]
    aliases: Shown[tuple[str, ...]] = ()
    """The service's additional DNS names on this network."""


# --- policies ------------------------------------------------------------------------------------------------------
RESTART_DELAY_S = 5.0
STOP_GRACE_S = 10.0
"""The default number of seconds between the stop signal and SIGKILL."""


@frozen(weakref_slot=False)
class RestartPolicy:
    """The policy for replacing a task that has exited: on which condition, after what delay and how often."""

    condition: Shown[RestartCondition] = RestartCondition.ANY
    delay_s: Shown[float] = RESTART_DELAY_S
    max_attempts: Shown[int] = 0
    """The maximum number of restart attempts, or 0 for no limit."""
    window_s: Shown[float] = 0.0
    """The time window in which attempts count toward `max_attempts`, or 0 to count all attempts."""
    is_delay_chosen: Shown[bool] = False
    """Whether the user explicitly set the restart delay to its default value. The flag is needed only in that case,
    since a non-default delay is always explicit.

    Compose files and Docker clients send 5 s whether or not the user chose it, so only `--restart-delay` sets this
    flag.
    """

    @property
    def has_explicit_delay(self) -> bool:
        """Whether the user has set the delay, which then applies to every restart."""
        return self.delay_s != RESTART_DELAY_S or self.is_delay_chosen

    @property
    def has_backoff(self) -> bool:
        """Whether each failure doubles the restart delay.

        A policy with a limit on attempts has no backoff, because its restarts end anyway and may be counted within a
        time window.
        """
        return not (self.has_explicit_delay or self.max_attempts)


@frozen(weakref_slot=False)
class UpdateConfig:
    """The settings for a rolling update or rollback."""

    parallelism: Shown[int] = 1
    """The number of slots to update at a time, or 0 for all at once."""
    delay_s: Shown[float] = 0.0
    failure_action: Shown[FailureAction] = FailureAction.PAUSE
    monitor_s: Shown[float] = 5.0
    max_failure_ratio: Shown[float] = 0.0
    order: Shown[UpdateOrder] = UpdateOrder.STOP_FIRST
    is_order_automatic: Shown[bool] = field(default=False, metadata=ungated("the order then counts as chosen"))
    """Whether the author has left `order` to the cluster. See `model/update_order.py`."""


@frozen(weakref_slot=False)
class Platform:
    """An architecture and an operating system. An empty field matches any."""

    architecture: Shown[str] = ""
    os: Shown[str] = ""


@frozen(weakref_slot=False)
class ImagePlatforms:
    """The platforms for which a registry has the image with this digest."""

    digest: Shown[str]
    platforms: Shown[tuple[Platform, ...]] = ()
    """Empty if the registry's answer does not name any."""


@frozen(weakref_slot=False)
class Placement:
    """The rules for which nodes a service's tasks may run on, and how they are spread."""

    constraints: Shown[tuple[str, ...]] = ()
    preferences: Shown[tuple[str, ...]] = ()
    """The labels to spread over, outermost first, such as `node.labels.zone`."""
    platforms: Shown[tuple[Platform, ...]] = ()
    max_replicas: Shown[int] = 0
    """The maximum number of replicas per node, or 0 for no limit."""


@frozen(weakref_slot=False)
class LogDriver:
    name: Shown[str] = ""
    options: Annotated[Labels, Visibility.OPTIONS] = field(factory=dict, hash=False)


@frozen(weakref_slot=False)
class Port:
    """A published port. If `published` is 0, the node chooses the number."""

    target: Shown[int]
    published: Shown[int] = 0
    protocol: Shown[PortProtocol] = PortProtocol.TCP
    mode: Shown[PublishMode] = field(default=PublishMode.HOST, metadata=since(Feature.INGRESS_PORTS, needs=Reader.NODE))
    name: Shown[str] = ""
    address: Shown[str] = field(default="", metadata=since(Feature.NETWORK_OPTIONS, needs=Reader.NODE))
    """The node's IP address on which the port is published, or empty for all addresses."""
    is_mode_open: Shown[bool] = False
    """Whether the user left the publish mode unspecified. If so, the managers choose ingress mode, provided that all
    nodes support it. This flag is never stored.
    """
    is_assigned: Shown[bool] = False
    """Whether the managers assigned `published`, because the author did not specify a number."""


# --- services ------------------------------------------------------------------------------------------------------
@union_tag(1)
@frozen(weakref_slot=False)
class Replicated:
    """The service mode that runs a given number of tasks on any suitable nodes."""

    replicas: Shown[int] = 1


@union_tag(2)
@frozen(weakref_slot=False)
class Global:
    """The service mode that runs one task on every eligible node."""


@union_tag(3)
@frozen(weakref_slot=False)
class ReplicatedJob:
    """The job mode that runs `total_completions` tasks to completion, `max_concurrent` at a time."""

    max_concurrent: Shown[int] = 1
    total_completions: Shown[int] = 1


@union_tag(4)
@frozen(weakref_slot=False)
class GlobalJob:
    """The job mode that runs one task to completion on every eligible node."""


ServiceMode: TypeAlias = Replicated | Global | ReplicatedJob | GlobalJob


MEMBERS_MIN = 3
"""The fewest members of which a majority survives the loss of one."""
SHELL = ("/bin/sh", "-c")
"""The prefix of a command that the user has given as one string."""


@frozen(weakref_slot=False)
class Members:
    """The commands that check a member's readiness and verify its backup. Both run in a container of the service."""

    ready: Shown[tuple[str, ...]] = ()
    """A command that exits with 0 while the member has caught up. Without one, a healthy member is ready."""
    verify: Shown[tuple[str, ...]] = ()
    """A command that serves one member's data without the others. A verification runs it instead of the service's own."""


@frozen
class TaskSpec:
    """The template for a service's tasks. When it changes, running tasks have to be replaced."""

    runtime: Shown[RuntimeSpec]
    resources: Shown[ResourceRequirements] = ResourceRequirements()
    restart: Shown[RestartPolicy] = RestartPolicy()
    placement: Shown[Placement] = Placement()
    log_driver: Shown[LogDriver | None] = None
    force_update: Shown[int] = 0
    files: Annotated[tuple[FileReference, ...], Visibility.FILE_REFERENCES] = field(
        default=(), metadata=since(Feature.FILES_AND_NETWORKS, needs=Reader.NODE)
    )
    """The secrets and configs that the task receives."""
    networks: Shown[tuple[NetworkAttachment, ...]] = field(
        default=(), metadata=since(Feature.FILES_AND_NETWORKS, needs=Reader.NODE)
    )
    """The networks to join, for containers only. A container without any uses the engine's default network."""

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
    """A user's specification of a service. `name` and the kind of `mode` never change after creation."""

    name: Shown[str]
    task: Shown[TaskSpec]
    mode: Shown[ServiceMode] = Replicated()
    labels: Shown[Labels] = field(factory=dict, hash=False)
    update: Shown[UpdateConfig | None] = None
    rollback: Shown[UpdateConfig | None] = None
    ports: Shown[tuple[Port, ...]] = ()
    replace_after_s: Shown[float | None] = None
    """Seconds that a node may be unreachable before the service's tasks on it are replaced.

    If None, the cluster's setting applies.
    """
    endpoint_mode: Shown[EndpointMode] = field(
        default=EndpointMode.DNSRR, metadata=since(Feature.ENDPOINT_MODE, when=lambda mode: mode is EndpointMode.VIP)
    )
    """The endpoint mode. Unlike in Docker, the default is DNSRR, because specs stored by earlier releases lack this
    field and used DNSRR.
    """
    after: Shown[tuple[Dependency, ...]] = field(default=(), metadata=since(Feature.START_ORDER))
    """The dependencies that each task waits for before it starts."""
    schedule: Shown[CronSchedule | None] = field(default=None, metadata=since(Feature.SCHEDULES))
    """A job's cron schedule. Without one, the job runs when it is created and when its work is changed."""
    autoscale: Shown[Autoscale | None] = field(default=None, metadata=since(Feature.AUTOSCALING))
    """The settings by which the managers adjust the number of replicas, if any."""
    at_most_one: Shown[bool] = field(default=False, metadata=since(Feature.AT_MOST_ONE, needs=Reader.NODE))
    """Whether a slot must never have two running tasks, even during a network partition.

    A node that is cut off stops the task, and the replacement waits until it has done so.
    """
    confinement: Shown[Confinement | None] = field(
        default=None, metadata=since(Feature.ACCESS_CONTROL, needs=Reader.STORE)
    )
    """The restrictions on the revision's tasks. None if the revision was granted host privileges, or was stored by a
    release that did not record this.

    The leader sets this field whenever it creates a revision, and ignores the value that a client sends.
    """
    time_limit_s: Shown[float | None] = field(default=None, metadata=since(Feature.JOB_TIME_LIMIT))
    """The maximum duration of a job's run in seconds, including waits and retries, or None for no limit."""
    routes: Shown[tuple[Route, ...]] = field(default=(), metadata=since(Feature.ROUTES))
    """The hosts and paths under which the ingress nodes serve the service."""
    image_platforms: Shown[ImagePlatforms | None] = field(
        default=None, metadata=since(Feature.IMAGE_PLATFORMS, needs=Reader.STORE)
    )
    """The platforms that the registry listed when the client resolved the image. They apply only while the tasks' image
    has the same digest, and never count as a change to the service.
    """
    may_complete: Shown[bool | None] = field(
        default=None, metadata=since(Feature.ONE_SHOT_SERVICES, needs=Reader.STORE)
    )
    """Whether the service has completed if it exits with code 0 before it was ever stable, although its restart condition
    is `any`. True if its Compose file sets no restart policy, and False if the file sets that condition.

    None has the effect of False. Earlier releases stored it for both kinds of file.
    """
    members: Shown[Members | None] = field(default=None, metadata=since(Feature.MEMBERS, needs=Reader.NODE))
    """Set if the replicas keep each other's data. See `plan/members`."""

    def format_task_suffix(self, slot: int, node: str) -> str:
        """Return the suffix of a task's name. This is the slot number, which starts at 0 for jobs, or the node for a
        global service or job.
        """
        return str(slot) if slot or isinstance(self.mode, ReplicatedJob) else node


def is_job(spec: ServiceSpec) -> bool:
    """Return True if the service's tasks run to completion."""
    return isinstance(spec.mode, ReplicatedJob | GlobalJob)


def get_ready_command(spec: ServiceSpec) -> tuple[str, ...]:
    """Return the command that tells whether a member is ready, or an empty tuple if the service has none."""
    return () if spec.members is None else spec.members.ready


def get_image(spec: ServiceSpec) -> str:
    """Return the spec's image, or an empty string if it does not run a container."""
    runtime = spec.task.runtime
    return runtime.image if isinstance(runtime, ContainerSpec) else ""
