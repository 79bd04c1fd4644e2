"""Tests that corruption in the log store is distinguished from a torn write and is never read as data."""

from __future__ import annotations

import os
import random
import re
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from swarm.ports.storage.raft_log.sqlite_store import SqliteLogStore
from swarm.ports.storage.raft_log.store import LogBatch, LogDamaged
from swarm.raft.messages import HardState, RaftSnapshot, SnapshotMeta
from tests.ports.storage.raft_log.log_stores import (
    copy_after_crash,
    entries,
    entry,
    open_store,
    recover_log,
    run_sql,
    snapshot,
    write_ten,
)


def flip(path: Path, at: int) -> None:
    with path.open("r+b") as file:
        file.seek(at)
        byte = file.read(1)[0]
        file.seek(at)
        file.write(bytes((byte ^ 0x10,)))


BLOCK = 4096
FRAME = BLOCK + 24


async def test_torn_last_write_is_dropped_and_reported(tmp_path: Path) -> None:
    copy = await copy_after_crash(tmp_path / "raft", write_ten)
    wal = copy / "log.db-wal"
    for cut in (1, 100, 4096, 4100):
        torn = tmp_path / f"torn{cut}"
        shutil.copytree(copy, torn)
        os.truncate(torn / "log.db-wal", wal.stat().st_size - cut)
        recovered = await recover_log(torn)
        assert recovered.entries == entries(1, 9) and recovered.hard_state == HardState(1, 7, 8)
        if cut < 4096:
            assert "dropped an incomplete write" in recovered.repaired


async def test_flipped_byte_in_wal_frame_is_reported_as_corruption(tmp_path: Path) -> None:
    """SQLite on its own would silently discard everything from the flipped byte onward."""
    copy = await copy_after_crash(tmp_path / "raft", write_ten)
    frames = ((copy / "log.db-wal").stat().st_size - 32) // FRAME
    source = random.Random(3)
    for frame in range(frames - 1):
        for offset in (source.randrange(24), 24 + source.randrange(4096)):
            damaged = tmp_path / f"damaged{frame}-{offset}"
            shutil.copytree(copy, damaged)
            flip(damaged / "log.db-wal", 32 + frame * FRAME + offset)
            with pytest.raises(LogDamaged, match="acknowledged and would be lost"):
                await recover_log(damaged)
            with pytest.raises(LogDamaged):
                await recover_log(damaged)
            shutil.rmtree(damaged)


async def test_flipped_byte_in_wal_header_is_reported_as_corruption(tmp_path: Path) -> None:
    for at in range(0, 32, 3):
        copy = await copy_after_crash(tmp_path / f"raft{at}", write_ten)
        flip(copy / "log.db-wal", at)
        with pytest.raises(LogDamaged, match=r"log\.db-wal: .*WAL header"):
            await recover_log(copy)


async def test_flipped_byte_in_database_or_snapshot_is_never_read_as_data(tmp_path: Path) -> None:
    async with open_store(tmp_path / "raft") as (store, expected):
        await store.write(
            LogBatch(HardState(2, 1, 0), entries=tuple(entry(n, 2, os.urandom(700)) for n in range(1, 30)))
        )
        for index in range(30, 50):
            await store.write(LogBatch(entries=(entry(index, 2, os.urandom(700)),)))
        await store.save_snapshot(snapshot(20, chunks=3, size=5000))
        expected_snapshot = await store.load_snapshot()
    expected = await recover_log(tmp_path / "raft")
    size = (tmp_path / "raft" / "log.db").stat().st_size
    snapshot_size = (tmp_path / "raft" / "snapshot-1").stat().st_size
    source = random.Random(5)
    refused = 0
    for trial in range(60):
        copy = tmp_path / f"copy{trial}"
        shutil.copytree(tmp_path / "raft", copy)
        if trial % 4:
            flip(copy / "log.db", source.randrange(size))
        else:
            flip(copy / "snapshot-1", source.randrange(snapshot_size))
        try:
            async with open_store(copy) as (store, recovered):
                assert recovered == expected
                assert await store.load_snapshot() == expected_snapshot
        except LogDamaged as error:
            refused += 1
            assert str(copy / "log.db") in error.text and "swarm node rm" in error.text
        shutil.rmtree(copy)
    assert refused > 30


async def test_zeroed_block_is_reported_in_single_line_message(tmp_path: Path) -> None:
    """SQLite describes a broken structure in several lines, but each message in a node's log should be one complete line."""
    async with open_store(tmp_path / "raft") as (store, _):
        for index in range(1, 20):
            await store.write(LogBatch(HardState(2, 1, 0), entries=(entry(index, 2, os.urandom(9000)),)))
    blocks = (tmp_path / "raft" / "log.db").stat().st_size // BLOCK
    told = []
    for block in range(1, blocks):
        copy = tmp_path / f"copy{block}"
        shutil.copytree(tmp_path / "raft", copy)
        with (copy / "log.db").open("r+b") as file:
            file.seek(block * BLOCK)
            file.write(bytes(BLOCK))
        with pytest.raises(LogDamaged) as refused:
            await recover_log(copy)
        assert re.fullmatch(r".*log\.db is damaged: .*; .*join it again.*", refused.value.text)
        told.append(refused.value.text)
        shutil.rmtree(copy)
    assert any("integrity check failed (" in text for text in told)


async def test_corruption_error_names_affected_entries(tmp_path: Path) -> None:
    async with open_store(tmp_path) as (store, _):
        await store.write(LogBatch(entries=entries(1, 4)))
        await store.write(LogBatch(entries=entries(5, 9)))
    ((record,),) = run_sql(tmp_path, "SELECT record FROM records WHERE seq = 2")
    run_sql(tmp_path, "UPDATE records SET record = ? WHERE seq = 2", record[:-1] + bytes((record[-1] ^ 1,)))
    with pytest.raises(LogDamaged, match=r"row 2 \(entries 5 to 9\): the record failed authentication"):
        await recover_log(tmp_path)


@pytest.mark.parametrize(
    ("statement", "text"),
    [
        (
            "UPDATE records SET record = (SELECT record FROM records WHERE seq = 1) WHERE seq = 2",
            "row 2 .* failed authentication",
        ),
        ("UPDATE records SET seq = 99 WHERE seq = 3", "rows 3 to 98 are missing"),
        ("DELETE FROM records WHERE seq = 2", "rows 2 to 2 are missing"),
        ("DELETE FROM records WHERE seq = 1", "entries 1 to 4 are missing"),
        ("UPDATE records SET first = 6, last = 10 WHERE seq = 2", "failed authentication"),
        ("UPDATE records SET record = 'text' WHERE seq = 2", "not an encrypted record"),
        ("UPDATE records SET record = x'0102' WHERE seq = 2", "not an encrypted record"),
        ("UPDATE meta SET value = x'00' WHERE key = 'snapshot'", "the snapshot metadata"),
        ("UPDATE meta SET value = 4 WHERE key = 'format'", "has format 4; this version of swarm reads formats 1 to 3"),
    ],
)
async def test_moved_missing_or_altered_records_are_reported_as_corruption(
    tmp_path: Path, statement: str, text: str
) -> None:
    async with open_store(tmp_path) as (store, _):
        await store.write(LogBatch(entries=entries(1, 4)))
        await store.write(LogBatch(entries=entries(5, 9)))
        await store.write(LogBatch(entries=entries(10, 10)))
        if "snapshot" in statement:
            await store.save_snapshot(snapshot(3))
    run_sql(tmp_path, statement)
    with pytest.raises(LogDamaged, match=text):
        await recover_log(tmp_path)


def drop_last_chunk(chunks: list[bytes]) -> bytes:
    return b"".join(chunks[:-1])


def duplicate_first_chunk(chunks: list[bytes]) -> bytes:
    return b"".join([chunks[0], chunks[0], *chunks[2:]])


@pytest.mark.parametrize(
    ("change", "text"),
    [
        (drop_last_chunk, "has 2 of 3 chunks"),
        (duplicate_first_chunk, "chunk 1 of 3 of the snapshot at index 3"),
        (None, "the file snapshot-1 of the snapshot at index 3 is missing"),
    ],
)
async def test_corrupt_snapshot_is_rejected(
    tmp_path: Path, change: Callable[[list[bytes]], bytes] | None, text: str
) -> None:
    async with open_store(tmp_path) as (store, _):
        await write_ten(store)
        await store.save_snapshot(snapshot(3))
    path = tmp_path / "snapshot-1"
    content = path.read_bytes()
    size = len(content) // 3
    if change is None:
        path.unlink()
    else:
        path.write_bytes(change([content[at : at + size] for at in range(0, len(content), size)]))
    async with open_store(tmp_path) as (store, _):
        with pytest.raises(LogDamaged, match=text):
            await store.load_snapshot()


async def test_wrong_data_key_is_reported_as_key_mismatch(tmp_path: Path) -> None:
    async with open_store(tmp_path) as (store, _):
        await write_ten(store)
    with pytest.raises(LogDamaged, match=r"a different data key from .*data\.key"):
        await recover_log(tmp_path, key=bytes(32))
    assert (await recover_log(tmp_path)).entries == entries(1, 10)


async def test_corrupt_key_check_record_is_repaired(tmp_path: Path) -> None:
    async with open_store(tmp_path) as (store, _):
        await write_ten(store)
    run_sql(tmp_path, "UPDATE meta SET value = x'00' WHERE key = 'key'")
    for _ in range(2):
        assert (await recover_log(tmp_path)).entries == entries(1, 10)


async def test_non_database_file_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "log.db").write_bytes(b"not a database at all" * 500)
    with pytest.raises(LogDamaged, match="not a database"):
        await recover_log(tmp_path)


async def test_nothing_is_stored_in_plaintext(tmp_path: Path) -> None:
    async def secret(store: SqliteLogStore) -> None:
        await store.write(LogBatch(entries=(entry(1, data=b"a very secret thing"),)))
        await store.save_snapshot(RaftSnapshot(SnapshotMeta(1, 1), (b"a very secret thing",)))

    copy = await copy_after_crash(tmp_path / "raft", secret)
    for file in copy.iterdir():
        assert b"secret" not in file.read_bytes()


async def test_flipped_bit_in_schema_is_reported_as_corruption(tmp_path: Path) -> None:
    """SQLite's integrity check covers neither the file header nor the column names and types."""
    async with open_store(tmp_path / "raft") as (store, _):
        await write_ten(store)
    expected = await recover_log(tmp_path / "raft")
    data = (tmp_path / "raft" / "log.db").read_bytes()
    format_at = data.index(b"format")
    refused = 0
    for at in (18, 47, *range(data.index(b"CREATE TABLE"), BLOCK, 5), *range(format_at - 2, format_at + 7)):
        copy = tmp_path / f"copy{at}"
        shutil.copytree(tmp_path / "raft", copy)
        (copy / "log.db").write_bytes(data[:at] + bytes((data[at] ^ 0x80,)) + data[at + 1 :])
        try:
            async with open_store(copy) as (store, recovered):
                assert recovered == expected, at
                await store.write(LogBatch(entries=entries(11, 11)))
        except LogDamaged as error:
            refused += 1
            assert re.fullmatch(r".*log\.db is damaged: .*join it again.*", error.text), at
    assert refused > 30
