"""A worker's next step for a task, and the task's status after each outcome. Pure.

`next_step` is a table of (status, desired state); the first match wins. A task is in one step at a time. Its state only
moves forward, and the status gets a new time only when something else in it changes. A task that fails before STARTING
is REJECTED, later it is FAILED.
"""

from __future__ import annotations

from enum import StrEnum

from attrs import evolve, frozen

from swarm.model.ids import Instant
from swarm.model.objects import PortStatus, TaskAddress, TaskStatus
from swarm.model.states import TaskState


class TaskOperation(StrEnum):
    """What the agent does next for a task."""

    NOTHING = "nothing"
    """Wait until the desired state changes."""
    MOVE = "move"
    """Change only the status."""
    PREPARE = "prepare"
    START = "start"
    WAIT = "wait"
    SHUTDOWN = "shutdown"
    END = "end"
    """End what may still run of a task that this agent cannot drive: its replacement must not run beside it."""


@frozen
class TaskStep:
    """An operation, and the state after its success."""

    operation: TaskOperation
    to: TaskState | None = None


NOTHING = TaskStep(TaskOperation.NOTHING)
_UNDER_WAY = {
    TaskState.PREPARING: TaskStep(TaskOperation.PREPARE, TaskState.READY),
    TaskState.STARTING: TaskStep(TaskOperation.START, TaskState.RUNNING),
    TaskState.RUNNING: TaskStep(TaskOperation.WAIT, TaskState.COMPLETE),
}
"""The operation that belongs to a state. It goes on even if the task is to get no further."""
_ONWARD = {
    **dict.fromkeys((TaskState.NEW, TaskState.PENDING, TaskState.ASSIGNED), TaskState.ACCEPTED),
    TaskState.ACCEPTED: TaskState.PREPARING,
    TaskState.READY: TaskState.STARTING,
}
"""The state that follows without an operation, if the task is to get further."""
_MESSAGES = {
    TaskState.ACCEPTED: "accepted",
    TaskState.PREPARING: "preparing",
    TaskState.READY: "prepared",
    TaskState.STARTING: "starting",
    TaskState.RUNNING: "started",
    TaskState.COMPLETE: "finished",
    TaskState.SHUTDOWN: "shutdown",
}


def next_step(state: TaskState, desired: TaskState) -> TaskStep:
    """The next step for a task in `state` whose desired state is `desired`."""
    if desired >= TaskState.SHUTDOWN:
        if state >= TaskState.COMPLETE:
            return NOTHING
        return TaskStep(TaskOperation.SHUTDOWN, TaskState.SHUTDOWN)
    if state <= desired and state in _UNDER_WAY:
        return _UNDER_WAY[state]
    if state < desired and state in _ONWARD:
        return TaskStep(TaskOperation.MOVE, _ONWARD[state])
    return NOTHING


def moved(status: TaskStatus, to: TaskState, now: Instant) -> TaskStatus:
    """The status after a successful step. Clears the error of earlier attempts."""
    assert to >= status.state, f"a task never goes back from {status.state.name} to {to.name}"
    return _stamped(status, evolve(status, state=to, message=_MESSAGES.get(to, ""), error=""), now)


def started(
    status: TaskStatus,
    now: Instant,
    *,
    pid: int,
    handle: str,
    ports: tuple[PortStatus, ...],
    addresses: tuple[TaskAddress, ...] = (),
    note: str = "",
    published_at: str = "",
    hostname: str = "",
    image_volumes: tuple[str, ...] = (),
) -> TaskStatus:
    """The workload runs. Records how to identify and reach it; `note` is a message to its user."""
    running = moved(status, TaskState.RUNNING, now)
    message = f"{running.message}: {note}" if note else running.message
    known = evolve(
        running,
        pid=pid,
        handle=handle,
        ports=ports,
        addresses=addresses,
        message=message,
        published_at=published_at,
        hostname=hostname,
        image_volumes=image_volumes,
    )
    return _stamped(status, known, now)


def ended(status: TaskStatus, code: int | None, detail: str, now: Instant) -> TaskStatus:
    """The workload ended by itself: COMPLETE for code 0, else FAILED, also when the code is unknown."""
    if code == 0:
        return evolve(moved(status, TaskState.COMPLETE, now), error=detail, exit_code=0, pid=0)
    said = "ended, and its exit code is not known" if code is None else f"exited with code {code}"
    error = f"{said}: {detail}" if detail else said
    return _stamped(status, evolve(_failed(status, error), exit_code=code, pid=0), now)


def stopped(status: TaskStatus, code: int | None, now: Instant) -> TaskStatus:
    """The workload was stopped on request."""
    return evolve(moved(status, TaskState.SHUTDOWN, now), exit_code=code, pid=0)


def failed(status: TaskStatus, error: str, now: Instant, code: int | None = None) -> TaskStatus:
    """A step failed permanently. `code` is the workload's exit code if it ran. A terminal status stays unchanged."""
    if status.state.is_terminal:
        return status
    return _stamped(status, evolve(_failed(status, error), exit_code=code, pid=0), now)


def delayed(status: TaskStatus, error: str, now: Instant) -> TaskStatus:
    """A step failed and will be retried. The state stays, and the error tells the user why the task is late."""
    return _stamped(status, evolve(status, error=error), now)


def recovered(status: TaskStatus, now: Instant) -> TaskStatus:
    """The retry worked: clears the error that `delayed` has set. The state never changed."""
    return _stamped(status, evolve(status, error=""), now)


def _failed(status: TaskStatus, error: str) -> TaskStatus:
    if status.state < TaskState.STARTING:
        return evolve(status, state=TaskState.REJECTED, message="cannot run here", error=error)
    return evolve(status, state=TaskState.FAILED, message="failed", error=error)


def _stamped(before: TaskStatus, after: TaskStatus, now: Instant) -> TaskStatus:
    return before if evolve(after, at=before.at) == before else evolve(after, at=now)
