"""Simulates a node's records of data directories with the real ledger. Simulated containers have no anonymous volumes."""

from __future__ import annotations

from collections.abc import Callable, Collection
from pathlib import PurePosixPath

import trio

from swarm.classes import frozen
from swarm.executors.base import ExecutorError, Exit, Workload
from swarm.executors.data_mounts import describe_data_mounts
from swarm.executors.database_guard import describe_task_data
from swarm.executors.template import expand_workload
from swarm.model.ids import NodeId, TaskId
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMount
from swarm.plan.nodes.served_databases import DatabaseUse, TaskData
from swarm.plan.volumes.ledger import DataLedger
from swarm.testing.executor import SimulatedMachine
from swarm.testing.sim.machine import SimMachine
from swarm.testing.sim.writers import read_content, read_database_use
from swarm.testing.tasks import SimulatedTask


class SimInventory:
    """A simulated `DataInventory` for one daemon incarnation."""

    def __init__(self, machine: SimMachine) -> None:
        self.on_change: Callable[[], None] = lambda: None
        self._machine = machine
        self._watched: dict[TaskId, Workload] = {}
        """The tasks that have passed the check of their databases."""

    def describe(self, workload: Workload) -> TaskData | None:
        """Return what the node knows about the data of an expanded workload."""
        return describe_task_data(workload, {}, self._machine.data_ledgers.setdefault(workload.node_id, DataLedger()))

    def watch(self, workload: Workload) -> None:
        self._watched[workload.task_id] = workload

    def record_databases(self, task_id: TaskId) -> None:
        """Record what a watched task uses, if it is still running."""
        workload, task = self._watched.get(task_id), self._machine.tasks.tasks.get(task_id)
        if workload is None or task is None or not task.is_running:
            self._watched.pop(task_id, None)
        elif data := self.describe(workload):
            use = read_database_use(self._machine.tasks, task, data)
            self._machine.data_ledgers[workload.node_id].record_databases(workload.spec.name, workload.slot, data, use)

    def record_start(self, task: SimulatedTask) -> None:
        """Record the directories of a container that has just started."""
        workload = task.workload
        ledger = self._machine.data_ledgers.setdefault(workload.node_id, DataLedger())
        for entry in describe_data_mounts(expand_workload(workload), {}):
            if ledger.record_use(entry, workload.task_id, self._machine.clock.now(), is_running=True):
                self.on_change()

    async def refresh(self) -> tuple[DataMount, ...]:
        await trio.lowlevel.checkpoint()
        ledger = self._machine.data_ledgers.get(NodeId(self._machine.node_id))
        if ledger is None:
            return ()
        running = {workload.task_id for workload in self._machine.tasks.list_running()}
        known = {task for entry in ledger.entries.values() for task in entry.tasks}
        ledger.end_tasks((), known - running, self._machine.clock.now())
        for id, entry in list(ledger.entries.items()):
            content = read_content(self._machine.tasks, entry.mount.source)
            if content is DirectoryContent.UNKNOWN:
                ledger.forget([entry])
            else:
                ledger.record_scan(id, content)
        for task_id in list(self._watched):
            self.record_databases(task_id)
        return ledger.build_report()

    async def age_volumes(self, orphans: Collection[str], elapsed_s: float) -> None:
        await trio.lowlevel.checkpoint()
        if ledger := self._machine.data_ledgers.get(NodeId(self._machine.node_id)):
            ledger.age_volumes(orphans, elapsed_s, self._machine.clock.now())

    async def remove_finished_tasks(self, task_ids: Collection[TaskId]) -> None:
        """Do nothing, because only a running simulated container holds its image."""
        await trio.lowlevel.checkpoint()

    async def delete_volume(self, name: str) -> None:
        await trio.lowlevel.checkpoint()
        raise ExecutorError("a simulated engine has no anonymous volumes")


@frozen
class SimGuardedContainer:
    """The `GuardedContainer` of a simulated task."""

    machine: SimulatedMachine
    task_id: TaskId

    async def observe_databases(self, task: TaskData) -> DatabaseUse | Exit | None:
        await trio.lowlevel.checkpoint()
        self.machine.ask()
        container = self.machine.tasks.get(self.task_id)
        if container is None or container.started_at is None:  # the engine is still starting it
            return None
        return read_database_use(self.machine, container, task) if container.is_running else container.exit

    def list_databases_of_others(self) -> Collection[PurePosixPath]:
        """Return nothing, because only servers use simulated databases, and the start gate admits only one."""
        return ()

    async def kill(self) -> Exit:
        self.machine.ask()
        container = self.machine.tasks[self.task_id]
        if container.is_running:
            self.machine.on_stop(self.machine, container)
            self.machine.record_event("killed", self.task_id)
            container.schedule_exit(trio.current_time(), Exit(137, "killed (SIGKILL)"))
        await container.wait_for_exit()
        return container.exit
