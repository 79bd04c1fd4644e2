"""Logs whose newest rows are in `log.tail`, as a killed manager of a former version left them.

`tests/testdata/log_format_3.txz` is such a log: the database has rows 1 to 3, the tail the seven after them, in blocks 0 to 7.
Row 7 has two blocks. Row and entry have the same number.
"""

from __future__ import annotations

import os
import shutil
import sqlite3
import struct
import tarfile
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from swarm.ports.storage.raft_log import tail
from swarm.ports.storage.raft_log.end_marker import LogEndFile
from swarm.ports.storage.raft_log.errors import DiskFull
from swarm.ports.storage.raft_log.opening import open_database
from swarm.ports.storage.raft_log.store import Gap, LogBatch, LogDamaged
from swarm.ports.storage.raft_log.tail import BLOCK_BYTES
from swarm.raft.messages import HardState
from tests.ports.storage.raft_log.log_stores import entries, opened, recovered_in, stored

RECORDED = Path(__file__).parents[3] / "testdata" / "log_format_3.txz"


@pytest.fixture
def log(tmp_path: Path) -> Path:
    with tarfile.open(RECORDED) as archive:
        archive.extractall(tmp_path / "raft", filter="data")
    return tmp_path / "raft"


async def indexes(directory: Path) -> tuple[list[int], Gap]:
    recovered = await recovered_in(directory)
    return [entry.index for entry in recovered.entries], recovered.gap


def put(log: Path, block: int, data: bytes) -> None:
    with (log / "log.tail").open("r+b") as file:
        file.seek(block * BLOCK_BYTES)
        file.write(data)


async def test_it_opens_whole_and_the_database_has_everything(log: Path) -> None:
    """A tail that was set back looks the same, so the log may lack writes until other managers or the operator say more."""
    async with opened(log) as (store, recovered):
        assert [entry.index for entry in recovered.entries] == list(range(1, 11))
        assert recovered.entries[7:] == entries(8, 10) and len(recovered.entries[6].data) == 5120
        assert (recovered.hard_state, recovered.gap) == (HardState(1, 7, 9), Gap.POSSIBLE)
        await store.mended()
        await store.write(LogBatch(entries=entries(11, 11)))
    assert sorted(os.listdir(log)) == ["log.db", "log.end"]
    assert stored(log, "SELECT value FROM meta WHERE key = 'format'") == [(2,)], "earlier versions read it too"
    assert await indexes(log) == (list(range(1, 12)), Gap.NONE)


async def test_a_crash_at_any_step_loses_nothing(log: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    copies: list[Path] = []

    def copying(work: Callable[..., Any]) -> Callable[..., Any]:
        def copied(*arguments: Any, **options: Any) -> Any:
            for _ in range(2):
                copies.append(log.with_name(f"copy-{len(copies)}"))
                shutil.copytree(log, copies[-1])
                if len(copies) % 2:
                    result = work(*arguments, **options)
            return result

        return copied

    monkeypatch.setattr(LogEndFile, "write", copying(LogEndFile.write))
    monkeypatch.setattr(Path, "unlink", copying(Path.unlink))
    for name in ("insert_rows", "set_format", "sync_directory"):
        monkeypatch.setattr(tail, name, copying(getattr(tail, name)))
    await recovered_in(log)
    monkeypatch.undo()
    assert len(copies) >= 10 and {(copy / "log.tail").exists() for copy in copies} == {True, False}
    for copy in copies:
        assert await indexes(copy) == (list(range(1, 11)), Gap.POSSIBLE), copy
        assert not (copy / "log.tail").exists()


@pytest.mark.parametrize(
    ("blocks", "last", "gap"),
    [
        ([7], 9, Gap.POSSIBLE),
        ([5, 6, 7], 7, Gap.POSSIBLE),
        (range(8), 3, Gap.POSSIBLE),
        ([4], 6, Gap.CERTAIN),
        ([2], 5, Gap.CERTAIN),
        ([0], 3, Gap.CERTAIN),
    ],
)
async def test_blocks_that_are_as_they_had_been_are_noticed(log: Path, blocks: list[int], last: int, gap: Gap) -> None:
    """Empty, with the row that they had in the round before, or torn."""
    old = struct.pack(">QqqIHH", 1, 1, 1, 6, 0, 1) + b"sealed"
    old = b"tail" + zlib.crc32(old).to_bytes(4, "big") + old
    for number, content in enumerate((bytes(BLOCK_BYTES), old, os.urandom(BLOCK_BYTES))):
        copy = Path(shutil.copytree(log, log.with_name(f"copy-{number}")))
        for block in blocks:
            put(copy, block, content)
        for _ in range(2):
            assert await indexes(copy) == (list(range(1, last + 1)), gap)


@pytest.mark.parametrize("size", [None, 0, 5000])
async def test_a_missing_or_shorter_file_is_noticed(log: Path, size: int | None) -> None:
    if size is None:
        (log / "log.tail").unlink()
    else:
        os.truncate(log / "log.tail", size)
    assert await indexes(log) == ([1, 2, 3, 4] if size else [1, 2, 3], Gap.POSSIBLE)


async def test_a_database_that_was_set_back_to_before_the_tail_lacks_writes(log: Path) -> None:
    """The tail has no row that continues it."""
    with sqlite3.connect(log / "log.db") as db:
        db.execute("DELETE FROM records WHERE seq = 3")
        db.execute("UPDATE meta SET value = 2 WHERE key = 'format'")
    db.close()
    assert await indexes(log) == ([1, 2], Gap.CERTAIN)


async def test_a_full_disk_refuses_the_log_and_loses_nothing(log: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def on_a_full_disk(path: Path) -> sqlite3.Connection:
        db = open_database(path)
        db.execute("PRAGMA max_page_count=1")
        return db

    monkeypatch.setattr("swarm.ports.storage.raft_log.database.open_database", on_a_full_disk)
    with pytest.raises(DiskFull, match="is full"):
        await recovered_in(log)
    monkeypatch.undo()
    assert await indexes(log) == (list(range(1, 11)), Gap.POSSIBLE)


async def test_rows_of_another_data_key_are_refused_and_kept(log: Path) -> None:
    with pytest.raises(LogDamaged, match="another data key"):
        await recovered_in(log, bytes(32))
    assert await indexes(log) == (list(range(1, 11)), Gap.POSSIBLE)
