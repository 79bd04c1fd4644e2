"""Tests that the SQLite log store reads back what was written, despite crashes and full disks."""

from __future__ import annotations

import errno
import os
import shutil
import sqlite3
import tempfile
from pathlib import Path

import pytest
import trio
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from swarm.ports.entropy import SystemEntropy
from swarm.ports.storage.raft_log import database as log_database
from swarm.ports.storage.raft_log.errors import DiskFull, translate_sqlite_error
from swarm.ports.storage.raft_log.sqlite_store import SqliteLogStore
from swarm.ports.storage.raft_log.store import LogBatch, LogGap, LogWriteFailed
from swarm.raft.messages import Entry, EntryKind, HardState
from swarm.runtime.errors import ErrorCode, SwarmError
from tests.examples import examples
from tests.ports.storage.raft_log.log_stores import (
    KEY,
    copy_after_crash,
    entries,
    entry,
    open_store,
    recover_log,
    snapshot,
    snapshot_files,
    write_ten,
)


async def test_new_store_is_empty_with_owner_only_permissions(tmp_path: Path) -> None:
    recovered = await recover_log(tmp_path / "raft")
    assert recovered.is_empty and not recovered.repaired
    assert (tmp_path / "raft" / "log.db").stat().st_mode & 0o777 == 0o600
    assert (tmp_path / "raft").stat().st_mode & 0o777 == 0o700


async def test_entries_and_hard_state_round_trip(tmp_path: Path) -> None:
    async with open_store(tmp_path) as (store, _):
        await store.write(
            LogBatch(HardState(3, 2**62 + 5, 1), entries=(Entry(1, 3, EntryKind.EMPTY, b""), entry(2, 3)))
        )
        await store.write(LogBatch(HardState(4, 0, 2)))
        await store.write(LogBatch(entries=(Entry(3, 4, EntryKind.MEMBERSHIP, b"\x00" * 100_000),)))
        await store.write(LogBatch())
    recovered = await recover_log(tmp_path)
    assert recovered.hard_state == HardState(4, 0, 2)
    assert recovered.entries == (
        Entry(1, 3, EntryKind.EMPTY, b""),
        entry(2, 3),
        Entry(3, 4, EntryKind.MEMBERSHIP, b"\x00" * 100_000),
    )
    assert isinstance(recovered.entries[2].kind, EntryKind)


async def test_async_write_is_durable_when_callback_runs(tmp_path: Path) -> None:
    async with open_store(tmp_path) as (store, _):
        told: list[Exception | None] = []
        assert store.begin_write(LogBatch(HardState(1, 2, 0), entries=entries(1, 3)), told.append)
        assert not told
        assert not store.begin_write(LogBatch(snapshot=snapshot(9)), told.append), "that takes several steps"
        await store.wait_for_writes()
        assert told == [None]
    recovered = await recover_log(tmp_path)
    assert recovered.entries == entries(1, 3) and recovered.hard_state == HardState(1, 2, 0)


async def test_acknowledged_writes_survive_process_kill(tmp_path: Path) -> None:
    recovered = await recover_log(await copy_after_crash(tmp_path / "raft", write_ten))
    assert recovered.entries == entries(1, 10) and recovered.hard_state == HardState(1, 7, 9)
    assert recovered.repaired == ""


async def test_overlapping_entries_replace_log_suffix(tmp_path: Path) -> None:
    async with open_store(tmp_path) as (store, _):
        await store.write(LogBatch(entries=entries(1, 10)))
        await store.write(LogBatch(entries=entries(5, 6, term=2)))
        await store.write(LogBatch(entries=entries(7, 7, term=3)))
    assert (await recover_log(tmp_path)).entries == entries(1, 4) + entries(5, 6, 2) + entries(7, 7, 3)


async def test_compaction_keeps_entry_at_given_index(tmp_path: Path) -> None:
    async with open_store(tmp_path) as (store, _):
        await write_ten(store)
        await store.save_snapshot(snapshot(8))
        await store.compact(6)
        await store.write(LogBatch(HardState(2, 0, 9)))
        await store.compact(8)
    recovered = await recover_log(tmp_path)
    assert recovered.entries == entries(8, 10) and recovered.snapshot == snapshot(8).meta
    assert recovered.hard_state == HardState(2, 0, 9)


async def test_compaction_of_everything_keeps_the_hard_state(tmp_path: Path) -> None:
    async with open_store(tmp_path) as (store, _):
        await write_ten(store)
        await store.save_snapshot(snapshot(10))
        await store.compact(10)
        await store.compact(10)
        await store.write(LogBatch(entries=entries(11, 11)))
        await store.compact(11)
    recovered = await recover_log(tmp_path)
    assert recovered.hard_state == HardState(1, 7, 9) and recovered.entries[-1] == entry(11)


async def test_compaction_shrinks_database_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_database, "FREE_PAGES_KEPT", 100)
    monkeypatch.setattr(log_database, "VACUUM_BATCH_PAGES", 30)
    async with open_store(tmp_path) as (store, _):
        for index in range(1, 40):
            await store.write(LogBatch(entries=(entry(index, data=os.urandom(50_000)),)))
        await store.compact(39)
    assert (tmp_path / "log.db").stat().st_size < 120 * 4096


async def test_erased_store_is_empty_and_reusable(tmp_path: Path) -> None:
    async with open_store(tmp_path) as (store, _):
        await write_ten(store)
        await store.save_snapshot(snapshot(3))
        await store.erase()
        assert os.listdir(tmp_path) == []
        assert (await store.open()).is_empty
        await store.write(LogBatch(entries=entries(1, 1)))
    assert (await recover_log(tmp_path)).entries == entries(1, 1)


async def test_store_cannot_be_opened_twice(tmp_path: Path) -> None:
    async with open_store(tmp_path):
        with pytest.raises(SwarmError, match="in use by another process") as refused:
            await recover_log(tmp_path)
    assert refused.value.code == ErrorCode.EXISTS
    await recover_log(tmp_path)


# --- comparison with a reference model ---
steps = st.lists(
    st.one_of(
        st.tuples(st.just("append"), st.integers(0, 4), st.integers(1, 3)),
        st.tuples(st.just("hard"), st.integers(1, 9), st.just(0)),
        st.tuples(st.just("snapshot"), st.integers(0, 5), st.just(0)),
        st.tuples(st.just("install"), st.integers(1, 5), st.integers(0, 2)),
        st.tuples(st.just("compact"), st.integers(0, 6), st.just(0)),
        st.tuples(st.just("reopen"), st.booleans().map(int), st.just(0)),
    ),
    max_size=14,
)


@settings(max_examples=examples(25), suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow])
@given(steps)
def test_store_matches_reference_model(tmp_path: Path, drawn: list[tuple[str, int, int]]) -> None:
    trio.run(run_against_model, Path(tempfile.mkdtemp(dir=tmp_path)), drawn)


async def run_against_model(directory: Path, drawn: list[tuple[str, int, int]]) -> None:
    """Apply the steps to both the store and a dict of entries. Compare them at each reopen, after a clean close or a crash."""
    log: dict[int, Entry] = {}
    hard, kept, base = HardState(), 0, 0
    store = SqliteLogStore(directory, KEY, SystemEntropy())
    await store.open()
    for term, (verb, a, b) in enumerate([*drawn, ("reopen", 0, 0)], start=1):
        last = max(log, default=kept)
        if verb == "append":
            first = max(last + 1 - a, kept + 1)
            batch = entries(first, first + b - 1, term)
            log = {index: it for index, it in log.items() if index < first} | {it.index: it for it in batch}
            await store.write(LogBatch(entries=batch))
        elif verb == "hard":
            hard = HardState(term, a)
            await store.write(LogBatch(hard))
        elif verb == "snapshot":
            kept = max(kept, last - a)
            await store.save_snapshot(snapshot(last - a) if last - a > 0 else snapshot(0))
        elif verb == "install":
            kept, hard = last + a, HardState(term, 9)
            batch = entries(kept + 1, kept + b, term)
            log = {it.index: it for it in batch}
            await store.write(LogBatch(hard, snapshot(kept), batch))
        elif verb == "compact":
            base = max(kept - a, base)
            await store.compact(base)
        else:
            await store._run_in_log_thread(lambda: None)  # The end marker is written after the write has returned.
            if a:
                shutil.copytree(directory, directory := directory / "crashed")
            await store.aclose()
            store = SqliteLogStore(directory, KEY, SystemEntropy())
            recovered = await store.open()
            assert recovered.gap is LogGap.NONE
            needed = [it for index, it in log.items() if index >= base]
            assert [it for it in recovered.entries if it.index >= base] == needed
            assert (recovered.hard_state, recovered.snapshot.index) == (hard, kept)
    await store.aclose()


# --- a full disk ---------------------------------------------------------------------------------------------------
def raise_no_space(descriptor: int) -> None:
    raise OSError(errno.ENOSPC, "No space left on device")


async def test_full_disk_rejects_writes_until_space_is_freed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with open_store(tmp_path) as (store, _):
        await write_ten(store)
        pages = store._database._db.execute("PRAGMA page_count").fetchone()[0]
        store._database._db.execute(f"PRAGMA max_page_count={pages + 10}")
        large = LogBatch(HardState(9, 9, 9), entries=(entry(11, data=os.urandom(100_000)),))
        for _ in range(2):
            with pytest.raises(DiskFull, match="cannot commit anything until space is freed"):
                await store.write(large)
        with monkeypatch.context() as patch:
            patch.setattr(os, "fdatasync", raise_no_space)
            with pytest.raises(DiskFull, match="until space is free"):
                await store.save_snapshot(snapshot(10, chunks=20, size=60_000))
            with pytest.raises(DiskFull):
                await store.write(LogBatch(snapshot=snapshot(20, chunks=20, size=60_000)))
        assert snapshot_files(tmp_path) == []
        store._database._db.execute("PRAGMA max_page_count=100000")
        await store.write(LogBatch(entries=(entry(11),)))
    recovered = await recover_log(tmp_path)
    assert recovered.entries == entries(1, 11) and recovered.hard_state == HardState(1, 7, 9)
    assert recovered.snapshot.index == 0


@pytest.mark.integration
@pytest.mark.needs("tmpfs")
async def test_store_recovers_from_real_full_disk(small_disk: Path) -> None:
    (small_disk / "ballast").write_bytes(b"x" * 150_000)
    async with open_store(small_disk / "raft") as (store, _):
        written = 0
        with pytest.raises(DiskFull):
            while written < 1000:
                await store.write(LogBatch(HardState(1, 1, written), entries=(entry(written + 1),)))
                written += 1
        with pytest.raises(DiskFull):
            await store.write(LogBatch(entries=(entry(written + 1),)))
        (small_disk / "ballast").unlink()
        await store.write(LogBatch(entries=(entry(written + 1),)))
    recovered = await recover_log(small_disk / "raft")
    assert recovered.entries == entries(1, written + 1) and recovered.hard_state == HardState(1, 1, written - 1)


@pytest.mark.parametrize(("code", "is_full"), [(errno.EDQUOT, True), (errno.ENOSPC, True), (errno.EIO, False)])
def test_exceeded_quota_is_reported_as_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int, is_full: bool
) -> None:
    """SQLite recognizes only ENOSPC, so an exceeded quota used to be reported as a "disk I/O error"."""

    def refuse(self: Path, data: bytes) -> int:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(Path, "write_bytes", refuse)
    error = sqlite3.OperationalError("disk I/O error")
    error.sqlite_errorcode = sqlite3.SQLITE_IOERR_WRITE
    refused = translate_sqlite_error(tmp_path / "log.db", error)
    assert isinstance(refused, DiskFull) is is_full
    assert isinstance(refused, LogWriteFailed)
