"""Tests that both task stores behave alike, and that the SQLite store survives corruption of its file."""

from __future__ import annotations

import shutil
import sqlite3
from pathlib import Path

import pytest
from attrs import evolve

from swarm.model.addresses.subnets import NodeNetwork
from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import Task, TaskStatus
from swarm.model.specs import ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.states import TaskState
from swarm.plan.networks.names import NetworkChange, NetworkEndpoint, NetworkPeer
from swarm.ports.storage.task_store import SqliteTaskStore, StoredTask, TaskStore, TaskStoreFailed
from swarm.testing.doubles.task_store import MemoryTaskStore

RUNNING = TaskStatus(TaskState.RUNNING, Instant(5.0), pid=7)


def make_stored_task(name: str, revision: int = 1) -> StoredTask:
    spec = ServiceSpec(f"web{revision}", TaskSpec(ProcessSpec(("sleep", "1"))))
    return StoredTask(Task(TaskId(name), ServiceId("s"), RevisionNumber(revision)), spec)


@pytest.fixture(params=["memory", "sqlite"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> TaskStore:
    return MemoryTaskStore() if request.param == "memory" else SqliteTaskStore(tmp_path / "agent")


async def test_tasks_and_statuses_round_trip(store: TaskStore) -> None:
    assert await store.open() == []
    await store.assign([make_stored_task("b", 2), make_stored_task("a")])
    await store.record({TaskId("a"): RUNNING, TaskId("unknown"): RUNNING})
    await store.aclose()
    assert await store.open() == [evolve(make_stored_task("a"), status=RUNNING), make_stored_task("b", 2)]
    # The desired state changes and the status is kept. Another task is removed, along with its spec.
    newer = make_stored_task("a")
    newer = evolve(newer, task=evolve(newer.task, desired=TaskState.SHUTDOWN))
    await store.assign([newer], [TaskId("b"), TaskId("unknown")])
    assert await store.open() == [evolve(newer, status=RUNNING)]
    await store.assign([], [])
    await store.record({})
    await store.aclose()


async def test_recorded_network_replaces_previous_record(store: TaskStore) -> None:
    place = NodeNetwork("b", 1, "10.64.0.0/16", "10.64.7.0/24", "10.64.7.1")
    one = NetworkChange(
        "b", place, (NetworkPeer(NodeId("n"), "10.0.0.1"),), (NetworkEndpoint("t", "db", Slot(1), "10.64.7.2", ("x",)),)
    )
    await store.open()
    assert await store.networks() == []
    await store.record_networks([one, NetworkChange("a", place)])
    await store.record_networks([evolve(one, entries=())], ["a", "unknown"])
    await store.aclose()
    await store.open()
    assert await store.networks() == [evolve(one, entries=())]
    await store.aclose()


async def test_database_is_private_and_survives_crash(tmp_path: Path) -> None:
    store = SqliteTaskStore(tmp_path / "agent")
    await store.open()
    await store.assign([make_stored_task("a")])
    crashed = shutil.copytree(tmp_path / "agent", tmp_path / "crashed")
    assert (tmp_path / "agent" / "tasks.db").stat().st_mode & 0o777 == 0o600
    await store.aclose()
    other = SqliteTaskStore(crashed)
    assert await other.open() == [make_stored_task("a")]
    await other.aclose()


@pytest.mark.integration
@pytest.mark.needs("tmpfs")
async def test_restarted_agent_reads_task_store_on_full_disk(small_disk: Path) -> None:
    """Regression test: SQLite needed space for its own files even when only reading, so the daemon exited with the agent."""
    store, next_start = SqliteTaskStore(small_disk), SqliteTaskStore(small_disk)
    try:
        await store.open()
        await store.assign([make_stored_task("a")])
        await store.aclose()
        fill(small_disk / "ballast")
        for reader in ("the daemon after one that was stopped", "an agent after one that crashed"):
            assert await next_start.open() == [make_stored_task("a")], reader
        with pytest.raises(TaskStoreFailed, match="full"):
            await next_start.record({TaskId("a"): RUNNING})
        (small_disk / "ballast").unlink()
        await next_start.record({TaskId("a"): RUNNING})
        assert await next_start.open() == [evolve(make_stored_task("a"), status=RUNNING)]
    finally:
        await next_start.aclose()
        await store.aclose()


def fill(path: Path) -> None:
    """Write to `path` until the file system is full."""
    with pytest.raises(OSError, match="No space"), path.open("wb", buffering=0) as ballast:
        while True:
            ballast.write(b"x" * 4096)


async def test_disk_filling_during_write_is_reported_as_full(tmp_path: Path) -> None:
    """Regression test: SQLite had already rolled back, so users saw an error about the failed rollback instead."""
    store = SqliteTaskStore(tmp_path)
    await store.open()
    assert store._connection is not None
    store._connection.execute("PRAGMA max_page_count = 1")
    with pytest.raises(TaskStoreFailed, match="full"):
        await store.assign([make_stored_task(f"t{number}") for number in range(1000)])
    store._connection.execute("PRAGMA max_page_count = 100000")
    await store.assign([make_stored_task("a")])
    assert await store.open() == [make_stored_task("a")]
    await store.aclose()


@pytest.mark.parametrize("damage", [b"this is not a database, is it? " * 10, None])
async def test_corrupt_database_is_quarantined(tmp_path: Path, damage: bytes | None) -> None:
    store = SqliteTaskStore(tmp_path)
    await store.open()
    await store.assign([make_stored_task("a")])
    if damage is None:
        connection = store._connection
        assert connection is not None
        connection.execute("UPDATE task SET task = x'ff00'")
    await store.aclose()
    if damage is not None:
        (tmp_path / "tasks.db").write_bytes(damage)
    assert await store.open() == []
    assert (tmp_path / "tasks.damaged").exists()
    await store.assign([make_stored_task("a")])
    assert await store.open() == [make_stored_task("a")]
    await store.aclose()


def corrupt_index_page(directory: Path) -> None:
    """Corrupt an index page, as a bad sector would. SQLite does not read this page when it opens the file."""
    with sqlite3.connect(directory / "tasks.db") as connection:
        (root,) = connection.execute("SELECT rootpage FROM sqlite_master WHERE name = 'task_by_spec'").fetchone()
    connection.close()
    with (directory / "tasks.db").open("r+b") as file:
        file.seek((root - 1) * 4096)
        file.write(b"\xff" * 64)


async def test_corrupt_index_page_is_repaired_on_open_without_losing_tasks(tmp_path: Path) -> None:
    """Regression test: tasks could no longer be assigned or removed, even after the daemon was restarted."""
    store = SqliteTaskStore(tmp_path)
    await store.open()
    await store.assign([make_stored_task("a"), make_stored_task("b", 2)])
    await store.record({TaskId("a"): RUNNING})
    await store.aclose()
    corrupt_index_page(tmp_path)
    assert await store.open() == [evolve(make_stored_task("a"), status=RUNNING), make_stored_task("b", 2)]
    assert (tmp_path / "tasks.damaged").exists()
    await store.assign([make_stored_task("c", 3)], [TaskId("a")])
    assert await store.open() == [make_stored_task("b", 2), make_stored_task("c", 3)]
    await store.aclose()


async def test_page_corrupted_at_runtime_is_repaired_by_next_write(tmp_path: Path) -> None:
    store = SqliteTaskStore(tmp_path)
    await store.open()
    await store.assign([make_stored_task("a")])
    await store.aclose()
    corrupt_index_page(tmp_path)
    store._connection = sqlite3.connect(tmp_path / "tasks.db", check_same_thread=False, isolation_level=None)
    await store.assign([make_stored_task("b", 2)])
    assert await store.open() == [make_stored_task("a"), make_stored_task("b", 2)]
    await store.aclose()


async def test_unwritable_store_raises_task_store_failed(tmp_path: Path) -> None:
    store = SqliteTaskStore(tmp_path)
    with pytest.raises(TaskStoreFailed, match=r"tasks\.db: the task database is not open"):
        await store.record({TaskId("a"): RUNNING})
    (tmp_path / "file").write_text("")
    with pytest.raises(TaskStoreFailed, match="cannot use the task database"):
        await SqliteTaskStore(tmp_path / "file" / "agent").open()
    memory = MemoryTaskStore(refusing="disk full")
    with pytest.raises(TaskStoreFailed, match="disk full"):
        await memory.assign([make_stored_task("a")])


async def test_flipped_bit_in_schema_does_not_prevent_agent_start(tmp_path: Path) -> None:
    store = SqliteTaskStore(tmp_path)
    await store.open()
    await store.assign([make_stored_task("a")])
    await store.aclose()
    data = (tmp_path / "tasks.db").read_bytes()
    for at in (18, 47, *range(data.index(b"CREATE TABLE"), 4096, 7)):
        (copy := tmp_path / f"copy{at}").mkdir()
        (copy / "tasks.db").write_bytes(data[:at] + bytes((data[at] ^ 0x80,)) + data[at + 1 :])
        store = SqliteTaskStore(copy)
        assert await store.open() == [make_stored_task("a")] or (copy / "tasks.damaged").exists(), at
        await store.assign([make_stored_task("a"), make_stored_task("b", 2)])
        await store.record({TaskId("a"): RUNNING})
        assert await store.open() == [evolve(make_stored_task("a"), status=RUNNING), make_stored_task("b", 2)], at
        await store.aclose()
