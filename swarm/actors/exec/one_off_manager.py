"""Runs a one-off task for a client, on the manager to which the client is connected.

The manager has the leader create the task, waits for the scheduler, and then relays the client's streams to the task's
node as for an exec process. It renews the task's lease meanwhile, and removes the task afterward. Only the requests to
the leader are retried. The streams are opened once, so a lost connection never runs the command again.

A detached task is left running only once the store shows that it has started. Until then, any failure removes it.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio
from attrs import define

from swarm.actors.context import ManagerContext, NodeContext
from swarm.actors.exec.one_off_node import NOTICE_INTERVAL_S
from swarm.backoff import Backoff
from swarm.model.ids import TaskId
from swarm.model.objects import Task
from swarm.model.one_off import OneOffSpec
from swarm.model.states import TaskState
from swarm.plan.exec import format_command
from swarm.plan.one_off import ONE_OFF_RENEWAL_INTERVAL_S
from swarm.plan.requests.one_off import (
    check_cluster_supports_one_off_tasks,
    check_no_task_is_running,
    check_one_off_command,
)
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.runtime.ref import Sink
from swarm.wire.messages.exec import ExecOutput
from swarm.wire.messages.one_off import CreateOneOffTask, UpdateOneOffLease

log = logging.getLogger(__name__)

LEADER_TIMEOUT_S = 20.0
"""Seconds to wait for the leader, which is longer than an election takes."""
RELEASE_TIMEOUT_S = 2.0
"""Seconds for which the client is kept waiting while its finished task is removed."""
CREATE_ATTEMPTS_MAX = 3
POLL_INTERVAL_MIN_S = 0.005
POLL_INTERVAL_MAX_S = 0.25
_TRANSIENT_CODES = frozenset({ErrorCode.UNAVAILABLE, ErrorCode.NOT_LEADER})


@define(eq=False)
class OneOffRun:
    """One client's one-off task, from its creation to its removal."""

    node: NodeContext
    manager: ManagerContext
    task_id: TaskId
    sink: Sink[ExecOutput]
    is_released: bool = False
    """Whether this manager no longer has to remove the task."""

    async def create(self, service_name: str, spec: OneOffSpec, person: str, credential: str = "") -> None:
        """Have the leader create the task. Raises `SwarmError` if it refuses."""
        if spec.is_detached and (spec.has_input or spec.has_terminal):
            raise SwarmError(ErrorCode.INVALID, "a detached one-off task cannot have standard input or a terminal")
        check_cluster_supports_one_off_tasks(self.manager.view(), is_detached=spec.is_detached)
        check_one_off_command(self.manager.view(), service_name, spec)
        text = format_command((*filter(None, spec.entrypoint), *spec.command))
        credential = credential if spec.is_detached else ""
        request = CreateOneOffTask(self.task_id, service_name, spec.slot, text, person, spec.is_detached, credential)
        for attempts_left in reversed(range(CREATE_ATTEMPTS_MAX)):
            try:
                await self._ask_leader(request)
                return
            except SwarmError as error:
                if error.code not in _TRANSIENT_CODES or not attempts_left:
                    raise

    async def run(self, relay: Callable[[Task], Awaitable[None]]) -> None:
        """Wait until the task has a node, call `relay` with it to serve the client, and then remove or detach the task."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._renew_lease)
            task = await self._wait_for_node()
            await relay(task)
            if task.one_off is not None and task.one_off.is_detached:
                await self._detach()
            nursery.cancel_scope.cancel()
        if self.is_released:
            return
        # The client waits for the end of the stream, so its next command finds the quota and `--at-most-one` free again.
        with trio.move_on_after(RELEASE_TIMEOUT_S):
            await self.release()

    async def release(self) -> None:
        """Have the leader remove the task. If that fails, the task is removed when its lease expires."""
        try:
            await self._ask_leader(UpdateOneOffLease(self.task_id, is_released=True))
            self.is_released = True
        except SwarmError as error:
            log.info("one-off task %s will be removed when its lease expires: %s", self.task_id, error.text)

    async def _detach(self) -> None:
        """Give the client the ID of a task that its node has started, once the store has that status.

        The node persists a status before it reports it, so from then on the task survives a restart of any daemon.
        """
        backoff, notice_at = Backoff(POLL_INTERVAL_MIN_S, POLL_INTERVAL_MAX_S), trio.current_time() + NOTICE_INTERVAL_S
        while (task := self.manager.view().task(self.task_id)) is not None and task.desired is not TaskState.REMOVE:
            if task.status.state >= TaskState.RUNNING:
                await self.sink.send(ExecOutput(task_id=task.id))
                self.is_released = True
                return
            if trio.current_time() >= notice_at:
                notice_at = math.inf
                await self.sink.send(
                    ExecOutput(notice=f"task {task.id} has started; waiting for the leader to record it")
                )
            await trio.sleep(backoff.next_delay_s())
        reason = f": {task.reason.text}" if task is not None and task.reason is not None else ""
        raise SwarmError(ErrorCode.PRECONDITION, f"the one-off task was removed just after it had started{reason}")

    async def _wait_for_node(self) -> Task:
        """Return the task once it is assigned, and tell the client what it is waiting for until then."""
        backoff, last_notice = Backoff(POLL_INTERVAL_MIN_S, POLL_INTERVAL_MAX_S), ""
        visible_by = trio.current_time() + LEADER_TIMEOUT_S  # this manager's store may lag behind the leader's
        while True:
            view = self.manager.view()
            task = view.task(self.task_id)
            if task is None and trio.current_time() >= visible_by:
                raise SwarmError(ErrorCode.PRECONDITION, "the one-off task was removed before it started")
            if task is not None:
                visible_by = 0.0
                if not task.is_live or task.status.state.is_terminal:
                    reason = (
                        task.reason.text if task.reason and not task.status.state.is_terminal else task.status.error
                    )
                    raise SwarmError(
                        ErrorCode.PRECONDITION, f"the one-off task did not start: {reason or 'it was stopped'}"
                    )
                if task.status.state >= TaskState.ASSIGNED:
                    return task
                if (service := view.service(task.service_id)) is not None and service.spec.at_most_one:
                    check_no_task_is_running(view, service)  # a replica was assigned while the task was being created
                if task.status.error not in ("", last_notice):
                    last_notice = task.status.error
                    await self.sink.send(ExecOutput(notice=last_notice))
            await trio.sleep(backoff.next_delay_s())

    async def _renew_lease(self) -> None:
        """Renew the task's lease whenever the task is not running, until canceled."""
        while True:
            await trio.sleep(ONE_OFF_RENEWAL_INTERVAL_S)
            task = self.manager.view().task(self.task_id)
            if task is not None and task.status.state is not TaskState.RUNNING:
                with suppress(SwarmError):  # a new leader starts the lease afresh
                    await self._ask_leader(UpdateOneOffLease(self.task_id))

    async def _ask_leader(self, request: Request[None]) -> None:
        await self.node.router.local("control").ask(request, timeout_s=LEADER_TIMEOUT_S)
