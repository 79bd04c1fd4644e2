"""Tests that a log that has lost its last writes reports a gap until it has been repaired."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from swarm.ports.storage.raft_log import database as log_database
from swarm.ports.storage.raft_log.end_marker import LogEnd, LogEndFile, detect_gap
from swarm.ports.storage.raft_log.sqlite_store import SqliteLogStore
from swarm.ports.storage.raft_log.store import LogBatch, LogDamaged, LogGap
from swarm.raft.messages import HardState
from tests.ports.storage.raft_log.log_stores import (
    copy_after_crash,
    entries,
    open_store,
    recover_log,
    snapshot,
    write_ten,
)

FRAME = 4096 + 24


def cut(directory: Path, wal_bytes: int) -> None:
    os.truncate(directory / "log.db-wal", (directory / "log.db-wal").stat().st_size - wal_bytes)


@pytest.mark.parametrize("lost", [1, FRAME, 4 * FRAME])
async def test_truncated_wal_reports_gap_even_at_frame_boundary(tmp_path: Path, lost: int) -> None:
    """Regression test: acknowledged writes were dropped silently, or with a message that they had never been acknowledged."""
    copy = await copy_after_crash(tmp_path / "raft", write_ten)
    cut(copy, lost)
    for _ in range(2):
        recovered = await recover_log(copy)
        assert recovered.gap is LogGap.CERTAIN and recovered.acknowledged == 10
        assert len(recovered.entries) < 10


async def test_gap_persists_across_writes_until_marked_repaired(tmp_path: Path) -> None:
    copy = await copy_after_crash(tmp_path / "raft", write_ten)
    cut(copy, 1)
    async with open_store(copy) as (store, _):
        await store.write(LogBatch(HardState(2, 0, 8), entries=entries(10, 30, 2)))
    async with open_store(copy) as (store, recovered):
        assert recovered.gap is LogGap.CERTAIN
        await store.clear_gap()
    assert (await recover_log(copy)).gap is LogGap.NONE


async def test_daemon_killed_during_write_leaves_no_gap(tmp_path: Path) -> None:
    """The torn write was never acknowledged, since the end marker is exact as long as the host keeps running."""
    copy = await copy_after_crash(tmp_path / "raft", write_ten)
    with (copy / "log.db-wal").open("ab") as wal:
        wal.write((copy / "log.db-wal").read_bytes()[32 : 32 + FRAME - 100])
    recovered = await recover_log(copy)
    assert recovered.repaired and recovered.gap is LogGap.NONE and recovered.entries == entries(1, 10)


async def test_torn_write_after_power_loss_reports_possible_gap(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy = await copy_after_crash(tmp_path / "raft", write_ten)
    mark = LogEndFile(copy).read()
    assert mark is not None
    LogEndFile(copy).write(LogEnd(mark.row - 3, mark.index - 3, mark.snapshot, mark.gap, mark.boot))
    whole = Path(shutil.copytree(copy, tmp_path / "whole"))
    cut(copy, 1)
    monkeypatch.setattr(log_database, "read_boot_id", lambda: "the next boot")
    assert (await recover_log(whole)).gap is LogGap.NONE
    for _ in range(2):
        recovered = await recover_log(copy)
        assert recovered.gap is LogGap.POSSIBLE and recovered.entries == entries(1, 9)


async def test_snapshot_file_missing_from_truncated_log_is_kept(tmp_path: Path) -> None:
    """Regression test: the snapshot was deleted as unfinished, although it was newer than everything that remained."""

    async def work(store: SqliteLogStore) -> None:
        await write_ten(store)
        await store.save_snapshot(snapshot(9))

    copy = await copy_after_crash(tmp_path / "raft", work)
    cut(copy, 1)
    assert (await recover_log(copy)).gap is LogGap.CERTAIN
    assert (copy / "snapshot-1").exists()


async def test_remnants_of_failed_writes_are_not_corruption_within_same_boot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SQLite overwrites frames that it could not flush, so the end of a longer failed write stays intact after later
    writes.
    """
    base = await copy_after_crash(tmp_path / "raft", write_ten)
    refused = Path(shutil.copytree(base, tmp_path / "refused"))

    async def write(store: SqliteLogStore, *counts: int) -> None:
        last = 10
        for count in counts:
            await store.write(LogBatch(entries=entries(last + 1, last + count)))
            last += count

    async with open_store(refused) as (store, _):
        await write(store, 400, 100)
        long = (refused / "log.db-wal").read_bytes()
    async with open_store(base) as (store, _):
        await write(store, 1)
        await store._run_in_log_thread(lambda: None)
        after = Path(shutil.copytree(base, tmp_path / "after"))
    short = (after / "log.db-wal").read_bytes()
    (after / "log.db-wal").write_bytes(short + long[len(short) :])
    rebooted = Path(shutil.copytree(after, tmp_path / "rebooted"))
    recovered = await recover_log(after)
    assert recovered.entries == entries(1, 11) and recovered.gap is LogGap.NONE
    monkeypatch.setattr(log_database, "read_boot_id", lambda: "the next boot")
    with pytest.raises(LogDamaged, match="may have been acknowledged"):
        await recover_log(rebooted)


@pytest.mark.parametrize(
    ("before", "found", "is_torn", "gap"),
    [
        (None, LogEnd(5), False, LogGap.NONE),
        (None, LogEnd(5), True, LogGap.POSSIBLE),
        (LogEnd(5), LogEnd(0), False, LogGap.NONE),
        (LogEnd(5, snapshot=2), LogEnd(5, snapshot=1), False, LogGap.CERTAIN),
        (LogEnd(5, boot="a"), LogEnd(5, boot="a"), True, LogGap.NONE),
        (LogEnd(5, boot="a"), LogEnd(5, boot="b"), True, LogGap.POSSIBLE),
        (LogEnd(5, gap=LogGap.POSSIBLE), LogEnd(9), False, LogGap.POSSIBLE),
        (LogEnd(5, gap=LogGap.POSSIBLE), LogEnd(4), False, LogGap.CERTAIN),
    ],
)
def test_gap_is_derived_from_end_markers(before: LogEnd | None, found: LogEnd, is_torn: bool, gap: LogGap) -> None:
    assert detect_gap(before, found, may_have_lost_writes=is_torn) is gap


@pytest.mark.parametrize("damage", [b"", b"short", bytes(73), None])
def test_corrupt_end_marker_reads_as_none(tmp_path: Path, damage: bytes | None) -> None:
    file = LogEndFile(tmp_path)
    file.write(LogEnd(7, 8, 9, LogGap.CERTAIN, "boot"))
    assert file.read() == LogEnd(7, 8, 9, LogGap.CERTAIN, "boot")
    path = tmp_path / "log.end"
    path.write_bytes(path.read_bytes()[:-1] + b"x" if damage is None else damage)
    assert file.read() is None
    file.erase()
    assert not path.exists()
