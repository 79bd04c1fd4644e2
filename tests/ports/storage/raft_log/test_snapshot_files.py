"""Tests that a snapshot in the log store replaces the previous one atomically, no matter when the process is killed."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from swarm.ports.storage.raft_log.snapshot_files import LENGTH_PREFIX_BYTES, SNAPSHOT_CHUNKS_PER_STEP
from swarm.ports.storage.raft_log.sqlite_store import SqliteLogStore
from swarm.ports.storage.raft_log.store import LogBatch
from swarm.raft.messages import HardState, RaftSnapshot
from tests.ports.storage.raft_log.log_stores import (
    copy_after_crash,
    entries,
    open_store,
    recover_log,
    run_sql,
    snapshot,
    snapshot_files,
    write_ten,
)


async def test_newer_snapshot_replaces_previous_one(tmp_path: Path) -> None:
    async with open_store(tmp_path) as (store, recovered):
        assert await store.load_snapshot() is None and recovered.snapshot.index == 0
        await write_ten(store)
        for index in (4, 9):
            await store.save_snapshot(snapshot(index, chunks=2 * SNAPSHOT_CHUNKS_PER_STEP + 1))
        await store.save_snapshot(snapshot(8))
        assert await store.load_snapshot() == snapshot(9, chunks=2 * SNAPSHOT_CHUNKS_PER_STEP + 1)
    async with open_store(tmp_path) as (store, recovered):
        assert recovered.snapshot == snapshot(9).meta and recovered.entries == entries(1, 10)
        assert await store.load_snapshot() == snapshot(9, chunks=2 * SNAPSHOT_CHUNKS_PER_STEP + 1)
    assert snapshot_files(tmp_path) == ["snapshot-2"]


async def test_snapshot_replaced_during_read_is_read_completely(tmp_path: Path) -> None:
    first, second = snapshot(4, chunks=3 * SNAPSHOT_CHUNKS_PER_STEP), snapshot(9, chunks=2 * SNAPSHOT_CHUNKS_PER_STEP)
    async with open_store(tmp_path) as (store, _):
        await write_ten(store)
        await store.save_snapshot(first)
        reading = store._snapshots.open_current_snapshot()
        assert reading is not None and store._snapshots.read_chunks(reading)
        await store.save_snapshot(second)
        with reading.file:
            while store._snapshots.read_chunks(reading):
                pass
        assert RaftSnapshot(reading.meta, tuple(reading.chunks)) == first
        assert await store.load_snapshot() == second


async def test_format_1_snapshot_is_migrated_to_file(tmp_path: Path) -> None:
    """Format 1 stored the chunks as database rows, encrypted as they are now and keyed by snapshot number and position."""
    async with open_store(tmp_path) as (store, _):
        await write_ten(store)
        await store.save_snapshot(snapshot(8, chunks=40))
        reading = store._snapshots.open_current_snapshot()
    assert reading is not None
    with reading.file as file:
        records = []
        while length := int.from_bytes(file.read(LENGTH_PREFIX_BYTES), "big"):
            records.append(file.read(length))
    run_sql(tmp_path, "CREATE TABLE chunks (id INTEGER PRIMARY KEY, record BLOB NOT NULL)")
    for at, record in enumerate(records):
        run_sql(tmp_path, "INSERT INTO chunks VALUES (?, ?)", reading.number << 20 | at, record)
    run_sql(tmp_path, "UPDATE meta SET value = 1 WHERE key = 'format'")
    (tmp_path / f"snapshot-{reading.number}").write_bytes(b"half of it, from a first try")
    for _ in range(2):
        async with open_store(tmp_path) as (store, recovered):
            assert recovered.entries == entries(1, 10)
            assert await store.load_snapshot() == snapshot(8, chunks=40)
    assert run_sql(tmp_path, "SELECT name FROM sqlite_master WHERE name = 'chunks'") == []


async def test_leader_snapshot_replaces_log_and_hard_state_atomically(tmp_path: Path) -> None:
    async def install(store: SqliteLogStore) -> None:
        await write_ten(store)
        await store.write(LogBatch(HardState(5, 0, 50), snapshot(50, chunks=40), entries(51, 52, 5)))

    recovered = await recover_log(await copy_after_crash(tmp_path / "raft", install))
    assert recovered.entries == entries(51, 52, 5)
    assert (recovered.snapshot.index, recovered.hard_state) == (50, HardState(5, 0, 50))


@pytest.mark.parametrize("pieces_before", [0, 3])
async def test_leader_snapshot_wins_over_concurrent_local_snapshot(tmp_path: Path, pieces_before: int) -> None:
    """A member that is far behind may be saving its own snapshot when the leader's snapshot arrives."""
    own, leaders = (
        snapshot(9, chunks=20 * SNAPSHOT_CHUNKS_PER_STEP),
        snapshot(50, chunks=2 * SNAPSHOT_CHUNKS_PER_STEP + 1),
    )
    async with open_store(tmp_path) as (store, _):
        await write_ten(store)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(store.save_snapshot, own)
            for _ in range(pieces_before):
                await store.write(LogBatch(entries=entries(10, 10)))
            await store.write(LogBatch(HardState(5, 0, 50), leaders, entries(51, 52, 5)))
    async with open_store(tmp_path) as (store, recovered):
        assert recovered.snapshot == leaders.meta and recovered.entries == entries(51, 52, 5)
        assert await store.load_snapshot() == leaders


async def test_crash_during_snapshot_keeps_previous_snapshot(tmp_path: Path) -> None:
    async def half(store: SqliteLogStore) -> None:
        await store.write(LogBatch(entries=entries(1, 5)))
        await store.save_snapshot(snapshot(3))
        number = store._snapshots.pick_next_file_number()
        store._snapshots.write_chunks(snapshot(5, chunks=40), number, 0)

    copy = await copy_after_crash(tmp_path / "raft", half)
    async with open_store(copy) as (store, recovered):
        assert recovered.snapshot.index == 3 and await store.load_snapshot() == snapshot(3)
        await store.save_snapshot(snapshot(5, chunks=2))
        assert await store.load_snapshot() == snapshot(5, chunks=2)
    assert len(snapshot_files(copy)) == 1


async def test_log_writes_interleave_with_snapshot_writes(tmp_path: Path) -> None:
    async with open_store(tmp_path) as (store, _), trio.open_nursery() as nursery:
        await store.write(LogBatch(entries=entries(1, 1)))
        nursery.start_soon(store.save_snapshot, snapshot(1, chunks=20 * SNAPSHOT_CHUNKS_PER_STEP, size=60_000))
        written = 1
        while store._snapshots.meta.index == 0:
            written += 1
            await store.write(LogBatch(entries=entries(written, written)))
    assert written > 10
