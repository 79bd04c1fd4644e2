"""A log that became shorter than it had been says so, until it has everything again."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from swarm.ports.storage.raft_log import database as log_database
from swarm.ports.storage.raft_log.end_marker import LogEnd, LogEndFile, gap_after
from swarm.ports.storage.raft_log.sqlite_store import SqliteLogStore
from swarm.ports.storage.raft_log.store import Gap, LogBatch, LogDamaged
from swarm.raft.messages import HardState
from tests.ports.storage.raft_log.log_stores import crashed, entries, opened, recovered_in, snapshot, write_ten

FRAME = 4096 + 24


def cut(directory: Path, wal_bytes: int) -> None:
    os.truncate(directory / "log.db-wal", (directory / "log.db-wal").stat().st_size - wal_bytes)


@pytest.mark.parametrize("lost", [1, FRAME, 4 * FRAME])
async def test_a_log_that_was_cut_short_lacks_writes_whether_the_cut_can_be_seen_or_not(
    tmp_path: Path, lost: int
) -> None:
    """Acknowledged writes were dropped with the words that they had never been acknowledged, or without a word."""
    copy = await crashed(tmp_path / "raft", write_ten)
    cut(copy, lost)
    for _ in range(2):
        recovered = await recovered_in(copy)
        assert recovered.gap is Gap.CERTAIN and recovered.acknowledged == 10
        assert len(recovered.entries) < 10


async def test_a_gap_stays_through_writes_until_it_is_mended(tmp_path: Path) -> None:
    copy = await crashed(tmp_path / "raft", write_ten)
    cut(copy, 1)
    async with opened(copy) as (store, _):
        await store.write(LogBatch(HardState(2, 0, 8), entries=entries(10, 30, 2)))
    async with opened(copy) as (store, recovered):
        assert recovered.gap is Gap.CERTAIN
        await store.mended()
    assert (await recovered_in(copy)).gap is Gap.NONE


async def test_a_daemon_that_is_killed_amid_a_write_lacks_nothing(tmp_path: Path) -> None:
    """What was cut short then was never acknowledged: the mark is exact until the machine stops."""
    copy = await crashed(tmp_path / "raft", write_ten)
    with (copy / "log.db-wal").open("ab") as wal:
        wal.write((copy / "log.db-wal").read_bytes()[32 : 32 + FRAME - 100])
    recovered = await recovered_in(copy)
    assert recovered.repaired and recovered.gap is Gap.NONE and recovered.entries == entries(1, 10)


async def test_after_a_loss_of_power_a_torn_write_may_have_been_acknowledged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy = await crashed(tmp_path / "raft", write_ten)
    mark = LogEndFile(copy).read()
    assert mark is not None
    LogEndFile(copy).write(LogEnd(mark.row - 3, mark.index - 3, mark.snapshot, mark.gap, mark.boot))
    whole = Path(shutil.copytree(copy, tmp_path / "whole"))
    cut(copy, 1)
    monkeypatch.setattr(log_database, "boot_id", lambda: "the next boot")
    assert (await recovered_in(whole)).gap is Gap.NONE
    for _ in range(2):
        recovered = await recovered_in(copy)
        assert recovered.gap is Gap.POSSIBLE and recovered.entries == entries(1, 9)


async def test_a_snapshot_that_the_log_does_not_know_any_more_is_kept(tmp_path: Path) -> None:
    """It was deleted as if it had never been finished, though it was newer than all that was left."""

    async def work(store: SqliteLogStore) -> None:
        await write_ten(store)
        await store.save_snapshot(snapshot(9))

    copy = await crashed(tmp_path / "raft", work)
    cut(copy, 1)
    assert (await recovered_in(copy)).gap is Gap.CERTAIN
    assert (copy / "snapshot-1").exists()


async def test_rests_of_refused_writes_are_no_damage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """SQLite writes over what it could not flush; what was longer stays behind the writes that came after, whole."""
    base = await crashed(tmp_path / "raft", write_ten)
    refused = Path(shutil.copytree(base, tmp_path / "refused"))

    async def write(store: SqliteLogStore, *counts: int) -> None:
        last = 10
        for count in counts:
            await store.write(LogBatch(entries=entries(last + 1, last + count)))
            last += count

    async with opened(refused) as (store, _):
        await write(store, 400, 100)
        long = (refused / "log.db-wal").read_bytes()
    async with opened(base) as (store, _):
        await write(store, 1)
        await store._in_thread(lambda: None)
        after = Path(shutil.copytree(base, tmp_path / "after"))
    short = (after / "log.db-wal").read_bytes()
    (after / "log.db-wal").write_bytes(short + long[len(short) :])
    rebooted = Path(shutil.copytree(after, tmp_path / "rebooted"))
    recovered = await recovered_in(after)
    assert recovered.entries == entries(1, 11) and recovered.gap is Gap.NONE
    monkeypatch.setattr(log_database, "boot_id", lambda: "the next boot")
    with pytest.raises(LogDamaged, match="unless the disk had refused them"):
        await recovered_in(rebooted)


@pytest.mark.parametrize(
    ("before", "found", "is_torn", "gap"),
    [
        (None, LogEnd(5), False, Gap.NONE),
        (None, LogEnd(5), True, Gap.POSSIBLE),
        (LogEnd(5), LogEnd(0), False, Gap.NONE),
        (LogEnd(5, snapshot=2), LogEnd(5, snapshot=1), False, Gap.CERTAIN),
        (LogEnd(5, boot="a"), LogEnd(5, boot="a"), True, Gap.NONE),
        (LogEnd(5, boot="a"), LogEnd(5, boot="b"), True, Gap.POSSIBLE),
        (LogEnd(5, gap=Gap.POSSIBLE), LogEnd(9), False, Gap.POSSIBLE),
        (LogEnd(5, gap=Gap.POSSIBLE), LogEnd(4), False, Gap.CERTAIN),
    ],
)
def test_gaps(before: LogEnd | None, found: LogEnd, is_torn: bool, gap: Gap) -> None:
    assert gap_after(before, found, is_doubtful=is_torn) is gap


@pytest.mark.parametrize("damage", [b"", b"short", bytes(73), None])
def test_a_damaged_mark_is_none(tmp_path: Path, damage: bytes | None) -> None:
    file = LogEndFile(tmp_path)
    file.write(LogEnd(7, 8, 9, Gap.CERTAIN, "boot"))
    assert file.read() == LogEnd(7, 8, 9, Gap.CERTAIN, "boot")
    path = tmp_path / "log.end"
    path.write_bytes(path.read_bytes()[:-1] + b"x" if damage is None else damage)
    assert file.read() is None
    file.erase()
    assert not path.exists()
