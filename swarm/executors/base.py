"""The contract between an agent and the runtimes of its tasks: Docker Engine, plain processes, third-party runtimes.

An `Executor` belongs to one node, and creates a `Controller` for each task. Every method is idempotent. After a
restart, an agent calls them again on tasks in any state, and adopts those that still run. Methods may wait. The task's
supervisor cancels them when something newer is wanted, and a second call must be able to finish what a cancelled one
left.

Errors: a `TemporaryError` is retried with backoff, and a `TaskExited` carries the exit of the workload. Any other
`ExecutorError` is final (REJECTED before STARTING, FAILED from then on). Every other exception is a bug.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from enum import IntEnum, StrEnum
from typing import TYPE_CHECKING, Protocol, TypeAlias

from attrs import field, frozen

from swarm.model.addresses.subnets import NETWORK_PLUGIN as NETWORK_PLUGIN
from swarm.model.addresses.subnets import NetworkPlace
from swarm.model.ids import ClusterId, Instant, NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import PortStatus, TaskAddress
from swarm.model.specs import FileUse, GenericResource, NodeDescription, ServiceSpec

if TYPE_CHECKING:  # the command line uses these types and must not load trio for them
    from swarm.ports.clock import Clock
    from swarm.ports.entropy import Entropy

if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """What `abilities` defines was released as part of this module."""
        if name.startswith("__"):  # every `from ... import` probes `__path__`, which must not load `abilities`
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
    networks: tuple[NetworkPlace, ...] = ()
    """This node's part of each of `spec.task.networks`, in the same order and connected already. Only guaranteed for a
    controller that prepares or starts the task."""
    files_dir: str = ""
    """The directory of the task's secrets and configs, kept in memory. Before `prepare` or `start` is called, it holds
    each of `spec.task.files` (see `path_of`), readable by the daemon's user alone. The agent deletes it when the task
    has ended."""
    volume_dirs: tuple[str, ...] = ()
    """The directories at which the agent has mounted the task's CSI volumes. They appear in the spec as bind mounts."""

    @property
    def name(self) -> str:
        """`service.slot.task`, with the node's ID for slot 0."""
        return f"{self.spec.name}.{self.slot or self.node_id}.{self.task_id}"

    def path_of(self, use: FileUse) -> str:
        """The path of one of the task's secrets or configs on this node."""
        return f"{self.files_dir}/{use.place(self.spec.task.runtime)}"


@frozen
class Running:
    """How a started workload can be identified and reached."""

    pid: int = 0
    handle: str = ""
    ports: tuple[PortStatus, ...] = ()
    addresses: tuple[TaskAddress, ...] = ()
    """Its addresses on networks of the cluster."""
    note: str = ""
    """What the user should know although the workload runs, such as a limit that this machine cannot enforce."""
    published_at: str = ""
    """The IPv4 address at which this machine reaches ports that are published on every node. Empty for a workload that
    listens at the machine's own addresses."""
    hostname: str = ""
    """A container's host name, under which others on its networks find it. Empty when that is the beginning of
    `handle`."""
    image_volumes: tuple[str, ...] = ()
    """Mount points of the anonymous volumes that the image declares and that no mount of the spec covers."""


OUT_OF_MEMORY = "it was killed because it used more memory than its limit or the machine had"
"""The `Exit.detail` of a task that ran out of memory."""


@frozen
class Exit:
    """How a workload ended. `code` is the exit code as a shell gives it (128 + signal), or None when it is unknown."""

    code: int | None
    detail: str = ""


class ExecutorError(Exception):
    """The workload cannot run here. The text is for its user."""


class TemporaryError(ExecutorError):
    """It did not work now but may work later, as with an engine that does not answer."""


class TaskExited(ExecutorError):
    """The workload ended before it counted as started, that is, before it was healthy. `exit` says how."""

    def __init__(self, text: str, exit: Exit) -> None:
        super().__init__(text)
        self.exit = exit


class Stream(StrEnum):
    """An output of a task."""

    STDOUT = "stdout"
    STDERR = "stderr"


class LineEnd(IntEnum):
    """What follows the data of a `LogLine`."""

    NEWLINE = 0
    PIECE = 1
    """The rest of a long line, which is the next item of its stream."""
    NOTHING = 2
    """Nothing: the output ended without a newline."""


@frozen
class LogLine:
    """One line of a task's output, without its newline.

    `at` is the time on the node's clock when the line was written, or first read. It is the same whenever the line is
    read again, and never before that of the previous line of its stream. So a caller can continue after an interruption
    by passing it as `since`. For a reader that sets `LogOptions.joined`, `data` may hold several lines of the same
    time, with newlines in between.
    """

    stream: Stream
    data: bytes
    at: Instant
    ending: LineEnd = LineEnd.NEWLINE
    gap: str = ""
    """Why output is missing before this line, in words for a user; empty when none is."""


@frozen
class LogOptions:
    """Selects lines: the last `tail` (None: all) of those written at `since` or later, then new ones while `follow` is
    set."""

    follow: bool = False
    tail: int | None = None
    since: Instant | None = None
    streams: tuple[Stream, ...] = field(default=(Stream.STDOUT, Stream.STDERR))
    joined: bool = False
    """The reader accepts several lines in one item (see `LogLine`), which is many times faster. An executor may ignore
    this.

    When following, an empty piece may mark the point where all output that existed at the start was sent.
    """
    text: str = ""
    """Only lines with this text are wanted. The node leaves out the others; executors need not."""


@frozen
class ExecutorContext:
    """What a node passes to the factory of every executor."""

    state_dir: str
    """The executor keeps its files in `state_dir/<kind>`, which the factory creates."""
    clock: Clock
    entropy: Entropy
    node_id: NodeId
    hostname: str
    env: Mapping[str, str] = field(factory=dict)
    """The node's own environment."""
    open_files: int = 0
    """The soft limit of open files for processes that the node starts for tasks; 0 is the node's own."""
    must_answer: bool = False
    """The operator has just chosen this executor by name. If its runtime does not answer, that is an error and not
    something to wait for."""
    cluster_id: ClusterId = ClusterId("")
    docker_socket: str = ""
    """The socket on which this node serves Docker's API to containers, in a directory of its own. Empty for none."""


class Controller(Protocol):
    """Drives one task through an executor."""

    async def prepare(self) -> None:
        """Prepare the start (directories, image, container). Succeeds if that is done already."""
        ...

    async def start(self) -> Running:
        """Start the task. Returns once it runs, and is healthy if it has a health check. Succeeds if it runs
        already."""
        ...

    async def wait(self) -> Exit:
        """How the task ended. Waits until it has."""
        ...

    async def shutdown(self) -> Exit:
        """Stop the task: send its stop signal, wait for the grace period, then kill it. Succeeds if it does not run."""
        ...

    async def terminate(self) -> None:
        """Kill the task now."""
        ...

    async def remove(self) -> None:
        """Kill the task if necessary, and delete everything that belongs to it on this node, including its logs."""
        ...

    def logs(self, options: LogOptions) -> AsyncIterator[LogLine]:
        """The task's output. Following ends with the output. A reader may stop at any line."""
        ...


class ExecutorUnavailable(Exception):
    """Raised by a factory when its runtime cannot be used on this machine. The text says why and what to do."""


class Executor(Protocol):
    """A runtime on this node."""

    kind: str
    """The runtime kind that it runs: `process`, `docker`, or that of a generic runtime."""

    async def describe(self, base: NodeDescription) -> NodeDescription:
        """`base` with what this executor knows of the machine added: its kind in `executors`, engine, plugins."""
        ...

    def controller(self, workload: Workload) -> Controller:
        """The controller of a task. Raises `ExecutorError` when the spec cannot run here."""
        ...

    async def known_tasks(self) -> frozenset[TaskId]:
        """Tasks of this node that have left anything here, running or not. The agent removes those that it does not
        know."""
        ...

    async def discard(self, task_id: TaskId) -> None:
        """Kill and delete everything that is left of a task, given only its ID. Succeeds if there is nothing."""
        ...

    async def run(self) -> None:
        """Run the executor's own background work (event stream, log rotation) until cancelled.

        The agent runs it once for the life of the executor object, and again after a bug. All other methods may rely on
        it.
        """
        ...


ExecutorFactory: TypeAlias = Callable[[ExecutorContext], Executor]
"""The type of entry points in the group `swarm.executors`. Raises `ExecutorUnavailable` when the runtime is not
available."""
