"""What clients are told of a service and of a drain. Sent as it is, so fields are only added, at the end, with defaults."""

from __future__ import annotations

from attrs import frozen

from swarm.model.ids import Instant, NodeId, ServiceId, TaskId


@frozen
class ServiceProgress:
    """How far a service is from its declared state. `blocked` says in words what it waits for."""

    service_id: ServiceId
    mode: str
    desired: int
    running: int
    """Slots with the right task running; for a job, completed ones."""
    converged: bool
    failed: bool = False
    """The failure is final: an update was paused or rolled back, or a job cannot complete."""
    removed: bool = False
    """The service and all its tasks are gone."""
    text: str = ""
    blocked: tuple[str, ...] = ()
    last_error: str = ""
    stopping: int = 0
    """Number of tasks that still have to stop."""
    failed_task: TaskId = TaskId("")
    """The task whose error `last_error` is."""
    can_return: bool = False
    """An update is paused, and a rollback would undo it."""
    hopeless: str = ""
    """Why waiting alone will not help, although the cluster keeps trying. Clients are told once this has lasted."""
    notes: tuple[str, ...] = ()
    """Problems that do not keep the service from converging, such as nodes that do not answer at its port."""
    is_refused: bool = False
    """All hopeless tasks never ran: their nodes refuse to start them, which rarely changes by waiting."""
    began_at: Instant = Instant(0.0)
    """When the newest running task began, by the leader's clock. 0 when unknown."""


@frozen
class DrainProgress:
    """How many tasks a node still holds, and how many of those that left run elsewhere."""

    node_id: NodeId
    remaining: int
    converged: bool
    blocked: tuple[str, ...] = ()
    migrating: int = 0
    """The number of volumes that still have to migrate from the node."""
    left_behind: tuple[str, ...] = ()
    """Warnings about data that stays on the node. Set once the drain has converged."""
