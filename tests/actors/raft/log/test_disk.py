"""A member's disk writer starts writes within the turn, runs them one at a time and in order, and reports nothing
before it is durable.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing

from swarm.actors.raft.log.disk import WRITE_RETRY_DELAY_S, RaftLogWriter
from swarm.ports.storage.raft_log.store import LogBatch, LogWriteFailed, WriteDoneCallback
from swarm.raft.messages import Entry, EntryKind, RaftSnapshot, SnapshotMeta
from swarm.raft.ready import Ready
from swarm.testing.doubles.memory_log import MemoryLogStore


def make_ready(number: int, *, entries: bool = True, snapshot: RaftSnapshot | None = None) -> Ready:
    """Return a `Ready` that writes entry `number`."""
    written = (Entry(number, 1, EntryKind.NORMAL, b""),) if entries else ()
    return Ready(number, None, snapshot, written, (), (), (), (), (), (), None, False)


class ManualLogStore(MemoryLogStore):
    """A log store whose writes complete only when the test calls `end`."""

    def __init__(self) -> None:
        super().__init__(latency_s=0.0)
        self.begun: list[tuple[LogBatch, WriteDoneCallback]] = []

    def begin_write(self, batch: LogBatch, done: WriteDoneCallback) -> bool:
        if batch.snapshot is not None:
            return False
        assert not self.begun, "one write at a time"
        self.begun.append((batch, done))
        return True

    async def wait_for_writes(self) -> None:
        with trio.CancelScope(shield=True):
            while self.begun:
                await trio.sleep(0.01)

    def end(self, error: Exception | None = None) -> list[int]:
        """Complete the write in progress and return the indexes of its entries."""
        batch, done = self.begun.pop()
        if error is None:
            self._apply_batch(batch)
        done(error)
        return [entry.index for entry in batch.entries]


class World:
    """A `RaftLogWriter` and the notifications that its member received. `room` is whether the member's mailbox has space."""

    def __init__(self) -> None:
        self.store = ManualLogStore()
        self.room = True
        self.told: list[list[int]] = []
        self.later: list[list[int]] = []
        self.refusals: list[str] = []
        self.disk = RaftLogWriter(self.store, self._offer, self._tell, self._refused)

    def _note(self, batch: tuple[Ready, ...]) -> list[int]:
        stored = {entry.index for entry in self.store.entries}
        assert all(entry.index in stored for one in batch for entry in one.entries), "told before it was durable"
        self.disk.mark_processed(len(batch))
        return [one.number for one in batch]

    def _offer(self, batch: tuple[Ready, ...]) -> bool:
        if self.room:
            self.told.append(self._note(batch))
        return self.room

    async def _tell(self, batch: tuple[Ready, ...]) -> None:
        await trio.lowlevel.checkpoint()
        self.later.append(self._note(batch))

    async def _refused(self, text: str) -> None:
        self.refusals.append(text)


@asynccontextmanager
async def open_world() -> AsyncIterator[World]:
    world = World()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(world.disk.run)
        yield world
        nursery.cancel_scope.cancel()


async def test_write_starts_immediately_and_later_entries_share_the_next_write(autojump_clock: object) -> None:
    async with open_world() as world:
        for number in (1, 2, 3):
            world.disk.submit(make_ready(number))
        assert world.store.end() == [1] and world.told == [[1]], "no task had to run for it"
        assert world.store.end() == [2, 3] and world.told == [[1], [2, 3]]
        assert world.disk.is_idle and not world.store.begun


async def test_ready_without_entries_is_reported_after_earlier_writes(autojump_clock: object) -> None:
    async with open_world() as world:
        world.disk.submit(make_ready(1))
        world.disk.submit(make_ready(2, entries=False))
        assert world.told == []
        world.store.end()
        assert world.told == [[1], [2]] and world.disk.is_idle and not world.store.begun


async def test_failed_write_is_retried_together_with_newer_entries(autojump_clock: object) -> None:
    async with open_world() as world:
        world.disk.submit(make_ready(1))
        world.store.end(LogWriteFailed("full"))
        world.store.refuses = "still full"
        world.disk.submit(make_ready(2))
        await trio.sleep(2.5 * WRITE_RETRY_DELAY_S)
        assert world.refusals == ["full", "still full", "still full"] and not world.told and not world.later
        world.store.refuses = ""
        await trio.sleep(WRITE_RETRY_DELAY_S)
        assert world.later == [[1, 2]] and world.disk.is_idle and world.store.writes == 1
        world.disk.submit(make_ready(3))
        assert world.store.end() == [3], "and goes on as before"


async def test_next_write_waits_while_the_mailbox_is_full(autojump_clock: object) -> None:
    async with open_world() as world:
        world.disk.submit(make_ready(1))
        world.room = False
        world.disk.submit(make_ready(2))
        world.store.end()
        assert not world.store.begun and world.later == []
        await trio.testing.wait_all_tasks_blocked()
        assert world.later == [[1]] and world.store.end() == [2]


async def test_a_snapshot_is_written_by_the_job(autojump_clock: object) -> None:
    async with open_world() as world:
        meta = SnapshotMeta(4, 1)
        world.disk.submit(make_ready(1))
        world.disk.submit(make_ready(5, snapshot=RaftSnapshot(meta, ())))
        world.store.end()
        await trio.sleep(0.1)
        assert world.later == [[5]] and world.store.snapshot is not None and world.store.snapshot.meta == meta


async def test_unexpected_write_error_crashes_the_member(autojump_clock: object) -> None:
    world = World()
    with pytest.RaisesGroup(ZeroDivisionError):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(world.disk.run)
            world.disk.submit(make_ready(1))
            world.store.end(ZeroDivisionError())
    assert world.told == world.later == []


async def test_canceled_member_waits_for_the_pending_write_and_is_not_notified(autojump_clock: object) -> None:
    world, ended = World(), trio.Event()

    async def life() -> None:
        await world.disk.run()

    async with trio.open_nursery() as nursery:

        async def run() -> None:
            with scope:
                await life()
            ended.set()

        scope = trio.CancelScope()
        nursery.start_soon(run)
        await trio.testing.wait_all_tasks_blocked()
        world.disk.submit(make_ready(1))
        world.disk.submit(make_ready(2))
        scope.cancel()
        await trio.testing.wait_all_tasks_blocked()
        assert not ended.is_set()
        assert world.store.end() == [1]
        await ended.wait()
    assert world.told == world.later == [] and not world.store.begun, "its successor's mailbox is the same one"
