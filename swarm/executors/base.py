"""Defines the contract between an agent and its task runtimes: Docker Engine, plain processes, and third-party runtimes.

An `Executor` belongs to one node and creates a `Controller` for each task. Every method is idempotent: after a restart,
the agent calls the methods again on tasks in any state and adopts the tasks that are still running. Methods may block.
The task's supervisor cancels a call when the desired state changes, and a second call must be able to finish the work
of a canceled one.

Errors: a `TemporaryError` is retried with backoff, and a `TaskExited` carries the workload's exit status. Any other
`ExecutorError` is permanent (the task becomes REJECTED before STARTING, and FAILED from then on). Any other exception
is a bug.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from typing import TYPE_CHECKING, Protocol, TypeAlias

from attrs import field

from swarm.classes import frozen
from swarm.model.addresses.subnets import NETWORK_PLUGIN as NETWORK_PLUGIN
from swarm.model.addresses.subnets import NodeNetwork
from swarm.model.backups.verification import StartReport, VerificationTask
from swarm.model.ids import ClusterId, Instant, NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.logs import LineEnd as LineEnd
from swarm.model.logs import LogOptions as LogOptions
from swarm.model.logs import Stream as Stream
from swarm.model.objects import PortStatus, TaskAddress
from swarm.model.one_off import ONE_OFF_NAME_SUFFIX, OneOffSpec
from swarm.model.specs import FileReference, GenericResource, NodeDescription, ServiceSpec
from swarm.model.volumes.inventory import DataCheck

if TYPE_CHECKING:  # the CLI uses these types and must not import trio for them
    from swarm.ports.clock import Clock
    from swarm.ports.entropy import Entropy

if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Resolve names that have moved from this module to `capabilities.py`, for backward compatibility."""
        if name.startswith("__"):  # every `from ... import` probes `__path__`, which must not load `capabilities`
            raise AttributeError(name)
        from swarm.executors import capabilities

        return getattr(capabilities, name)


@frozen
class Workload:
    """Everything that a controller needs to know about its task. `executors.template` expands the templates."""

    task_id: TaskId
    service_id: ServiceId
    revision: RevisionNumber
    slot: Slot
    node_id: NodeId
    hostname: str
    spec: ServiceSpec
    generic: tuple[GenericResource, ...] = ()
    description: NodeDescription = NodeDescription()
    networks: tuple[NodeNetwork, ...] = ()
    """This node's allocation on each network in `spec.task.networks`, in the same order. The node is already connected
    to these networks. The field is guaranteed to be set only for a controller that prepares or starts the task.
    """
    files_dir: str = ""
    """The in-memory directory that holds the task's secrets and configs.

    Before `prepare` or `start` is called, the directory contains every file in `spec.task.files` (see `path_of`). The
    files are readable only by the daemon's user. The agent deletes the directory when the task has exited.
    """
    volume_dirs: tuple[str, ...] = ()
    """The directories at which the agent has mounted the task's CSI volumes. They appear in the spec as bind mounts."""
    initial_owners: tuple[tuple[str, str], ...] = field(default=(), kw_only=True)
    """The members of `volume_dirs` that get an owner if they are still unused, each with that owner as `UID[:GID]`. An
    empty owner stands for the container's user.
    """
    one_off: OneOffSpec | None = field(default=None, kw_only=True)
    """Set for a one-off task. `expand_workload` applies these overrides to the spec. They are guaranteed to be the
    client's only for a controller that prepares or starts the task.
    """
    verification: VerificationTask | None = field(default=None, kw_only=True)
    """Set for a one-off task that verifies a backup. Its spec is already isolated."""
    is_rehearsal: bool = field(default=False, kw_only=True)
    """Whether the executor confines the task to this machine. See `ConfinesRehearsals`."""
    start_period_s: float = field(default=0.0, kw_only=True)
    """See `Task.start_period_s`."""
    is_update: bool = field(default=False, kw_only=True)
    """Whether an update or a rollback created the task."""
    data_check: DataCheck | None = field(default=None, kw_only=True)
    """See `Task.data_check`."""

    @property
    def name(self) -> str:
        """The task name in the form `service.slot.task`. The node ID replaces the slot if the slot is 0.

        A one-off task has `run` in place of the slot, so that it is never taken for the slot's previous or current task.
        """
        if self.one_off is not None:
            return f"{self.spec.name}.{ONE_OFF_NAME_SUFFIX}.{self.task_id}"
        return f"{self.spec.name}.{self.slot or self.node_id}.{self.task_id}"

    def path_of(self, use: FileReference) -> str:
        """Return the path of one of the task's secrets or configs on this node."""
        return f"{self.files_dir}/{use.get_relative_path(self.spec.task.runtime)}"


@frozen
class Running:
    """The identifiers and network addresses of a workload that has started."""

    pid: int = 0
    handle: str = ""
    ports: tuple[PortStatus, ...] = ()
    addresses: tuple[TaskAddress, ...] = ()
    """The workload's addresses on cluster networks."""
    note: str = ""
    """A warning for the user about the running workload, such as a limit that this host cannot enforce."""
    published_at: str = ""
    """The IPv4 address at which this host reaches the workload's routing mesh ports. Empty if the workload listens on
    the host's own addresses.
    """
    hostname: str = ""
    """The container's hostname, which other containers on its networks can resolve. Empty if the hostname is just a
    prefix of the workload's ID (`handle`).
    """
    image_volumes: tuple[str, ...] = ()
    """The mount points of anonymous volumes that the image declares and that no mount in the spec covers."""
    start_report: StartReport | None = None
    """The observations of a verification's task. The agent sets this field, not the executor."""


OUT_OF_MEMORY = "the task was killed because it exceeded its memory limit or the host ran out of memory"
"""The `Exit.detail` of a task that ran out of memory."""


@frozen
class Exit:
    """The exit status of a workload. `code` is the exit code as a shell reports it (128 + signal if killed), or None if
    it is unknown.
    """

    code: int | None
    detail: str = ""
    is_out_of_memory: bool = field(default=False, eq=False, kw_only=True)
    """Whether the executor knows that the kernel killed the workload for lack of memory. `detail` says so too."""
    is_interrupted: bool = field(default=False, eq=False, kw_only=True)
    """Whether the workload was stopped from outside, so that `code` is not its own result. `detail` says what happened."""
    had_exited: bool = field(default=False, eq=False, kw_only=True)
    """Whether `Controller.shutdown` found that the workload had already exited, and so sent no signal."""


class ExecutorError(Exception):
    """Raised when a workload cannot run on this node. The message is shown to the user."""


class TemporaryError(ExecutorError):
    """Raised when an operation failed but may succeed if retried, for example when the engine does not respond."""


class CommandError(ExecutorError):
    """Raised when a workload's command is missing or cannot be executed. `exit_code` is 127 or 126, as in a shell."""

    def __init__(self, text: str, exit_code: int | None) -> None:
        super().__init__(text)
        self.exit_code = exit_code


class TaskExited(ExecutorError):
    """Raised when a workload exits before it has finished starting, that is, before it became healthy. `exit` holds its
    exit status.
    """

    def __init__(self, text: str, exit: Exit) -> None:
        super().__init__(text)
        self.exit = exit


@frozen
class LogLine:
    """One line of a task's output, without the trailing newline.

    `at` is the time on the node's clock when the line was written or first read. It is stable across reads and never
    earlier than that of the previous line in the same stream, so a caller can resume after an interruption by passing
    it as `since`. If the reader sets `LogOptions.joined`, `data` may hold several newline-separated lines that have the
    same timestamp.
    """

    stream: Stream
    data: bytes
    at: Instant
    ending: LineEnd = LineEnd.NEWLINE
    gap: str = ""
    """A human-readable explanation of why output is missing before this line. Empty if nothing is missing."""


@frozen
class ExecutorContext:
    """The settings and dependencies that a node passes to every executor factory."""

    state_dir: str
    """The base directory for executor state. The executor keeps its files in `state_dir/<kind>`, which the factory creates.
    """
    clock: Clock
    entropy: Entropy
    node_id: NodeId
    hostname: str
    env: Mapping[str, str] = field(factory=dict)
    """The environment variables of the node's daemon."""
    open_files: int = 0
    """The soft limit on open files for processes that the node starts for tasks. 0 means the daemon's own limit."""
    must_answer: bool = False
    """True if the operator has just selected this executor by name. If so, the factory fails when the runtime does not
    respond, instead of waiting for the runtime to come up.
    """
    cluster_id: ClusterId = ClusterId("")
    docker_socket: str = ""
    """The path of the socket on which this node serves the Docker API to containers, or an empty string if the node has
    no such socket. The socket is the only file in its directory.
    """
    prune_guard_file: str = ""
    """The path of the file that exists while new volumes get the prune guard (`model/volumes/prune_guard.py`)."""


class Controller(Protocol):
    """Manages the lifecycle of one task on an executor."""

    async def prepare(self) -> None:
        """Create what the task needs to start (directories, image, container). Succeeds if the task is already prepared."""
        ...

    async def start(self) -> Running:
        """Start the task, and return once it is running and, if it has a health check, healthy. Succeeds if the task is
        already running.
        """
        ...

    async def wait(self) -> Exit:
        """Wait for the task to exit and return its exit status."""
        ...

    async def shutdown(self) -> Exit:
        """Stop the task: send its stop signal, wait for the grace period, then kill it. Succeeds if the task is not
        running.
        """
        ...

    async def terminate(self) -> None:
        """Kill the task immediately."""
        ...

    async def remove(self) -> None:
        """Kill the task if necessary, and delete everything that belongs to it on this node, including its logs."""
        ...

    def logs(self, options: LogOptions) -> AsyncIterator[LogLine]:
        """Iterate over the task's log lines. If `options.follow` is set, iteration continues until the task's output
        ends. The caller may stop iterating at any time.
        """
        ...


class ExecutorUnavailable(Exception):
    """Raised by a factory when its runtime cannot be used on this host. The message gives the reason and the remedy."""


class Executor(Protocol):
    """A runtime that runs tasks on this node."""

    kind: str
    """The runtime kind that this executor handles: `process`, `docker`, or the kind of a generic runtime."""

    async def describe(self, base: NodeDescription) -> NodeDescription:
        """Return `base` extended with this executor's information about the host: its kind (in `executors`), engine,
        and plugins.
        """
        ...

    def controller(self, workload: Workload) -> Controller:
        """Return the controller for a task. Raises `ExecutorError` if the spec cannot run on this node."""
        ...

    async def known_tasks(self) -> frozenset[TaskId]:
        """Return the IDs of all tasks that have local state on this node, whether or not they are running. The agent
        discards any task that it does not recognize.
        """
        ...

    async def discard(self, task_id: TaskId) -> None:
        """Kill a task and delete all of its local state, given only its ID. Succeeds if nothing is left of the task."""
        ...

    async def run(self) -> None:
        """Run the executor's background work (event stream, log rotation) until canceled.

        The agent calls this method once per executor object, and calls it again only if it crashes because of a bug.
        All other methods may assume that this method is running.
        """
        ...


ExecutorFactory: TypeAlias = Callable[[ExecutorContext], Executor]
"""The type of the entry points in the group `swarm.executors`. A factory raises `ExecutorUnavailable` if its runtime is
not available.
"""
