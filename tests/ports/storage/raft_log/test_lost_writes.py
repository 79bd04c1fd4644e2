"""A disk that forgets what it had flushed, in every file of the log and every block: the log has all of it, or says so."""

from __future__ import annotations

import os
import random
import shutil
from collections.abc import Iterator
from pathlib import Path

from swarm.ports.storage.raft_log.sqlite_store import SqliteLogStore
from swarm.ports.storage.raft_log.store import LogBatch, LogDamaged, Recovered
from swarm.raft.messages import HardState, RaftSnapshot
from tests.examples import examples
from tests.ports.storage.raft_log.log_stores import entry, opened, snapshot

BLOCK_BYTES = 4096


async def kept(store: SqliteLogStore, copies: list[Path]) -> None:
    """Copy the files as they would be after a crash."""
    await store._in_thread(lambda: None)  # the mark of its end is written after the answer
    directory = store._path.parent
    copies.append(directory.with_name(f"{directory.name}-{len(copies)}"))
    shutil.copytree(directory, copies[-1])


async def write(store: SqliteLogStore, first: int, last: int, size: int = 300) -> None:
    for index in range(first, last + 1):
        await store.write(LogBatch(HardState(index // 10, 7, index - 1), entries=(entry(index, data=bytes(size)),)))


async def some_life(directory: Path) -> tuple[list[Path], Recovered, RaftSnapshot | None]:
    """What a manager's log looks like from time to time, and in the end, when its process is killed."""
    copies: list[Path] = []
    async with opened(directory) as (store, _):
        await write(store, 1, 12)
        await kept(store, copies)
        await write(store, 13, 20, size=9000)
        await store.save_snapshot(snapshot(15, size=5000))
        await kept(store, copies)
    async with opened(directory) as (store, _):
        await store.compact(14)
        await write(store, 21, 30)
        await kept(store, copies)
        await store.save_snapshot(snapshot(25, size=5000))
        await write(store, 31, 34)
        await store.write(LogBatch(HardState(9, 8, 34)))
        await kept(store, copies)
    last = Path(shutil.copytree(copies[-1], directory.with_name("last")))
    async with opened(last) as (store, recovered):
        return copies, recovered, await store.load_snapshot()


def damages(copies: list[Path], draw: random.Random) -> Iterator[tuple[str, str, bytes]]:
    """What becomes of a file of the last copy: its name, what was done, and its content then."""
    *earlier, last = copies
    for name in sorted(os.listdir(last)):
        data = (last / name).read_bytes()
        olds = [(copy / name).read_bytes() for copy in earlier if (copy / name).exists()]
        for number, old in enumerate(olds):
            yield name, f"as it was at {number}", old
        for at in range(0, len(data), BLOCK_BYTES):
            end = at + BLOCK_BYTES
            yield name, f"cut at {at}", data[:at]
            yield name, f"zeros at {at}", data[:at] + bytes(len(data[at:end])) + data[end:]
            torn = at + draw.randrange(1, BLOCK_BYTES)
            yield name, f"torn at {torn}", data[:torn] + bytes(len(data[torn:end])) + data[end:]
            for number, old in enumerate(olds):
                yield name, f"block {at} as it was at {number}", data[:at] + old[at:end] + data[end:]
                yield name, f"from block {at} on as it was at {number}", data[:at] + old[at:]


async def is_told(directory: Path, expected: Recovered, expected_snapshot: RaftSnapshot | None) -> bool:
    """Whether everything is there, or the log says that something may be missing. A manager does not start with an empty
    one."""
    try:
        async with opened(directory) as (store, found):
            return (
                bool(found.gap)
                or found.is_empty
                or (
                    (found.hard_state, found.entries, found.snapshot)
                    == (expected.hard_state, expected.entries, expected.snapshot)
                    and await store.load_snapshot() == expected_snapshot
                )
            )
    except LogDamaged:
        return True


async def test_nothing_is_lost_in_silence(tmp_path: Path) -> None:
    """Half of the time the mark of the log's end is gone as well."""
    copies, expected, expected_snapshot = await some_life(tmp_path / "raft")
    draw = random.Random(7)
    found = list(damages(copies, draw))
    assert len(found) > 400
    silent = []
    for name, what, content in draw.sample(found, min(len(found), examples(500))):
        copy = Path(shutil.copytree(copies[-1], tmp_path / "damaged"))
        (copy / name).write_bytes(content)
        if name != "log.end" and draw.getrandbits(1):
            (copy / "log.end").unlink()
            what += ", without the mark"
        if not await is_told(copy, expected, expected_snapshot):
            silent.append(f"{name}: {what}")
        shutil.rmtree(copy)
    assert silent == []
