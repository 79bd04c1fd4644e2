"""The task store port: the agent's persistent record of its tasks, which it reads after a restart.

A task is recorded before any action is taken for it, and a status before it is reported. Each batch is atomic, and
durable when the call returns. Losing the store stops no task: running tasks are adopted again from the next full
assignment.
"""

from __future__ import annotations

import logging
import os
import shutil
import sqlite3
import tempfile
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Protocol, TypeVar

import trio

from swarm.classes import frozen
from swarm.model.codec import plain
from swarm.model.ids import TaskId
from swarm.model.objects import Task, TaskStatus, make_revision_key
from swarm.model.specs import ServiceSpec
from swarm.plan.networks.names import NetworkChange
from swarm.ports import threads
from swarm.ports.storage.sqlite_files import (
    READ_ERRORS,
    SqliteTransaction,
    check_tables,
    is_corruption,
    is_damaged_page,
)
from swarm.runtime.errors import ErrorCode, SwarmError

T = TypeVar("T")

log = logging.getLogger("swarm.task_store")
FILE_NAME = "tasks.db"
_SCHEMA = """
CREATE TABLE IF NOT EXISTS spec (key TEXT PRIMARY KEY, spec BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS task (
    id TEXT PRIMARY KEY, spec TEXT NOT NULL, task BLOB NOT NULL, status BLOB
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS task_by_spec ON task (spec);
CREATE TABLE IF NOT EXISTS network (name TEXT PRIMARY KEY, network BLOB NOT NULL) WITHOUT ROWID;
"""


class TaskStoreFailed(SwarmError):
    """A batch could not be written, and none of it was stored. It may be retried."""

    def __init__(self, text: str) -> None:
        super().__init__(ErrorCode.UNAVAILABLE, text)


@frozen
class StoredTask:
    """A task as it was last recorded. `status` takes precedence over the status in `task`."""

    task: Task
    spec: ServiceSpec
    status: TaskStatus | None = None


class TaskStore(Protocol):
    """The persistent task records of one agent. Calls may overlap, and take effect in the order in which they were made."""

    async def open(self) -> list[StoredTask]:
        """Open the store and return all recorded tasks. May be called more than once."""
        ...

    async def assign(self, tasks: Sequence[StoredTask], removed: Iterable[TaskId] = ()) -> None:
        """Record `tasks` and delete the tasks in `removed`, in one batch. If a task's status is None, its previously
        recorded status is kept.
        """
        ...

    async def record(self, statuses: Mapping[TaskId, TaskStatus]) -> None:
        """Record new task statuses. Statuses of unknown tasks are ignored."""
        ...

    async def networks(self) -> list[NetworkChange]:
        """Return the complete recorded state of each of the node's networks."""
        ...

    async def record_networks(self, networks: Sequence[NetworkChange], removed: Iterable[str] = ()) -> None:
        """Replace the records of `networks` with their complete state, and delete those named in `removed`, in one batch."""
        ...

    async def aclose(self) -> None:
        """Close the file. Everything recorded is durable."""
        ...


class SqliteTaskStore:
    """A task store in one SQLite file in the agent's directory. Only one thread uses it at a time."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / FILE_NAME
        self._connection: sqlite3.Connection | None = None
        self._lock = trio.Lock()

    async def open(self) -> list[StoredTask]:
        """Open the file and return all recorded tasks. A corrupt file is quarantined, and replaced with a new file that
        holds the records that could still be read.
        """
        return await self._run_in_thread(self._open)

    async def assign(self, tasks: Sequence[StoredTask], removed: Iterable[TaskId] = ()) -> None:
        """Record `tasks` and delete `removed`, in one transaction."""
        removed_rows = [(id,) for id in removed]
        if tasks or removed_rows:
            await self._run_in_thread(lambda: self._write_assignments(tasks, removed_rows))

    async def record(self, statuses: Mapping[TaskId, TaskStatus]) -> None:
        """Record new task statuses, in one transaction."""
        rows = [(plain.dumps(status, TaskStatus), id) for id, status in statuses.items()]
        if rows:
            await self._run_in_thread(lambda: self._write_statuses(rows))

    async def networks(self) -> list[NetworkChange]:
        return await self._run_in_thread(self._read_networks)

    async def record_networks(self, networks: Sequence[NetworkChange], removed: Iterable[str] = ()) -> None:
        """Record `networks` and delete `removed`, in one transaction."""
        removed_rows = [(name,) for name in removed]
        await self._run_in_thread(lambda: self._record_networks(networks, removed_rows))

    async def aclose(self) -> None:
        await self._run_in_thread(self._close)

    async def _run_in_thread(self, function: Callable[[], T]) -> T:
        async with self._lock:
            try:
                return await threads.run_sync(self._run_with_recovery, function)
            except (sqlite3.Error, OSError) as error:
                raise TaskStoreFailed(f"cannot use the task database {self._path}: {error}") from error

    # --- in the thread ---------------------------------------------------------------------------------------------
    def _run_with_recovery(self, function: Callable[[], T]) -> T:
        """Run `function`. If it hits a corrupt page, rebuild the file and run it once more."""
        try:
            return function()
        except sqlite3.DatabaseError as error:
            if not is_damaged_page(error) or self._connection is None:
                raise
            self._open()
            return function()

    def _open(self) -> list[StoredTask]:
        """Open the file and read the tasks. All pages are checked explicitly, because SQLite detects corruption only in
        the pages that it reads.
        """
        self._close()
        self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        tasks: list[StoredTask] = []
        networks: list[NetworkChange] = []
        try:
            tasks = self._connect_and_read()
            networks = self._read_networks()
            self._check_integrity()
        except (*READ_ERRORS, plain.CodecError, KeyError) as error:
            if not is_corruption(error, self._path):
                raise
            # Quarantine the file, and copy whatever was read before the error into a new one.
            self._quarantine_file(error)
            self._connect_and_read()
            self._write_assignments(tasks, [])
            self._record_networks(networks, [])
        return tasks

    def _check_integrity(self) -> None:
        assert self._connection is not None, "the task database must be open"
        problems = [row[0] for row in self._connection.execute("PRAGMA quick_check(3)")]
        if problems != ["ok"]:
            raise sqlite3.DatabaseError("; ".join(" ".join(problems).splitlines()))
        check_tables(self._connection, _SCHEMA)

    def _quarantine_file(self, error: Exception) -> None:
        self._close()
        quarantine_path = self._path.with_suffix(".damaged")
        log.error(
            "%s is damaged (%s) and was renamed to %s. Tasks whose records were lost will be adopted when the "
                "managers send this node its assignments",
            self._path, error, quarantine_path,
        )  # fmt: skip
        os.replace(self._path, quarantine_path)
        for leftover in ("-wal", "-shm"):
            Path(f"{self._path}{leftover}").unlink(missing_ok=True)

    def _connect_and_read(self) -> list[StoredTask]:
        connection = self._connection = sqlite3.connect(self._path, check_same_thread=False, isolation_level=None)
        # Setting this first means that SQLite needs no shared-memory index file. That file takes 32 KiB, which a full
        # disk does not have.
        connection.execute("PRAGMA locking_mode=EXCLUSIVE")
        connection.execute("PRAGMA journal_mode=WAL")
        connection.execute("PRAGMA synchronous=FULL")
        connection.executescript(_SCHEMA)
        os.chmod(self._path, 0o600)
        specs = {key: plain.loads(data, ServiceSpec) for key, data in connection.execute("SELECT key, spec FROM spec")}
        return [
            StoredTask(
                plain.loads(task, Task), specs[spec], None if status is None else plain.loads(status, TaskStatus)
            )
            for spec, task, status in connection.execute("SELECT spec, task, status FROM task ORDER BY id")
        ]

    def _write_assignments(self, tasks: Sequence[StoredTask], removed: list[tuple[TaskId]]) -> None:
        with self._transaction() as connection:
            for stored in tasks:
                task = stored.task
                key = make_revision_key(task.service_id, task.revision)
                status = None if stored.status is None else plain.dumps(stored.status, TaskStatus)
                connection.execute(
                    "INSERT OR IGNORE INTO spec (key, spec) VALUES (?, ?)", (key, plain.dumps(stored.spec, ServiceSpec))
                )
                connection.execute(
                    "INSERT INTO task (id, spec, task, status) VALUES (?, ?, ?, ?) ON CONFLICT (id) DO UPDATE "
                    "SET spec = excluded.spec, task = excluded.task, status = coalesce(excluded.status, task.status)",
                    (task.id, key, plain.dumps(task, Task), status),
                )
            if removed:
                connection.executemany("DELETE FROM task WHERE id = ?", removed)
                connection.execute("DELETE FROM spec WHERE key NOT IN (SELECT spec FROM task)")

    def _write_statuses(self, rows: list[tuple[bytes, TaskId]]) -> None:
        with self._transaction() as connection:
            connection.executemany("UPDATE task SET status = ? WHERE id = ?", rows)

    def _read_networks(self) -> list[NetworkChange]:
        assert self._connection is not None, "the task database must be open"
        return _select_networks(self._connection)

    def _record_networks(self, networks: Sequence[NetworkChange], removed: list[tuple[str]]) -> None:
        rows = [(network.name, plain.dumps(network, NetworkChange)) for network in networks]
        with self._transaction() as connection:
            connection.executemany("INSERT OR REPLACE INTO network (name, network) VALUES (?, ?)", rows)
            connection.executemany("DELETE FROM network WHERE name = ?", removed)

    def _transaction(self) -> SqliteTransaction:
        if self._connection is None:
            raise sqlite3.ProgrammingError("the task database is not open")
        return SqliteTransaction(self._connection)

    def _close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()


class SavedNetworks:
    """A reader of the networks in another process's task store. It reads a copy, because the daemon locks the file."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._read_versions: dict[Path, tuple[int, int]] = {}
        """The modification time and size of each file before it was last copied."""

    def read_if_changed(self) -> list[NetworkChange]:
        """Return the complete state of each network, or nothing if no file has changed since the last successful call.

        Blocks. Raises `TaskStoreFailed`, as it may if the daemon writes during the call.
        """
        try:
            files = filter(Path.exists, (self._directory / FILE_NAME, self._directory / f"{FILE_NAME}-wal"))
            versions = {path: (path.stat().st_mtime_ns, path.stat().st_size) for path in files}
            if versions == self._read_versions:
                return []
            with tempfile.TemporaryDirectory(dir=self._directory) as copies:
                for path in versions:
                    shutil.copy(path, copies)
                with closing(sqlite3.connect(Path(copies, FILE_NAME))) as connection:
                    connection.execute("PRAGMA synchronous=OFF")
                    networks = _select_networks(connection)
        except (*READ_ERRORS, OSError, plain.CodecError) as error:
            raise TaskStoreFailed(f"cannot read the task database in {self._directory}: {error}") from error
        self._read_versions = versions
        return networks


def _select_networks(connection: sqlite3.Connection) -> list[NetworkChange]:
    rows = connection.execute("SELECT network FROM network ORDER BY name")
    return [plain.loads(network, NetworkChange) for (network,) in rows]
