"""A simulated machine's disk, as one run of its daemon uses it: files, Raft log, task records and task files.

A crash first revokes the run. Any later call of the dying daemon waits forever or does nothing, so no clean-up code can
write what a killed process could not have written.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import trio
from attrs import define

from swarm.model.ids import TaskId
from swarm.ports.storage.files import StateDirError
from swarm.ports.storage.raft_log.store import LogBatch, LogDamaged, LogWriteFailed, Recovered, WriteDone
from swarm.runtime.errors import ErrorCode
from swarm.runtime.step import step
from swarm.testing.doubles.memory_log import MemoryLogStore
from swarm.testing.doubles.task_files import MemoryTaskFiles
from swarm.testing.doubles.task_store import MemoryTaskStore
from swarm.testing.sim.deterministic import call_process_at
from swarm.testing.sim.machine import SimMachine
from swarm.testing.sim.net import Life, guarded


@define(eq=False)
class SimFiles:
    """`ports.storage.files.Files` for one run. Each write is complete and durable at once."""

    machine: SimMachine
    life: Life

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
            text = f"{self.root / name} cannot be written: the disk is full; free some space"
            raise StateDirError(ErrorCode.UNAVAILABLE, text)
        self.machine.files[name] = data

    def remove(self, name: str) -> None:
        if self.life.revoked:
            return
        files = self.machine.files
        for path in [path for path in files if path == name or path.startswith(name + "/")]:
            del files[path]
        self.machine.removed(name)

    def names(self) -> list[str]:
        return sorted({path.split("/")[0] for path in self.machine.files})

    def close(self) -> None:
        """Nothing to release."""


class SimLog:
    """`ports.storage.raft_log.store.LogStore` for one run, on the machine's disk. `keys` are the data keys that this run
    has."""

    write = guarded(MemoryLogStore.write)
    save_snapshot = guarded(MemoryLogStore.save_snapshot)
    load_snapshot = guarded(MemoryLogStore.load_snapshot)
    compact = guarded(MemoryLogStore.compact)
    rekey = guarded(MemoryLogStore.rekey)
    lacks = guarded(MemoryLogStore.lacks)
    mended = guarded(MemoryLogStore.mended)
    erase = guarded(MemoryLogStore.erase)

    def __init__(self, machine: SimMachine, life: Life, keys: Sequence[bytes]) -> None:
        self._life = life
        self._keys = keys
        self._inner = machine.log
        self._landed = trio.Event()
        """Set while no background write is in progress."""
        self._landed.set()

    async def open(self) -> Recovered:
        await self._life.check()
        if not self._inner.keys.issubset(self._keys):
            raise LogDamaged("the log is sealed with another data key than data.key holds")
        self._inner.keys.add(self._keys[0])
        return await self._inner.open()

    def begin_write(self, batch: LogBatch, done: WriteDone) -> bool:
        """Write in the background, whatever happens to the member. False for a snapshot, which needs `write`."""
        if self._life.revoked or batch.snapshot is not None:
            return False
        self._landed = trio.Event()
        end = partial(self._end_write, self._inner.under_way(batch), done)
        call_process_at(trio.current_time() + self._inner.latency_s, end)
        return True

    def _end_write(self, land: Callable[[], bool], done: WriteDone) -> None:
        error: LogWriteFailed | None = None
        try:
            survived = land()
        except LogWriteFailed as refusal:
            survived, error = True, refusal
        self._landed.set()
        if survived and not self._life.revoked:
            with step():
                done(error)

    async def landed(self) -> None:
        """Wait until the background write is on disk, or lost in a power cut."""
        with trio.CancelScope(shield=True):
            await self._landed.wait()

    async def aclose(self) -> None:
        """Nothing to release."""


class SimTaskRecord:
    """`ports.storage.task_store.TaskStore` for one run."""

    open = guarded(MemoryTaskStore.open)
    assign = guarded(MemoryTaskStore.assign)
    record = guarded(MemoryTaskStore.record)
    networks = guarded(MemoryTaskStore.networks)
    record_networks = guarded(MemoryTaskStore.record_networks)

    def __init__(self, machine: SimMachine, life: Life) -> None:
        self._life = life
        self._inner = machine.task_record

    async def aclose(self) -> None:
        """Nothing to do: the records stay for the next run."""


class SimTaskFiles:
    """`ports.storage.task_files.TaskFiles` for one run, in the machine's memory."""

    are_placed = guarded(MemoryTaskFiles.are_placed)
    place = guarded(MemoryTaskFiles.place)
    remove = guarded(MemoryTaskFiles.remove)
    known_tasks = guarded(MemoryTaskFiles.known_tasks)

    def __init__(self, machine: SimMachine, life: Life) -> None:
        self._life = life
        self._inner = machine.tasks.files

    def directory(self, task_id: TaskId) -> str:
        return self._inner.directory(task_id)
