"""Defines the states of tasks, nodes and updates, and other enums. The numeric values match SwarmKit's and are persisted."""

from __future__ import annotations

from enum import IntEnum, StrEnum


class TaskState(IntEnum):
    """The state of a task. A task's observed and desired states only ever move to higher values. The gaps between the
    values are deliberate.
    """

    NEW = 0
    PENDING = 64
    ASSIGNED = 192
    ACCEPTED = 256
    PREPARING = 320
    READY = 384
    STARTING = 448
    RUNNING = 512
    COMPLETE = 576
    SHUTDOWN = 640
    FAILED = 704
    REJECTED = 768
    REMOVE = 800
    """A desired state only, which means: stop the task, then delete its record."""
    ORPHANED = 832

    @property
    def is_terminal(self) -> bool:
        """Whether a task in this state has finished."""
        return self > TaskState.RUNNING


# Plain ints for hot paths that run for every task or change. An enum lookup takes 40 ns, longer than the comparison.
PENDING, RUNNING, COMPLETE = int(TaskState.PENDING), int(TaskState.RUNNING), int(TaskState.COMPLETE)


class NodeState(IntEnum):
    """The state of a node's agent, as the managers see it."""

    UNKNOWN = 0
    DOWN = 1
    READY = 2
    DISCONNECTED = 3

    @property
    def is_unreachable(self) -> bool:
        """Whether the managers have lost contact with the node."""
        return self in (NodeState.DOWN, NodeState.DISCONNECTED)


class Availability(IntEnum):
    """A node's availability, which controls whether it accepts and keeps tasks."""

    ACTIVE = 0
    PAUSE = 1
    DRAIN = 2


class Role(IntEnum):
    """A node's role in the cluster, as stated in its certificate."""

    WORKER = 0
    MANAGER = 1


class Membership(IntEnum):
    """The status of a node's acceptance into the cluster."""

    PENDING = 0
    ACCEPTED = 1


class RestartCondition(StrEnum):
    """The condition under which a finished task is replaced."""

    NONE = "none"
    ON_FAILURE = "on-failure"
    ANY = "any"


class FailureAction(StrEnum):
    """The action that an update takes when too many new tasks fail."""

    PAUSE = "pause"
    CONTINUE = "continue"
    ROLLBACK = "rollback"


class UpdateOrder(StrEnum):
    """The order in which an update stops a slot's old task and starts the new one."""

    STOP_FIRST = "stop-first"
    START_FIRST = "start-first"


class TaskOrigin(IntEnum):
    """The reason why the orchestrator created a task. It determines whether the task counts as a restart or an update step."""

    CREATED = 0
    """The task is the first for its slot, node or job completion."""
    RESTART = 1
    """The previous task finished."""
    UPDATE = 2
    """The previous task had a different spec."""
    DRAIN = 3
    """The previous task's node is being drained."""
    LOSS = 4
    """The previous task's node is lost."""


class UpdateState(IntEnum):
    """The progress of a rolling update."""

    UNKNOWN = 0
    UPDATING = 1
    PAUSED = 2
    COMPLETED = 3
    ROLLBACK_STARTED = 4
    ROLLBACK_PAUSED = 5
    ROLLBACK_COMPLETED = 6


ACTIVE_UPDATE_STATES = (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED)
PAUSED_UPDATE_STATES = (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED)


class VolumeMovePhase(StrEnum):
    """The phase of a volume move. The phases occur in this order."""

    COPYING = "copying"
    """The data is being copied while tasks still use it."""
    COPIED = "copied"
    """The data has been copied, and the move is waiting for the other volumes that the same tasks mount."""
    STOPPING = "stopping"
    """The tasks have been told to stop, and no new task may start."""
    LAST = "last"
    """No task uses the volume, and the remaining changes are being copied."""


class VolumeReportState(StrEnum):
    """The status of a node's report on its volume directories."""

    NONE = "none"
    """The node has never reported its volumes, because it has no Docker Engine or runs an earlier release."""
    RECEIVED = "received"
    AWAITED = "awaited"
    """The node has not reported its volumes since the store was restored from a backup."""


class MountType(StrEnum):
    """The type of a mount."""

    BIND = "bind"
    VOLUME = "volume"
    TMPFS = "tmpfs"
    CLUSTER = "cluster"
    """A CSI volume."""


class Writers(StrEnum):
    """The number of servers that may write to a mounted directory at the same time."""

    AUTO = ""
    """One if the directory holds a database that allows only one server, and otherwise many."""
    ONE = "one"
    MANY = "many"


class VolumeScope(StrEnum):
    """The access scope of a CSI volume: whether one node or several may use it at a time."""

    SINGLE = "single"
    MULTI = "multi"


class VolumeSharing(StrEnum):
    """The sharing mode of a CSI volume: how many tasks may use it at a time."""

    NONE = "none"
    """Only one task may use the volume."""
    ONEWRITER = "onewriter"
    """Any number of tasks may use the volume, but only one may write."""
    READONLY = "readonly"
    """Any number of tasks may use the volume, but none may write."""
    ALL = "all"


class CsiVolumePhase(StrEnum):
    """The lifecycle phase of a CSI volume."""

    CREATING = "creating"
    READY = "ready"
    DELETING = "deleting"


class CsiClaimPhase(StrEnum):
    """The phase of a node's claim on a CSI volume. The phases occur in this order.

    An attach call that got no reply may still have succeeded, so a claim that is no longer needed is always detached.
    """

    ATTACHING = "attaching"
    ATTACHED = "attached"
    RELEASING = "releasing"
    """The node is unmounting the volume."""
    DETACHING = "detaching"


class PortProtocol(StrEnum):
    """A port's transport protocol."""

    TCP = "tcp"
    UDP = "udp"
    SCTP = "sctp"


class PublishMode(StrEnum):
    """A port's publish mode: on every node through the routing mesh, or only on the task's node."""

    INGRESS = "ingress"
    HOST = "host"


class EndpointMode(StrEnum):
    """The way in which a service's name resolves on its networks."""

    VIP = "vip"
    """The name resolves to a virtual IP, which balances new connections across the service's running tasks."""
    DNSRR = "dnsrr"
    """The name resolves to the addresses of all running tasks, in varying order (DNS round robin)."""
    AUTO = "auto"
    """Use `VIP` if all managers support it and the networks have free addresses, and `DNSRR` otherwise. The leader
    stores the mode that it chooses.
    """


class NetworkMode(StrEnum):
    """The network of a container that is not attached to any cluster network."""

    DEFAULT = "default"
    HOST = "host"


class PidMode(StrEnum):
    """A container's PID namespace mode."""

    DEFAULT = "default"
    """The container sees only its own processes."""
    HOST = "host"
    """The container sees all processes on its node."""


class FileKind(StrEnum):
    """The kind of a cluster file: a secret or a config. Only the tasks that use a secret can read it."""

    SECRET = "secret"
    CONFIG = "config"
