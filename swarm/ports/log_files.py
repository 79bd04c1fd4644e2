"""Defines the port for the directory in which a node keeps the output of removed tasks."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Protocol, TypeVar

import trio

from swarm.plan.volumes.disk_room import DiskState
from swarm.ports import threads
from swarm.ports.storage import disk
from swarm.ports.volumes.disk_reserve import measure_disk

T = TypeVar("T")

THREADS_MAX = 2
"""The maximum number of threads that work on the files. It is low because they compete with the event loop for the GIL."""


class LogFiles(Protocol):
    """A flat directory that only the daemon's user can read. Call the other methods through `run`. They raise `OSError`."""

    async def run(self, function: Callable[[], T]) -> T:
        """Call a blocking function off the event loop. If the caller is canceled, the function may still finish."""
        ...

    def list_sizes(self) -> dict[str, int]:
        """Return the size of each file in bytes."""
        ...

    def read(self, name: str, offset: int, size: int) -> bytes:
        """Read `size` bytes at `offset`, or fewer at the end of the file."""
        ...

    def append(self, name: str, data: bytes) -> None:
        """Append to a file, which is created if it is missing."""
        ...

    def commit(self, name: str, final_name: str) -> None:
        """Sync a file and rename it atomically. After a crash, `final_name` is either complete or absent."""
        ...

    def remove(self, name: str) -> None:
        """Remove a file. Succeeds if it does not exist."""
        ...

    def measure_disk(self) -> DiskState | None:
        """Return the state of the directory's file system, or None if it has no size limit."""
        ...


class DiskLogFiles:
    """`LogFiles` in a directory that is created when the first file is written. Its parent must exist."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._threads = trio.CapacityLimiter(THREADS_MAX)

    async def run(self, function: Callable[[], T]) -> T:
        return await threads.run_sync(function, abandon_on_cancel=True, limiter=self._threads)

    def list_sizes(self) -> dict[str, int]:
        usages = {name: disk.stat_file(self._get_path(name)) for name in disk.list_directory(str(self._directory))}
        return {name: usage.size_bytes for name, usage in usages.items() if usage is not None}

    def read(self, name: str, offset: int, size: int) -> bytes:
        return disk.read_at(self._get_path(name), offset, size)

    def append(self, name: str, data: bytes) -> None:
        with suppress(FileExistsError):
            self._directory.mkdir(0o700)
            disk.sync_parent_directory(str(self._directory))
        with os.fdopen(os.open(self._get_path(name), os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "ab") as file:
            file.write(data)

    def commit(self, name: str, final_name: str) -> None:
        with disk.open_descriptor(self._get_path(name), os.O_WRONLY) as descriptor:
            os.fsync(descriptor)
        Path(self._get_path(name)).rename(self._get_path(final_name))
        disk.sync_directory(str(self._directory))

    def remove(self, name: str) -> None:
        Path(self._get_path(name)).unlink(missing_ok=True)

    def measure_disk(self) -> DiskState | None:
        return measure_disk(self._directory.parent)

    def _get_path(self, name: str) -> str:
        assert "/" not in name, "the directory is flat"
        return f"{self._directory}/{name}"
