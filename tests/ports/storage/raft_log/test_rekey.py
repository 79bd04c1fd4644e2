"""Tests data key rotation on a live log: everything stays readable, and afterwards only the new key is needed."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
import trio

from swarm.ports.entropy import SystemEntropy
from swarm.ports.storage.raft_log import rekey as log_rekey
from swarm.ports.storage.raft_log.sqlite_store import SqliteLogStore
from swarm.ports.storage.raft_log.store import LogBatch, LogDamaged
from swarm.raft.messages import HardState
from tests.ports.storage.raft_log.log_stores import (
    KEY,
    entries,
    entry,
    open_store,
    recover_log,
    snapshot,
    snapshot_files,
    write_ten,
)

NEW = bytes(reversed(range(32)))


async def test_after_rekey_only_new_key_opens_log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_rekey, "REKEY_BATCH_ROWS", 3)
    async with open_store(tmp_path) as (store, _):
        await write_ten(store)
        await store.save_snapshot(snapshot(5))
        await store.rekey(NEW)
        await store.write(LogBatch(HardState(1, 7, 10), entries=(entry(11),)))
        assert await store.load_snapshot() == snapshot(5)
    async with open_store(tmp_path, NEW) as (store, recovered):
        assert recovered.entries == entries(1, 11) and recovered.hard_state == HardState(1, 7, 10)
        assert await store.load_snapshot() == snapshot(5)
    assert len(snapshot_files(tmp_path)) == 1
    with pytest.raises(LogDamaged, match="different data key"):
        await recover_log(tmp_path, KEY)


async def test_writes_and_compaction_continue_during_rekey(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_rekey, "REKEY_BATCH_ROWS", 1)
    async with open_store(tmp_path) as (store, _):
        await write_ten(store)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(store.rekey, NEW)
            for index in range(11, 31):
                await store.write(LogBatch(HardState(1, 7, index - 1), entries=(entry(index),)))
                if index == 20:
                    await store.save_snapshot(snapshot(8))
                    await store.compact(8)
    recovered = await recover_log(tmp_path, NEW)
    assert recovered.entries == entries(8, 30) and recovered.snapshot.index == 8


async def test_rekey_interrupted_by_crash_is_resumed_with_both_keys(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The files are copied after each batch of rows, as a killed process would leave them."""
    monkeypatch.setattr(log_rekey, "REKEY_BATCH_ROWS", 4)
    copies: list[Path] = []
    seal_rows = log_rekey.reseal_rows

    def copying(*args: object) -> int:
        done = seal_rows(*args)  # type: ignore[arg-type]
        copies.append(tmp_path / f"copy-{len(copies)}")
        shutil.copytree(tmp_path / "raft", copies[-1])
        return done

    monkeypatch.setattr("swarm.ports.storage.raft_log.database.reseal_rows", copying)
    async with open_store(tmp_path / "raft") as (store, _):
        await write_ten(store)
        await store.save_snapshot(snapshot(5))
        await store.rekey(NEW)
    monkeypatch.undo()
    assert len(copies) >= 3
    for copy in copies:
        again = SqliteLogStore(copy, NEW, SystemEntropy(), (KEY,))
        assert (await again.open()).entries == entries(1, 10)
        await again.rekey(NEW)
        await again.aclose()
        assert (await recover_log(copy, NEW)).entries == entries(1, 10)
