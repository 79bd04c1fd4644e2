"""Provides helpers that open, fill and crash SQLite log stores."""

from __future__ import annotations

import shutil
import sqlite3
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from swarm.ports.entropy import SystemEntropy
from swarm.ports.storage.raft_log.sqlite_store import SqliteLogStore
from swarm.ports.storage.raft_log.store import LogBatch, RecoveredLog
from swarm.raft.messages import Entry, EntryKind, HardState, Member, RaftMembership, RaftSnapshot, SnapshotMeta

KEY = bytes(range(32))


def entry(index: int, term: int = 1, data: bytes = b"") -> Entry:
    return Entry(index, term, EntryKind.NORMAL, data or b"entry %d of term %d" % (index, term))


def entries(first: int, last: int, term: int = 1) -> tuple[Entry, ...]:
    return tuple(entry(index, term) for index in range(first, last + 1))


def snapshot(index: int, chunks: int = 3, size: int = 100) -> RaftSnapshot:
    membership = RaftMembership((Member(2**62 + 1, "n1", "a:1"), Member(7, "n2", "b:2", True)), (9,))
    return RaftSnapshot(SnapshotMeta(index, 1, membership), tuple(b"%d" % at * size for at in range(chunks)))


@asynccontextmanager
async def open_store(directory: Path, key: bytes = KEY) -> AsyncIterator[tuple[SqliteLogStore, RecoveredLog]]:
    store = SqliteLogStore(directory, key, SystemEntropy())
    recovered = await store.open()
    try:
        yield store, recovered
    finally:
        await store.aclose()


async def recover_log(directory: Path, key: bytes = KEY) -> RecoveredLog:
    async with open_store(directory, key) as (_, recovered):
        return recovered


async def copy_after_crash(directory: Path, work: Callable[[SqliteLogStore], Awaitable[None]]) -> Path:
    """Run `work` and return a copy of the store's directory as it would be if the process were killed at that point."""
    copy = directory.with_name(directory.name + "-crashed")
    async with open_store(directory) as (store, _):
        await work(store)
        await store._run_in_log_thread(lambda: None)  # The end marker is written after the write has returned.
        shutil.copytree(directory, copy)
    return copy


async def write_ten(store: SqliteLogStore) -> None:
    for index in range(1, 11):
        await store.write(LogBatch(HardState(1, 7, index - 1), entries=(entry(index),)))


def snapshot_files(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.glob("snapshot-*"))


def run_sql(directory: Path, statement: str, *values: object) -> list[tuple[object, ...]]:
    """Run a SQL statement directly on the closed database file and return the rows."""
    with sqlite3.connect(directory / "log.db") as db:
        rows = db.execute(statement, values).fetchall()
    db.close()
    return rows
