"""Both task stores do the same; the SQLite one also survives its file."""

from __future__ import annotations

import shutil
import sqlite3
from pathlib import Path

import pytest
from attrs import evolve

from swarm.model.addresses.subnets import NetworkPlace
from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import Task, TaskStatus
from swarm.model.specs import ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.states import TaskState
from swarm.plan.networks.names import Endpoint, NetworkChange, NetworkPeer
from swarm.ports.storage.task_store import SqliteTaskStore, StoredTask, TaskStore, TaskStoreFailed
from swarm.testing.doubles.task_store import MemoryTaskStore

RUNNING = TaskStatus(TaskState.RUNNING, Instant(5.0), pid=7)


def stored(name: str, revision: int = 1) -> StoredTask:
    spec = ServiceSpec(f"web{revision}", TaskSpec(ProcessSpec(("sleep", "1"))))
    return StoredTask(Task(TaskId(name), ServiceId("s"), RevisionNumber(revision)), spec)


@pytest.fixture(params=["memory", "sqlite"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> TaskStore:
    return MemoryTaskStore() if request.param == "memory" else SqliteTaskStore(tmp_path / "agent")


async def test_what_was_recorded_is_read_again(store: TaskStore) -> None:
    assert await store.open() == []
    await store.assign([stored("b", 2), stored("a")])
    await store.record({TaskId("a"): RUNNING, TaskId("unknown"): RUNNING})
    await store.aclose()
    assert await store.open() == [evolve(stored("a"), status=RUNNING), stored("b", 2)]
    # what is wanted changes, the status stays; another task goes, and its spec with it
    newer = stored("a")
    newer = evolve(newer, task=evolve(newer.task, desired=TaskState.SHUTDOWN))
    await store.assign([newer], [TaskId("b"), TaskId("unknown")])
    assert await store.open() == [evolve(newer, status=RUNNING)]
    await store.assign([], [])
    await store.record({})
    await store.aclose()


async def test_networks_are_recorded_whole(store: TaskStore) -> None:
    place = NetworkPlace("b", 1, "10.64.0.0/16", "10.64.7.0/24", "10.64.7.1")
    one = NetworkChange(
        "b", place, (NetworkPeer(NodeId("n"), "10.0.0.1"),), (Endpoint("t", "db", Slot(1), "10.64.7.2", ("x",)),)
    )
    await store.open()
    assert await store.networks() == []
    await store.record_networks([one, NetworkChange("a", place)])
    await store.record_networks([evolve(one, entries=())], ["a", "unknown"])
    await store.aclose()
    await store.open()
    assert await store.networks() == [evolve(one, entries=())]
    await store.aclose()


async def test_the_file_is_private_and_nothing_is_lost_without_a_close(tmp_path: Path) -> None:
    store = SqliteTaskStore(tmp_path / "agent")
    await store.open()
    await store.assign([stored("a")])
    crashed = shutil.copytree(tmp_path / "agent", tmp_path / "crashed")
    assert (tmp_path / "agent" / "tasks.db").stat().st_mode & 0o777 == 0o600
    await store.aclose()
    other = SqliteTaskStore(crashed)
    assert await other.open() == [stored("a")]
    await other.aclose()


@pytest.mark.integration
@pytest.mark.needs("tmpfs")
async def test_an_agent_that_is_restarted_reads_its_record_on_a_full_disk(small_disk: Path) -> None:
    """Its daemon ended with it, though nothing was to be written: SQLite wanted room for files of its own."""
    store, next_start = SqliteTaskStore(small_disk), SqliteTaskStore(small_disk)
    try:
        await store.open()
        await store.assign([stored("a")])
        await store.aclose()
        fill(small_disk / "ballast")
        for reader in ("the daemon after one that was stopped", "an agent after one that crashed"):
            assert await next_start.open() == [stored("a")], reader
        with pytest.raises(TaskStoreFailed, match="full"):
            await next_start.record({TaskId("a"): RUNNING})
        (small_disk / "ballast").unlink()
        await next_start.record({TaskId("a"): RUNNING})
        assert await next_start.open() == [evolve(stored("a"), status=RUNNING)]
    finally:
        await next_start.aclose()
        await store.aclose()


def fill(path: Path) -> None:
    """Leave no space."""
    with pytest.raises(OSError, match="No space"), path.open("wb", buffering=0) as ballast:
        while True:
            ballast.write(b"x" * 4096)


async def test_a_disk_that_fills_up_amid_a_write_is_named(tmp_path: Path) -> None:
    """SQLite had rolled back itself by then, and users were told that it could not."""
    store = SqliteTaskStore(tmp_path)
    await store.open()
    assert store._connection is not None
    store._connection.execute("PRAGMA max_page_count = 1")
    with pytest.raises(TaskStoreFailed, match="full"):
        await store.assign([stored(f"t{number}") for number in range(1000)])
    store._connection.execute("PRAGMA max_page_count = 100000")
    await store.assign([stored("a")])
    assert await store.open() == [stored("a")]
    await store.aclose()


@pytest.mark.parametrize("damage", [b"this is not a database, is it? " * 10, None])
async def test_a_damaged_file_is_put_aside(tmp_path: Path, damage: bytes | None) -> None:
    store = SqliteTaskStore(tmp_path)
    await store.open()
    await store.assign([stored("a")])
    if damage is None:
        connection = store._connection
        assert connection is not None
        connection.execute("UPDATE task SET task = x'ff00'")
    await store.aclose()
    if damage is not None:
        (tmp_path / "tasks.db").write_bytes(damage)
    assert await store.open() == []
    assert (tmp_path / "tasks.damaged").exists()
    await store.assign([stored("a")])
    assert await store.open() == [stored("a")]
    await store.aclose()


def damage_the_index(directory: Path) -> None:
    """As one bad sector would: SQLite does not read this page when it opens the file."""
    with sqlite3.connect(directory / "tasks.db") as connection:
        (root,) = connection.execute("SELECT rootpage FROM sqlite_master WHERE name = 'task_by_spec'").fetchone()
    connection.close()
    with (directory / "tasks.db").open("r+b") as file:
        file.seek((root - 1) * 4096)
        file.write(b"\xff" * 64)


async def test_a_damaged_page_that_is_not_read_at_the_start_costs_no_task(tmp_path: Path) -> None:
    """No task could be assigned or removed any more, in this life of the daemon and in each one after."""
    store = SqliteTaskStore(tmp_path)
    await store.open()
    await store.assign([stored("a"), stored("b", 2)])
    await store.record({TaskId("a"): RUNNING})
    await store.aclose()
    damage_the_index(tmp_path)
    assert await store.open() == [evolve(stored("a"), status=RUNNING), stored("b", 2)]
    assert (tmp_path / "tasks.damaged").exists()
    await store.assign([stored("c", 3)], [TaskId("a")])
    assert await store.open() == [stored("b", 2), stored("c", 3)]
    await store.aclose()


async def test_a_page_that_is_damaged_while_the_node_runs_is_mended_by_the_next_write(tmp_path: Path) -> None:
    store = SqliteTaskStore(tmp_path)
    await store.open()
    await store.assign([stored("a")])
    await store.aclose()
    damage_the_index(tmp_path)
    store._connection = sqlite3.connect(tmp_path / "tasks.db", check_same_thread=False, isolation_level=None)
    await store.assign([stored("b", 2)])
    assert await store.open() == [stored("a"), stored("b", 2)]
    await store.aclose()


async def test_a_store_that_cannot_write_says_so(tmp_path: Path) -> None:
    store = SqliteTaskStore(tmp_path)
    with pytest.raises(TaskStoreFailed, match=r"tasks\.db, cannot be used: it is not open"):
        await store.record({TaskId("a"): RUNNING})
    (tmp_path / "file").write_text("")
    with pytest.raises(TaskStoreFailed, match="cannot be used"):
        await SqliteTaskStore(tmp_path / "file" / "agent").open()
    memory = MemoryTaskStore(refusing="disk full")
    with pytest.raises(TaskStoreFailed, match="disk full"):
        await memory.assign([stored("a")])


async def test_a_flipped_bit_in_what_describes_the_tables_keeps_no_agent_from_starting(tmp_path: Path) -> None:
    store = SqliteTaskStore(tmp_path)
    await store.open()
    await store.assign([stored("a")])
    await store.aclose()
    data = (tmp_path / "tasks.db").read_bytes()
    for at in (18, 47, *range(data.index(b"CREATE TABLE"), 4096, 7)):
        (copy := tmp_path / f"copy{at}").mkdir()
        (copy / "tasks.db").write_bytes(data[:at] + bytes((data[at] ^ 0x80,)) + data[at + 1 :])
        store = SqliteTaskStore(copy)
        assert await store.open() == [stored("a")] or (copy / "tasks.damaged").exists(), at
        await store.assign([stored("a"), stored("b", 2)])
        await store.record({TaskId("a"): RUNNING})
        assert await store.open() == [evolve(stored("a"), status=RUNNING), stored("b", 2)], at
        await store.aclose()
