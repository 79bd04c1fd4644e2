"""Carries out the operations of one task: provides what it needs, asks its executor, and says which status follows.

An error is final only once nothing of the task runs any longer. Until then it is a temporary one.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import TypeAlias

import trio
from attrs import frozen

from swarm.actors.agent.tasks.csi_mounts import VolumeKeeper
from swarm.actors.agent.tasks.fetched_secrets import FileKeeper
from swarm.actors.agent.tasks.leftovers import StrayKeeper
from swarm.actors.agent.tasks.logs import Readers
from swarm.actors.agent.tasks.network_keepers import MeshKeeper, NetworkKeeper
from swarm.actors.agent.tasks.volume_gate import StartGate
from swarm.executors.base import (
    Controller,
    Executor,
    ExecutorError,
    Exit,
    Running,
    TaskExited,
    TemporaryError,
    Workload,
)
from swarm.executors.guarded import end
from swarm.model.ids import Instant
from swarm.model.objects import TaskStatus
from swarm.model.published_ports import mesh_ports
from swarm.model.volumes.mounts import driver_volumes
from swarm.plan.nodes.task_step import TaskOperation, TaskStep, ended, failed, moved, started, stopped
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.runtime import Ref, Scope

log = logging.getLogger("swarm.task")

MAY_RUN = "it may still run on this node"

Outcome: TypeAlias = Running | Exit | ExecutorError | None
"""None: done, with nothing to report."""


@frozen
class TaskPorts:
    """What the supervisors of a node's tasks work with."""

    scope: Scope
    """They live here."""
    agent: Ref
    reporter: Ref
    executors: Mapping[str, Executor]
    """By runtime kind."""
    files: FileKeeper
    networks: NetworkKeeper
    mesh: MeshKeeper
    strays: StrayKeeper
    readers: Readers
    clock: Clock
    entropy: Entropy
    volumes: VolumeKeeper | None = None
    """None where no drivers of volumes can be."""
    start_gate: StartGate | None = None


class TaskOperations:
    """One task's operations. The supervisor runs one at a time, and may cancel it."""

    def __init__(self, workload: Workload, ports: TaskPorts) -> None:
        self._workload = workload
        self._ports = ports
        self.executor = ports.executors.get(workload.spec.task.runtime_kind)
        """None if this node has none for the task."""
        self._controller: Controller | None = None
        self._connected = workload
        """What the controller was created for: the workload, with this node's part of its networks, and with directories in
        place of volumes, once these are known."""

    def open(self) -> None:
        """Create the task's controller. Raises `ExecutorError` if there can be none."""
        self._controller = self._resolve(self._workload)

    def _resolve(self, workload: Workload) -> Controller:
        if self.executor is None:
            kind = self._workload.spec.task.runtime_kind
            raise ExecutorError(f"this node cannot run {kind} tasks: it has no such executor")
        return self.executor.controller(workload)

    async def run(self, step: TaskStep | None, said: str, hopeless: str) -> Outcome:
        """Carry out the step; None is the removal. `said` is the error that the task last reported, and `hopeless` why it
        has no controller."""
        controller = self._controller
        if controller is None:
            return await self._without_controller(step, hopeless)
        try:
            if step is None:
                await self._remove(controller)
                return None
            return await self._perform(controller, step.operation, said)
        except (TemporaryError, TaskExited) as error:
            return error
        except ExecutorError as error:
            return (
                error
                if step is None or step.operation is TaskOperation.PREPARE
                else await self._over(controller, error)
            )

    async def _remove(self, controller: Controller) -> None:
        try:
            await controller.shutdown()
        except TemporaryError:
            raise
        except ExecutorError as error:
            log.warning("killing task %s, which cannot be stopped gracefully: %s", self._workload.task_id, error)
        await self._ports.readers.heard(self._workload.task_id)
        await controller.remove()

    async def _over(self, controller: Controller, error: ExecutorError) -> ExecutorError:
        """The operation's final error once nothing of the task runs, else a temporary error."""
        try:
            await controller.terminate()
        except ExecutorError as why:
            return TemporaryError(f"{error}; {MAY_RUN}: {why}")
        return error

    async def _without_controller(self, step: TaskStep | None, hopeless: str) -> Outcome:
        if self.executor is None:
            return None
        try:
            if step is None:
                await self.executor.discard(self._workload.task_id)
            else:
                await end(self.executor, self._workload)
        except ExecutorError as error:
            return error if step is None else TemporaryError(f"{hopeless}; {MAY_RUN}: {error}")
        return None

    async def _provided(self, controller: Controller, said: str) -> Controller:
        """Provide the task's files, volumes and networks. This is repeated before the start, since a power failure may have
        removed them."""
        if self._workload.files_dir:
            await self._ports.files.place(self._workload)
        workload = self._workload
        if driver_volumes(workload.spec):
            if self._ports.volumes is None:
                raise ExecutorError("this node has no drivers of volumes")
            workload = await self._ports.volumes.place(workload)
        if workload.spec.task.networks:
            workload = await self._ports.networks.join(workload, said)
        if workload != self._connected:
            controller = self._controller = self._resolve(workload)
            self._connected = workload
        return controller

    async def _pass_gate(self, *, is_starting: bool) -> None:
        if self._ports.start_gate is not None:
            await self._ports.start_gate.admit(self._workload, is_starting=is_starting)

    async def _perform(self, controller: Controller, operation: TaskOperation, said: str) -> Outcome:
        match operation:
            case TaskOperation.PREPARE:
                await self._ports.strays.first_check()
                controller = await self._provided(controller, said)
                await self._pass_gate(is_starting=False)
                await controller.prepare()
                return None
            case TaskOperation.START:
                controller = await self._provided(controller, said)
                await self._pass_gate(is_starting=True)
                return await controller.start()
            case TaskOperation.WAIT:
                return await controller.wait()
            case TaskOperation.SHUTDOWN:
                return await controller.shutdown()
            case _:
                raise AssertionError(f"{operation.value} is not an operation of a controller")

    async def leave(self, status: TaskStatus) -> None:
        """Wait until no node leads anybody to the task."""
        async with trio.open_nursery() as nursery:
            if mesh_ports(self._workload.spec):  # other nodes leave the choice among this node's tasks to it
                nursery.start_soon(self._ports.mesh.catch_up)
            if self._workload.spec.task.networks and status.addresses:
                nursery.start_soon(self._ports.networks.depart, self._workload.task_id)

    async def delete_files(self) -> None:
        """Delete the task's secrets and configs, which nothing uses any longer."""
        id = self._workload.task_id
        try:
            if self._workload.files_dir:
                await self._ports.files.discard(id)
        except ExecutorError as error:
            log.error("task %s: its secrets and configs stay until this daemon restarts: %s", id, error)


def status_after(before: TaskStatus, step: TaskStep, outcome: Outcome, now: Instant) -> TaskStatus:
    """The task's status after an operation."""
    match outcome:
        case TaskExited(exit=exit):
            return failed(before, str(outcome), now, exit.code)
        case ExecutorError():
            return failed(before, str(outcome), now)
        case Running() as running:
            return started(
                before,
                now,
                pid=running.pid,
                handle=running.handle,
                ports=running.ports,
                addresses=running.addresses,
                note=running.note,
                published_at=running.published_at,
                hostname=running.hostname,
                image_volumes=running.image_volumes,
            )
        case Exit(code=code, detail=detail) if step.operation is TaskOperation.WAIT:
            return ended(before, code, detail, now)
        case Exit(code=code):
            return stopped(before, code, now)
        case None:
            assert step.to is not None, "an operation leads to a state"
            return moved(before, step.to, now)
