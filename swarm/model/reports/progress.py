"""Defines the progress reports for services and drains that are sent to clients.

These classes are serialized as is, so new fields must be added at the end and have defaults.
"""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.ids import Instant, NodeId, ServiceId, TaskId
from swarm.model.specs import ServiceSpec, UpdateConfig
from swarm.model.visibility import Redacted, Shown

STABLE_PERIOD_MIN_S = 1.0
"""The minimum number of seconds that all desired tasks must have been running before a service counts as converged,
regardless of the service's settings. A program that fails at startup exits within this time.
"""


@frozen
class ServiceProgress:
    """A report of how far a service is from its desired state. `blocked` describes what it is waiting for."""

    service_id: Shown[ServiceId]
    mode: Shown[str]
    desired: Shown[int]
    running: Shown[int]
    """The number of slots running an up-to-date task, or for a job, the number of completed slots."""
    converged: Shown[bool]
    failed: Shown[bool] = False
    """Whether the service has failed permanently: an update was paused or rolled back, or a job cannot complete."""
    removed: Shown[bool] = False
    """Whether the service and all its tasks have been deleted."""
    text: Redacted[str] = ""
    blocked: Redacted[tuple[str, ...]] = ()
    last_error: Redacted[str] = ""
    stopping: Shown[int] = 0
    """The number of tasks that are still stopping."""
    failed_task: Shown[TaskId] = TaskId("")
    """The ID of the task that `last_error` came from, or of the last task of `failed_job`."""
    can_return: Shown[bool] = False
    """Whether an update is paused or is waiting for a dependency, and can be rolled back."""
    hopeless: Redacted[str] = ""
    """The reason why the service has stalled. The cluster keeps retrying regardless. The reason is reported to clients
    only after the stall has lasted for some time.
    """
    notes: Redacted[tuple[str, ...]] = ()
    """Warnings that do not prevent convergence, such as nodes that do not respond on the service's published port."""
    is_refused: Shown[bool] = False
    """Whether every stalled task failed before it could start. Such failures rarely resolve on their own."""
    began_at: Shown[Instant] = Instant(0.0)
    """The time at which the newest running task started, by the leader's clock, or 0 if unknown."""
    failed_job: Shown[str] = ""
    """The name of a job that the service is waiting for and that has failed."""
    completed: Shown[int] = 0
    """The number of slots in `running` whose task has completed, if the service is not a job."""


@frozen
class DrainProgress:
    """A report of the tasks and volumes that a draining node still holds, and why they have not left yet."""

    node_id: Shown[NodeId]
    remaining: Shown[int]
    converged: Shown[bool]
    blocked: Redacted[tuple[str, ...]] = ()
    migrating: Shown[int] = 0
    """The number of volumes that still have to migrate off the node."""
    left_behind: Shown[tuple[str, ...]] = ()
    """Warnings about data that stays on the node. Set once the drain has converged."""


@frozen
class ScaleStep:
    """A change of the replica count, with its time and a human-readable description of the metrics that caused it."""

    at: Shown[Instant]
    text: Redacted[str]


def compute_stable_period_s(spec: ServiceSpec, timeout_s: float | None) -> float:
    """Return how long tasks must have been running: the update's monitor period, but at most half of the timeout."""
    monitor_s = (spec.update or UpdateConfig()).monitor_s
    return max(STABLE_PERIOD_MIN_S, monitor_s if timeout_s is None else min(monitor_s, timeout_s / 2))
