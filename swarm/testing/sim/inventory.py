"""Simulates a node's records of data directories with the real ledger. Simulated containers have no anonymous volumes."""

from __future__ import annotations

from collections.abc import Callable, Collection

import trio

from swarm.executors.base import ExecutorError
from swarm.executors.data_mounts import describe_data_mounts
from swarm.executors.template import expand_workload
from swarm.model.ids import NodeId
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMount
from swarm.plan.volumes.ledger import DataLedger
from swarm.testing.sim.machine import SimMachine
from swarm.testing.sim.writers import read_content
from swarm.testing.tasks import SimulatedTask


class SimInventory:
    """A simulated `DataInventory` for one daemon incarnation."""

    def __init__(self, machine: SimMachine) -> None:
        self.on_change: Callable[[], None] = lambda: None
        self._machine = machine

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
        return ledger.build_report()

    async def age_volumes(self, orphans: Collection[str], elapsed_s: float) -> None:
        await trio.lowlevel.checkpoint()
        if ledger := self._machine.data_ledgers.get(NodeId(self._machine.node_id)):
            ledger.age_volumes(orphans, elapsed_s, self._machine.clock.now())

    async def delete_volume(self, name: str) -> None:
        await trio.lowlevel.checkpoint()
        raise ExecutorError("a simulated engine has no anonymous volumes")
