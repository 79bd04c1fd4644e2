"""Defines the resource usage of tasks, services and nodes, as nodes measure it. None of it is stored in Raft."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from enum import StrEnum
from math import isfinite, nan

from attrs import field

from swarm.classes import frozen
from swarm.model.ids import Instant, NodeId, TaskId
from swarm.model.specs import DiskSpace
from swarm.model.visibility import Shown

HISTORY_DURATION_S = 24 * 3600
"""Seconds for which a node keeps its usage."""
HISTORY_STEP_S = 60
"""The resolution of the history, in seconds."""
HISTORY_SAMPLE_INTERVAL_S = 10.0
"""Seconds between the samples from which a node computes each step."""
SERVICES_MAX = 200
"""The maximum number of services that a node records in one hour or reports in one reply. At this limit, a day of
history takes 3 MB.
"""


@frozen(weakref_slot=False)
class TaskUsage:
    """A sample of one task's current resource usage."""

    task_id: Shown[TaskId]
    cpus: Shown[float] = 0.0
    """The average number of cores used since the previous sample, or since the task started for the first sample."""
    memory_bytes: Shown[int] = 0
    """The memory in use, excluding the page cache that the kernel can reclaim."""
    answers: Shown[tuple[float | None, ...]] = ()
    """The task's value for each of the service's autoscaling metrics. An entry is None if the task did not respond, and
    is always None for the CPU and memory metrics.
    """


@frozen(weakref_slot=False)
class MetricFailure:
    """The reason why a task returned no value for an autoscaling metric."""

    task_id: TaskId
    metric_index: int
    """The position of the metric in the service's autoscaling rules."""
    error: str


@frozen(weakref_slot=False)
class ServiceUsage:
    """The latest usage of a service, summed over its running tasks."""

    name: Shown[str]
    tasks: Shown[int] = 0
    """The number of tasks that were measured."""
    cpus: Shown[float] = 0.0
    """The average number of cores used between the last two samples."""
    memory_bytes: Shown[int] = 0
    cpu_limit: Shown[float] = 0.0
    """The sum of the tasks' limits in cores, or 0 if a task has no limit."""
    memory_limit_bytes: Shown[int] = 0
    """The sum of the tasks' limits, or 0 if a task has no limit."""


@frozen(weakref_slot=False)
class MachineUsage:
    """The latest usage and the capacity of a whole machine, including whatever runs outside the cluster."""

    cpus: Shown[float] = 0.0
    cpu_capacity: Shown[float] = 0.0
    memory_bytes: Shown[int] = 0
    """The memory that is not available to new programs without swapping."""
    memory_capacity_bytes: Shown[int] = 0
    disks: Shown[tuple[DiskSpace, ...]] = ()
    """The file systems of the state directory and the engine, fullest first."""


@frozen(weakref_slot=False)
class NodeUsage:
    """The latest usage of a node."""

    node_id: Shown[NodeId]
    name: Shown[str]
    machine: Shown[MachineUsage]


class MissingReason(StrEnum):
    """The reason why a reply lacks a node's usage."""

    DOWN = "down"
    OLDER = "older"
    """The node runs an older version, or is held at one."""
    NO_REPLY = "no-reply"
    PARTIAL = "partial"
    """The node replied, but left out some of its services."""


@frozen(weakref_slot=False)
class MissingNode:
    """A node whose usage is wholly or partly missing from a reply, including from the per-service sums."""

    node_id: Shown[NodeId]
    name: Shown[str]
    reason: Shown[MissingReason]


@frozen
class ClusterUsage:
    """The latest usage of the services that have running tasks, and of the nodes. Both are sorted by memory, highest first."""

    services: Shown[tuple[ServiceUsage, ...]] = ()
    nodes: Shown[tuple[NodeUsage, ...]] = ()
    missing_nodes: Shown[tuple[MissingNode, ...]] = ()


def _pack_values(values: bytes | Sequence[float | None]) -> bytes:
    """Return the values as little-endian 32-bit floats, with NaN for None. Bytes are already packed."""
    if isinstance(values, bytes):
        return values
    return struct.pack(f"<{len(values)}f", *[nan if value is None else value for value in values])


def _unpack_values(packed: bytes) -> tuple[float, ...]:
    return struct.unpack_from(f"<{len(packed) // 4}f", packed)


@frozen
class UsageSeries:
    """The usage of a service or a node in consecutive steps. A value is None if nothing was measured in its step.

    The constructor packs the values, because a day of them as objects would take nine times the memory. The properties
    unpack them on every access.
    """

    name: Shown[str]
    """The name of the service, which may have been removed since, or of the node."""
    packed_cpus: Shown[bytes] = field(default=b"", converter=_pack_values, repr=False)
    packed_memory: Shown[bytes] = field(default=b"", converter=_pack_values, repr=False)

    @property
    def cpus(self) -> tuple[float | None, ...]:
        """The average number of cores used in each step."""
        return tuple([round(value, 4) if isfinite(value) else None for value in _unpack_values(self.packed_cpus)])

    @property
    def memory_bytes(self) -> tuple[int | None, ...]:
        """The highest memory sample in each step, accurate to about seven significant digits."""
        return tuple([int(value) if isfinite(value) else None for value in _unpack_values(self.packed_memory)])


@frozen
class UsageHistory:
    """Past usage. All series have the same length, and value `i` covers the step that begins at `start + i * step_s`."""

    start: Shown[Instant] = Instant(0.0)
    step_s: Shown[int] = HISTORY_STEP_S
    services: Shown[tuple[UsageSeries, ...]] = ()
    """A series for each service that was measured in the range, summed over the nodes."""
    nodes: Shown[tuple[UsageSeries, ...]] = ()
    missing_nodes: Shown[tuple[MissingNode, ...]] = ()


@frozen
class NodeSample:
    """One node's latest usage, as it reports it to the leader."""

    machine: MachineUsage
    services: tuple[ServiceUsage, ...] = ()
    is_partial: bool = False


@frozen
class NodeHistory:
    """One node's past usage, as it reports it to the leader."""

    machine: UsageSeries | None = None
    services: tuple[UsageSeries, ...] = ()
    is_partial: bool = False


@frozen
class StepRange:
    """A range of `count` consecutive steps. `start` is in seconds since the Unix epoch. Both `start` and `step_s` are
    multiples of 60.
    """

    start: int
    step_s: int
    count: int
