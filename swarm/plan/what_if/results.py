"""Defines the results of `swarm what-if`.

They are separate from `predict.py` because every node needs the message types, but only managers need the planners.
"""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.readiness import MemberObstacle
from swarm.model.reports.recovery_sources import RecoverySource
from swarm.model.text.quantities import format_span
from swarm.model.visibility import Redacted, Shown


@frozen
class PredictedTask:
    """The predicted outcome for one task."""

    name: Shown[str]
    """The task's display name, such as `web.2`, or `agent.w3` for a task of a global service."""
    origin: Shown[str]
    """The name of the task's current node. Empty for a task that is new or unassigned."""
    to: Shown[str]
    """The name of the node on which the task's replacement runs. Empty if there is none."""
    after_s: Shown[float] = 0.0
    """Seconds until the replacement starts."""
    text: Redacted[str] = ""
    """The reason why that node was chosen, or why no node is suitable."""
    left_behind: Shown[tuple[str, ...]] = ()
    """The node-local state that the replacement starts without, such as `anonymous volume at /data`."""


@frozen
class PredictedFailover:
    """A predicted failover of a volume from its lost primary to a replica. Writes made after the replica's snapshot are
    lost.
    """

    volume: Shown[str]
    origin: Shown[str]
    """The name of the lost node."""
    to: Shown[str]
    """The name of the node with the replica."""
    age_s: Shown[float]
    """The age in seconds of the replica's snapshot at the time of the request."""


@frozen
class PredictedVolumeLoss:
    """A volume on a lost node that does not fail over by itself."""

    origin: Shown[str]
    """The name of the lost node."""
    source: Shown[RecoverySource]


@frozen
class PredictedVolumeMove:
    """The predicted outcome for a volume on a drained node."""

    volume: Shown[str]
    origin: Shown[str]
    to: Shown[str]
    """The name of the node that the volume migrates to. Empty if it stays behind."""


@frozen
class PredictedOutage:
    """A predicted period during which a service has no running task."""

    service: Shown[str]
    seconds: Shown[float | None]
    """The estimated duration, including the tasks' usual startup time. None if the outage lasts until an operator
    intervenes.
    """
    lacks_majority: Shown[bool] = False
    """Whether the service has members, of which too few are ready. Some may still run."""


@frozen
class WhatIfResult:
    """The predicted effects of a what-if scenario on tasks, volumes and the manager quorum."""

    tasks: Shown[tuple[PredictedTask, ...]] = ()
    """The tasks that move, start or wait for a node, sorted by name."""
    ending: Shown[int] = 0
    """The number of tasks that stop without a replacement, such as those of global services on a drained node."""
    staying: Shown[int] = 0
    """The number of tasks that wait for their node to return, such as those of global services on a lost node."""
    outages: Shown[tuple[PredictedOutage, ...]] = ()
    managers: Shown[int] = 0
    managers_left: Shown[int] = 0
    left_out: Shown[int] = 0
    """The number of tasks omitted from `tasks` to keep the reply short."""
    failovers: Shown[tuple[PredictedFailover, ...]] = ()
    moves: Shown[tuple[PredictedVolumeMove, ...]] = ()
    """The volumes on drained nodes, sorted by name."""
    finishing: Shown[int] = 0
    """The number of job tasks that run to completion on a drained node."""
    lost_proxies: Shown[tuple[str, ...]] = ()
    """The names of the ingress nodes that serve routes now and are lost in the scenario. Drained nodes are not listed,
    because they keep serving routes.
    """
    proxies_left: Shown[int] = 0
    """The number of nodes that still serve routes, or 0 if the cluster has no routes."""
    member_obstacles: Shown[tuple[MemberObstacle, ...]] = ()
    """The services that cannot do without their members on the drained nodes, with the reasons. A reboot waits for them."""
    lost_volumes: Shown[tuple[PredictedVolumeLoss, ...]] = ()
    """The volumes on lost nodes that are not in `failovers`, sorted by node and name."""

    @property
    def has_quorum(self) -> bool:
        """Whether the remaining managers form a quorum."""
        return self.managers_left > self.managers // 2

    def describe_data_loss(self) -> list[str]:
        """Return a sentence for each service or volume that would continue on older or empty data."""
        failovers = [
            f"volume {failover.volume} is restored from its copy on {failover.to}, "
            f"which is {format_span(failover.age_s)} old: later writes on {failover.origin} are lost"
            for failover in self.failovers
        ]
        tasks = [
            f"{task.name} starts on {task.to} without its data on {task.origin}: {', '.join(task.left_behind)}"
            for task in self.tasks
            if task.left_behind
        ]
        return failovers + tasks
