"""Joins a one-off task's supervisor with the task's client, on the task's node.

The supervisor cannot prepare the task until a client has claimed the session, because only the client has the command.
A session can be claimed once, and exists only in memory. When it closes, the supervisor stops the task. The task
therefore never runs twice, and never runs on without its client, even if the node cannot reach a manager.

The exception is a detached task: once it has started, its session can no longer be closed.
"""

from __future__ import annotations

from collections.abc import Callable

import trio

from swarm.executors.attach import AttachedStreams
from swarm.model.objects import Task, TaskStatus
from swarm.model.one_off import OneOffSpec
from swarm.model.states import TaskState
from swarm.runtime import ErrorCode, SwarmError

CLAIM_TIMEOUT_S = 30.0
"""Seconds that an assigned one-off task waits for its client, which normally arrives together with the assignment."""


class OneOffSession:
    """The state that a one-off task's supervisor shares with the `exec` job that serves the task's client."""

    def __init__(self, *, is_closed: bool = False, is_detached: bool = False) -> None:
        self.is_detached = is_detached
        self.spec: OneOffSpec | None = None
        """The client's command, or None until the session is claimed."""
        self.streams: AttachedStreams | None = None
        """The task's standard streams, or None until the task is about to start."""
        self.status = TaskStatus()
        self.has_started = False
        self.stop_reason = ""
        """The reason why the managers asked for the task to be stopped, if they did."""
        self.exit_detail = ""
        """The executor's explanation of the command's exit, such as an out-of-memory kill."""
        self.is_closed = is_closed
        self._changed = trio.Event()

    def claim(self, spec: OneOffSpec) -> None:
        """Make the caller the task's client. Raises PRECONDITION if the task has or had a client."""
        if self.spec is not None or self.is_closed or self.has_started:
            raise SwarmError(ErrorCode.PRECONDITION, "the one-off task is no longer waiting for a client")
        self.spec = spec
        self._notify()

    def record_status(self, status: TaskStatus) -> None:
        """Record the task's latest status for the client."""
        self.status = status
        self.has_started |= status.state is TaskState.RUNNING
        self._notify()

    def close(self) -> None:
        """End the session, because the client is gone or the task is being removed."""
        if self.is_detached and self.has_started:
            return
        self.is_closed = True
        self._notify()

    async def wait_until(self, condition: Callable[[], object]) -> None:
        """Wait until `condition` holds or the session is closed. The condition may depend only on this session."""
        while not (self.is_closed or condition()):
            await self._changed.wait()

    async def wait_for_client_loss(self) -> None:
        """Wait until the session is closed. Close it if no client claims it in time."""
        with trio.move_on_after(CLAIM_TIMEOUT_S):
            await self.wait_until(lambda: self.spec)
        if self.spec is None:
            self.close()
        await self.wait_until(lambda: False)

    def _notify(self) -> None:
        self._changed.set()
        self._changed = trio.Event()


def open_one_off_session(task: Task, status: TaskStatus) -> OneOffSession:
    """Return the session of a one-off task that this daemon begins to supervise. `status` is the node's own.

    A task that is past ASSIGNED is left from before a restart or a restore, so its client is gone.
    """
    assert task.one_off is not None, "the task must be a one-off task"
    session = OneOffSession(is_detached=task.one_off.is_detached)
    session.record_status(status)
    if status.state > TaskState.ASSIGNED:
        session.close()
    return session
