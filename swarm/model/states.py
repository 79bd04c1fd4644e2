"""The states of tasks, nodes and updates, and other enums. The numbers are SwarmKit's, and are stored."""

from __future__ import annotations

from enum import IntEnum, StrEnum


class TaskState(IntEnum):
    """The states of a task. Observed and desired state only ever move to a higher number; the gaps are deliberate."""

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
    """Only a desired state: stop the task, then delete its record."""
    ORPHANED = 832

    @property
    def is_terminal(self) -> bool:
        """Whether a task with this status has ended."""
        return self > TaskState.RUNNING


# Plain ints for what runs for every task or change: an enum look-up takes 40 ns each time, longer than the comparison.
PENDING, RUNNING, COMPLETE = int(TaskState.PENDING), int(TaskState.RUNNING), int(TaskState.COMPLETE)


class NodeState(IntEnum):
    """The managers' knowledge of a node's agent."""

    UNKNOWN = 0
    DOWN = 1
    READY = 2
    DISCONNECTED = 3

    @property
    def is_away(self) -> bool:
        """Whether the managers have lost contact with the node."""
        return self in (NodeState.DOWN, NodeState.DISCONNECTED)


class Availability(IntEnum):
    """Whether a node accepts and keeps tasks."""

    ACTIVE = 0
    PAUSE = 1
    DRAIN = 2


class Role(IntEnum):
    """A node's role in the cluster, as its certificate says."""

    WORKER = 0
    MANAGER = 1


class Membership(IntEnum):
    """Whether a node was accepted into the cluster."""

    PENDING = 0
    ACCEPTED = 1


class RestartCondition(StrEnum):
    """When an ended task is replaced."""

    NONE = "none"
    ON_FAILURE = "on-failure"
    ANY = "any"


class FailureAction(StrEnum):
    """What an update does when too many new tasks fail."""

    PAUSE = "pause"
    CONTINUE = "continue"
    ROLLBACK = "rollback"


class UpdateOrder(StrEnum):
    """Whether an updated slot may briefly have two tasks."""

    STOP_FIRST = "stop-first"
    START_FIRST = "start-first"


class Origin(IntEnum):
    """Why the orchestrator created a task. Decides whether the task counts as a restart, or as a step of an update."""

    CREATED = 0
    """A slot, a node or a job's completion had no task."""
    RESTART = 1
    """The previous task ended."""
    UPDATE = 2
    """The previous task had another spec."""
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


UNDER_WAY = (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED)
HALTED = (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED)


class MoveStep(StrEnum):
    """How far the move of a volume's data to another node is. Each step follows the one before."""

    COPYING = "copying"
    """The data are copied while tasks use them."""
    COPIED = "copied"
    """It waits for the other volumes that the same tasks use."""
    STOPPING = "stopping"
    """The tasks are told to stop, and none starts."""
    LAST = "last"
    """Nothing uses the volume: what has changed since is copied."""


class VolumeReport(StrEnum):
    """Whether the store knows the volume directories of a node."""

    NONE = "none"
    """The node has never reported: it has no engine, or runs an earlier release."""
    RECEIVED = "received"
    AWAITED = "awaited"
    """The last report is from before the store was restored from a backup."""


class MountType(StrEnum):
    """The source of a mount's content."""

    BIND = "bind"
    VOLUME = "volume"
    TMPFS = "tmpfs"
    CLUSTER = "cluster"
    """A volume that a driver makes."""


class VolumeScope(StrEnum):
    """How many nodes may have a driver's volume at a time."""

    SINGLE = "single"
    MULTI = "multi"


class Sharing(StrEnum):
    """How many tasks may use a driver's volume at a time."""

    NONE = "none"
    """One."""
    ONEWRITER = "onewriter"
    """Any number, one of which writes."""
    READONLY = "readonly"
    """Any number, none of which writes."""
    ALL = "all"


class VolumeStep(StrEnum):
    """The life of a driver's volume."""

    CREATING = "creating"
    READY = "ready"
    DELETING = "deleting"


class ClaimStep(StrEnum):
    """How far a node has, or has given back, a driver's volume. Each follows the one before; an attachment without an answer
    may have happened, so what is no longer wanted is detached all the same."""

    ATTACHING = "attaching"
    ATTACHED = "attached"
    RELEASING = "releasing"
    """The node unmounts it."""
    DETACHING = "detaching"


class Protocol(StrEnum):
    """A port's transport protocol."""

    TCP = "tcp"
    UDP = "udp"
    SCTP = "sctp"


class PublishMode(StrEnum):
    """Whether a port is open on every node, or only on the task's node."""

    INGRESS = "ingress"
    HOST = "host"


class EndpointMode(StrEnum):
    """What a service's name leads to on its networks."""

    VIP = "vip"
    """One address of the service's own, which spreads new connections over its running tasks."""
    DNSRR = "dnsrr"
    """The addresses of all running tasks, in changing order."""
    AUTO = "auto"
    """`VIP` if all managers support it and the networks have addresses left, else `DNSRR`. The leader stores either."""


class NetworkMode(StrEnum):
    """A container's network when it uses none of the cluster's."""

    DEFAULT = "default"
    HOST = "host"


class PidMode(StrEnum):
    """Which processes a container sees."""

    DEFAULT = "default"
    """Only its own."""
    HOST = "host"
    """All processes of its node."""


class FileKind(StrEnum):
    """The kind of a file of the cluster. Only the tasks that use a secret can read it."""

    SECRET = "secret"
    CONFIG = "config"
