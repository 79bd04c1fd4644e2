"""Restarts a task on its node while no leader can replace it. `plan/services/in_place_restart.py` decides.

**A task's end is either reported or undone by a restart, never both.** A report whose reply was lost may have started a
replacement, so the terminal status is held back until a leader has answered. With a working leader, that costs a round
trip and a commit. Meanwhile the task stays RUNNING, and keeps its secrets in memory.

A node whose disk is full would reject the replacement, so it tries one restart even if there is a leader. If the task
soon exits again, the disk is the likely cause, so the exit is reported and the leader can choose another node.

Only a task that this daemon has seen running is restarted. One that it found dead, as after a boot, may have been
replaced long ago, or an operator may have declared the node to be off.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Iterable

import trio
from attrs import define, evolve

from swarm.actors.agent.tasks.operations import OperationOutcome, SupervisorDependencies, TaskOperations
from swarm.executors.base import TemporaryError
from swarm.model.ids import NEVER, Instant
from swarm.model.in_place_restarts import InPlaceRestarts
from swarm.model.objects import Task, TaskStatus
from swarm.model.specs import ServiceSpec
from swarm.plan.nodes.task_step import RESTART_STEP, TaskOperation, TaskStep
from swarm.plan.services.in_place_restart import may_restart_in_place, plan_in_place_restart
from swarm.plan.services.restart import describe_termination

log = logging.getLogger("swarm.task")

DELAY_MIN_S = 0.5
"""The shortest restart delay, so that a program that exits at once does not keep the node busy."""
RETRY_DELAY_S = 3.0
"""Seconds between tries while something other than the task prevents its restart."""
FULL_DISK_DELAY_MAX_S = 10.0
"""The longest restart delay, in seconds, that still allows an in-place restart because of a full disk. With a longer
delay, the task is handled as if the disk had room.
"""
FULL_DISK_RESTART_INTERVAL_S = 60.0
"""The minimum number of seconds between two in-place restarts of a task because of a full disk."""


@define
class HeldExit:
    """A task's end that has not been reported."""

    status: TaskStatus
    """The terminal status."""
    restarts: InPlaceRestarts
    """The task's record if it is restarted."""
    termination: str
    """How the task ended, as in `failed (exited with code 1)`."""
    is_attempted: bool = False
    """Whether a restart has begun, so that the task may be running again."""


class InPlaceRestarter:
    """The in-place restarts of one task. `get_task` returns the task as it was last assigned, and `list_earlier_tasks`
    the slot's other tasks on this node. `try_persist` writes a status to the node's disk, and returns whether it could.
    """

    def __init__(
        self,
        spec: ServiceSpec,
        get_task: Callable[[], Task],
        list_earlier_tasks: Callable[[], Iterable[Task]],
        ports: SupervisorDependencies,
        try_persist: Callable[[TaskStatus], Awaitable[bool]],
    ) -> None:
        self._try_persist = try_persist
        self._full_disk_restart_at = -math.inf
        self._spec = spec
        self._get_task = get_task
        self._list_earlier_tasks = list_earlier_tasks
        self._ports = ports
        self._seen_running_at: Instant = NEVER
        self.held: HeldExit | None = None

    async def observe(self, operations: TaskOperations, status: TaskStatus) -> None:
        """Note whether the task is running, before it is waited for. Raises `TemporaryError`."""
        is_relevant = not self._seen_running_at and may_restart_in_place(self._get_task(), self._spec)
        if is_relevant and await operations.is_restartable_and_running():
            self._seen_running_at = status.running_at or status.at

    def hold(self, ended: TaskStatus) -> bool:
        """Hold a terminal status back and return True, unless the task must stay down without a leader."""
        self.held = None
        if not self._seen_running_at or self._ports.shutdown_begun.is_set():
            return False
        task = evolve(self._get_task(), status=evolve(ended, running_at=self._seen_running_at, applied_at=NEVER))
        if (restarts := plan_in_place_restart(task, self._spec, self._list_earlier_tasks())) is not None:
            self.held = HeldExit(ended, restarts, describe_termination(task))
        return self.held is not None

    async def restart_unless_leader_answers(self, operations: TaskOperations, status: TaskStatus) -> OperationOutcome:
        """Return the outcome of the restart, or None if the task is down and its held status must be reported."""
        held, name, last_obstacle = self.held, f"{self._get_task().id} of {self._spec.name}", ""
        assert held is not None, "only a task whose exit is held back can be restarted"
        delay_s = max(held.restarts.delay_s, DELAY_MIN_S)
        while (reason := await self._wait_for_restart(status, delay_s)) and not self._ports.shutdown_begun.is_set():
            if not held.is_attempted:
                log.warning("task %s %s; restarting it here, because %s", name, held.termination, reason)
            held.is_attempted = True
            outcome = await operations.run(RESTART_STEP, status.error, "", status.addresses)
            if not isinstance(outcome, TemporaryError):
                return outcome
            if str(outcome) != last_obstacle:
                log.warning("cannot restart task %s yet: %s", name, outcome)
            delay_s, last_obstacle = RETRY_DELAY_S, str(outcome)
        if held.is_attempted:
            await _stop_task(operations)  # a start that timed out may have taken effect
        return None

    async def _wait_for_restart(self, status: TaskStatus, delay_s: float) -> str:
        """Wait for the restart delay, and return the reason for restarting the task in place.

        Return an empty string, possibly before the delay is over, if the exit must be reported to the leader instead.
        """
        leader, now = self._ports.leader, trio.current_time()
        may_try = delay_s <= FULL_DISK_DELAY_MAX_S and now >= self._full_disk_restart_at + FULL_DISK_RESTART_INTERVAL_S
        # This write tests the disk. It has a new timestamp, because SQLite does not write an unchanged row.
        if may_try and not await self._try_persist(evolve(status, at=self._ports.clock.now())):
            self._full_disk_restart_at = now
            await trio.sleep(delay_s)
            return "" if leader.is_rejected else "this node cannot write to its disk"
        return "" if await leader.wait_for_leader(delay_s) else "no leader can replace it"


async def _stop_task(operations: TaskOperations) -> None:
    while isinstance(await operations.run(TaskStep(TaskOperation.SHUTDOWN), "", ""), TemporaryError):  # noqa: ASYNC110
        await trio.sleep(RETRY_DELAY_S)
