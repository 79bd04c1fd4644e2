"""The disk of a simulated host, as seen by one incarnation of its daemon: files, Raft log, task records and task files.

A crash first revokes the incarnation. Any later call by the dying daemon blocks forever or does nothing, so cleanup
code cannot write anything that a killed process could not have written.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TypeVar

import trio
from attrs import define

from swarm.model.ids import TaskId
from swarm.ports.storage.files import StateDirError
from swarm.ports.storage.raft_log.store import LogBatch, LogDamaged, LogWriteFailed, RecoveredLog, WriteDoneCallback
from swarm.runtime.errors import ErrorCode
from swarm.runtime.step import step
from swarm.testing.doubles.log_files import MemoryLogFiles
from swarm.testing.doubles.memory_log import MemoryLogStore
from swarm.testing.doubles.task_files import MemoryTaskFiles
from swarm.testing.doubles.task_store import MemoryTaskStore
from swarm.testing.sim.deterministic import call_process_at
from swarm.testing.sim.machine import SimMachine
from swarm.testing.sim.net import DaemonIncarnation, make_revocable_method

T = TypeVar("T")


@define(eq=False)
class SimFiles:
    """A simulated `ports.storage.files.Files` for one daemon incarnation. Each write is atomic and immediately durable."""

    machine: SimMachine
    life: DaemonIncarnation

    @property
    def root(self) -> Path:
        return Path("/simulated") / self.machine.name

    def read(self, name: str) -> bytes | None:
        return self.machine.files.get(name)

    def write(self, name: str, data: bytes, *, mode: int = 0o600) -> None:
        """Replace the file. A full disk accepts only empty files, which take no space."""
        if self.life.revoked:
            return
        if data and self.machine.is_full:
            text = f"{self.root / name} cannot be written: the disk is full; free some disk space"
            raise StateDirError(ErrorCode.UNAVAILABLE, text)
        self.machine.files[name] = data

    def remove(self, name: str) -> None:
        if self.life.revoked:
            return
        files = self.machine.files
        for path in [path for path in files if path == name or path.startswith(name + "/")]:
            del files[path]
        self.machine.handle_directory_removed(name)

    def list_names(self) -> list[str]:
        return sorted({path.split("/")[0] for path in self.machine.files})

    def close(self) -> None:
        """Do nothing; there are no resources to release."""


class SimLog:
    """A simulated `ports.storage.raft_log.store.LogStore` for one daemon incarnation. `keys` are the log encryption
    keys that are available to the daemon.
    """

    write = make_revocable_method(MemoryLogStore.write)
    save_snapshot = make_revocable_method(MemoryLogStore.save_snapshot)
    load_snapshot = make_revocable_method(MemoryLogStore.load_snapshot)
    compact = make_revocable_method(MemoryLogStore.compact)
    rekey = make_revocable_method(MemoryLogStore.rekey)
    record_lost_entries = make_revocable_method(MemoryLogStore.record_lost_entries)
    clear_gap = make_revocable_method(MemoryLogStore.clear_gap)
    erase = make_revocable_method(MemoryLogStore.erase)

    def __init__(self, machine: SimMachine, life: DaemonIncarnation, keys: Sequence[bytes]) -> None:
        self._life = life
        self._keys = keys
        self._inner = machine.log
        self._write_done = trio.Event()
        """An event that is set while no background write is in progress."""
        self._write_done.set()

    async def open(self) -> RecoveredLog:
        await self._life.check()
        if not self._inner.keys.issubset(self._keys):
            raise LogDamaged("the Raft log is encrypted with a data key that is not in data.key")
        self._inner.keys.add(self._keys[0])
        return await self._inner.open()

    def begin_write(self, batch: LogBatch, done: WriteDoneCallback) -> bool:
        """Start a background write that completes even if the Raft member stops.

        Return False without writing if the daemon has crashed, or if the batch contains a snapshot. Snapshots must be
        written with `write`.
        """
        if self._life.revoked or batch.snapshot is not None:
            return False
        self._write_done = trio.Event()
        end = partial(self._finish_write, self._inner.start_pending_write(batch), done)
        call_process_at(trio.current_time() + self._inner.latency_s, end)
        return True

    def _finish_write(self, complete_write: Callable[[], bool], done: WriteDoneCallback) -> None:
        error: LogWriteFailed | None = None
        try:
            survived = complete_write()
        except LogWriteFailed as refusal:
            survived, error = True, refusal
        self._write_done.set()
        if survived and not self._life.revoked:
            with step():
                done(error)

    async def wait_for_writes(self) -> None:
        """Wait until the background write is on disk or has been lost in a power loss."""
        with trio.CancelScope(shield=True):
            await self._write_done.wait()

    async def aclose(self) -> None:
        """Do nothing; there are no resources to release."""


class SimTaskStore:
    """A simulated `ports.storage.task_store.TaskStore` for one daemon incarnation."""

    open = make_revocable_method(MemoryTaskStore.open)
    assign = make_revocable_method(MemoryTaskStore.assign)
    record = make_revocable_method(MemoryTaskStore.record)
    networks = make_revocable_method(MemoryTaskStore.networks)
    record_networks = make_revocable_method(MemoryTaskStore.record_networks)

    def __init__(self, machine: SimMachine, life: DaemonIncarnation) -> None:
        self._life = life
        self._inner = machine.task_record

    async def aclose(self) -> None:
        """Do nothing; the records are kept for the next incarnation."""


class SimLogFiles(MemoryLogFiles):
    """A simulated `ports.log_files.LogFiles` for one daemon incarnation."""

    def __init__(self, machine: SimMachine, life: DaemonIncarnation) -> None:
        super().__init__(machine.kept_logs)
        self._machine = machine
        self._life = life

    async def run(self, function: Callable[[], T]) -> T:
        await trio.lowlevel.checkpoint()
        await self._life.check()
        self.other_bytes = self.capacity_bytes if self._machine.is_full else 0
        return function()


class SimTaskFiles:
    """A simulated `ports.storage.task_files.TaskFiles` for one daemon incarnation, backed by the host's memory."""

    are_placed = make_revocable_method(MemoryTaskFiles.are_placed)
    place = make_revocable_method(MemoryTaskFiles.place)
    remove = make_revocable_method(MemoryTaskFiles.remove)
    known_tasks = make_revocable_method(MemoryTaskFiles.known_tasks)

    def __init__(self, machine: SimMachine, life: DaemonIncarnation) -> None:
        self._life = life
        self._inner = machine.tasks.files

    def directory(self, task_id: TaskId, *, has_executables: bool = False) -> str:
        return self._inner.directory(task_id)
