"""Stops a node's tasks because its machine is shutting down, while the daemon still serves them.

Each task goes through three steps:

1. It waits until the tasks that depend on it have stopped (`plan/nodes/stop_order.py`).
2. It is withdrawn from DNS names, published ports and routes, and finishes its open requests.
3. It gets its stop signal and its grace period. No task gets this far before the tasks without dependents have finished
   their requests, because a request may need a service that no start order mentions.

A task skips the first two steps if it is still starting, or if its lease is not being renewed and would expire while it
waits. Every wait is bounded. The tasks' actors do the work; this module only reads their statuses.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import trio

from swarm.actors.agent.leases import LeaseKeeper
from swarm.actors.agent.reporter import AwaitReports
from swarm.actors.agent.tasks.supervisor import InterruptTask, WithdrawTask
from swarm.actors.agent.tasks.tasks import AgentTasks, KnownTask
from swarm.executors.race import race
from swarm.model.readiness import compute_request_drain_s
from swarm.model.specs import STOP_GRACE_S, ContainerSpec, ProcessSpec, ServiceSpec
from swarm.model.states import TaskState
from swarm.plan.nodes.stop_order import map_dependents
from swarm.plan.services.restart import STOP_TIMEOUT_MARGIN_S
from swarm.runtime import SwarmError

log = logging.getLogger("swarm.agent")

POLL_INTERVAL_S = 0.1
WITHDRAWAL_MARGIN_S = 60.0
"""Seconds that a task's withdrawal may take in addition to its open requests."""
FINAL_REPORT_TIMEOUT_S = 5.0
"""Seconds to wait for the managers to accept the last statuses, so that they replace the tasks at once. A status that
they miss is sent after the boot.
"""


class NodeShutdown:
    """One shutdown of this node. The tasks must be supervised, and their supervisors must start nothing anymore."""

    def __init__(self, tasks: AgentTasks, leases: LeaseKeeper) -> None:
        self._tasks = tasks
        self._leases = leases
        self._dependents = map_dependents(task.stored.spec for task in tasks.known.values())
        self._running = [task for task in tasks.known.values() if task.ref is not None and self._may_be_running(task)]
        self._stopped = {task: trio.Event() for task in self._running}
        self._withdrawn = {task: trio.Event() for task in self._running if not self._list_dependents(task)}
        """An event for each task without dependents, which is set once it has no open requests."""

    async def run(self) -> None:
        """Stop all tasks, and report their statuses."""
        log.info("the machine is shutting down; tasks to stop: %d", len(self._running))
        self._leases.renew_often()
        async with trio.open_nursery() as nursery:
            for task in self._running:
                nursery.start_soon(self._stop_task, task)
        assert self._tasks.ports is not None, "the tasks must be supervised"
        with suppress(SwarmError):
            await self._tasks.ports.reporter.ask(AwaitReports(), timeout_s=FINAL_REPORT_TIMEOUT_S)

    async def _stop_task(self, task: KnownTask) -> None:
        assert task.ref is not None, "the task must be supervised"
        spec = task.stored.spec
        if task.status.state is TaskState.RUNNING:
            await race(partial(self._wait_for_turn, task), partial(_wait_until, lambda: self._cannot_wait(task)))
        if task in self._withdrawn:
            self._withdrawn[task].set()
        limit_s = _get_grace_s(spec) + STOP_TIMEOUT_MARGIN_S
        if task.is_being_removed or not task.stored.task.is_live:  # it is already stopping, and drains by itself
            limit_s += compute_request_drain_s(spec)
        with trio.move_on_after(limit_s), suppress(SwarmError):  # the supervisor of a removed task is gone
            if self._may_be_running(task):
                log.info("stopping a task of %s, which may take %g s", spec.name, _get_grace_s(spec))
                await task.ref.tell(InterruptTask())
            await _wait_until(lambda: not self._may_be_running(task))
        if self._may_be_running(task):
            log.warning("task %s of %s has not stopped after %g s", task.stored.task.id, spec.name, limit_s)
        self._stopped[task].set()

    async def _wait_for_turn(self, task: KnownTask) -> None:
        """Wait until nothing on this node needs the task, and no traffic reaches it."""
        assert task.ref is not None, "the task must be supervised"
        for dependent in self._list_dependents(task):
            await self._stopped[dependent].wait()
        with suppress(SwarmError):
            timeout_s = compute_request_drain_s(task.stored.spec) + WITHDRAWAL_MARGIN_S
            await task.ref.ask(WithdrawTask(), timeout_s=timeout_s)
        if task in self._withdrawn:
            self._withdrawn[task].set()
        for withdrawn in self._withdrawn.values():
            await withdrawn.wait()

    def _cannot_wait(self, task: KnownTask) -> bool:
        return not self._may_be_running(task) or self._leases.has_missed_renewal(task.stored.task.id)

    def _may_be_running(self, task: KnownTask) -> bool:
        is_known = self._tasks.known.get(task.stored.task.id) is task
        return is_known and TaskState.STARTING <= task.status.state <= TaskState.RUNNING

    def _list_dependents(self, task: KnownTask) -> list[KnownTask]:
        names = self._dependents.get(task.stored.spec.name.casefold(), frozenset())
        return [other for other in self._running if other.stored.spec.name.casefold() in names] if names else []


def _get_grace_s(spec: ServiceSpec) -> float:
    runtime = spec.task.runtime
    grace_s = runtime.stop_grace_s if isinstance(runtime, ProcessSpec | ContainerSpec) else None
    return STOP_GRACE_S if grace_s is None else grace_s


async def _wait_until(is_met: Callable[[], bool]) -> None:
    while not is_met():  # noqa: ASYNC110 - the statuses belong to other actors, and leases change with time alone
        await trio.sleep(POLL_INTERVAL_S)
