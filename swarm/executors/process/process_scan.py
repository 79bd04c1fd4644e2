"""Scans all processes on the host, sharing one scan among concurrent callers.

The cost of a scan grows with the number of processes on the host, not with the size of the task that needs it. Three
hundred tasks that stop together share a few scans instead of making several thousand. A result is never older than the
call.
"""

from __future__ import annotations

import trio
from attrs import define, field

from swarm.classes import frozen
from swarm.executors.process.launch import TASK_ID_VARIABLE
from swarm.executors.process.process_tag import compute_process_tag
from swarm.model.ids import TaskId
from swarm.ports import threads
from swarm.ports.system import processes
from swarm.ports.system.processes import ProcessStat

EXEC_POLL_ATTEMPTS_MAX = 200
EXEC_POLL_INTERVAL_S = 0.001
"""Seconds between attempts to read the environment of a process that is in the middle of an exec. During an exec, the
environment appears empty for about ten microseconds, or longer on an overloaded host.
"""
_TASK_ID_PREFIX = f"{TASK_ID_VARIABLE}=".encode()


@frozen
class ScannedProcess:
    """A running process, along with the environment variable and process tag that identify its task."""

    stat: ProcessStat
    task_id: str
    """The task ID from the process's environment, or an empty string if there is none."""
    badge: int = 0
    """The process tag (see `process_tag.py`), or 0 if the process has none."""

    def belongs_to(self, task_id: TaskId) -> bool:
        """Return True if the process has the task's ID in its environment or carries the task's process tag."""
        return self.task_id == task_id or self.badge == compute_process_tag(task_id)


@define(eq=False)
class _SharedScan:
    done: trio.Event = field(factory=trio.Event)
    found: tuple[ScannedProcess, ...] | None = None
    """The scanned processes, or None if the caller that ran the scan was canceled."""


class ProcessScanner:
    """Scans the host's processes on behalf of one executor."""

    def __init__(self) -> None:
        self._pending_scan: _SharedScan | None = None
        """The next scan. It has not started yet, so new callers can share its result."""
        self._scan_lock = trio.Lock()

    async def scan(self) -> tuple[ScannedProcess, ...]:
        """Return every process that is running throughout the call."""
        while True:
            listing = self._pending_scan
            if listing is None:
                listing = await self._run_scan()
            else:
                await listing.done.wait()
            # If the caller that owned the scan was canceled, loop and try again.
            if listing.found is not None:
                return listing.found

    look = scan  # the released name

    async def _run_scan(self) -> _SharedScan:
        listing = self._pending_scan = _SharedScan()
        try:
            async with self._scan_lock:
                # Once the scan starts, its result could be stale for new callers, so they must wait for the next one.
                self._pending_scan = None
                listing.found = await threads.run_sync(_scan_all_processes)
        finally:
            if self._pending_scan is listing:
                self._pending_scan = None
            listing.done.set()
        return listing


def _scan_all_processes() -> tuple[ScannedProcess, ...]:
    return tuple(map(_identify_process, processes.iter_processes()))


def _identify_process(process: ProcessStat) -> ScannedProcess:
    badge = processes.read_lock_limit(process.id.pid)
    environment = processes.read_environment(process.id.pid) if badge else _read_environment(process)
    return ScannedProcess(process, _parse_task_id(environment), badge)


def _parse_task_id(environment: bytes) -> str:
    for entry in environment.split(b"\0"):
        if entry.startswith(_TASK_ID_PREFIX):
            return entry[len(_TASK_ID_PREFIX) :].decode("utf-8", "replace")
    return ""


def _read_environment(process: ProcessStat) -> bytes:
    """Return a process's environment. If the process is in the middle of an exec, wait for the exec to finish.
    Otherwise the environment would appear empty, and the process might not be recognized as part of its task.
    """
    pid = process.id.pid
    if (environment := processes.read_environment(pid)) or process.is_kernel:
        return environment
    for _ in range(EXEC_POLL_ATTEMPTS_MAX):
        is_early = processes.is_exec_in_progress(pid)
        if (environment := processes.read_environment(pid)) or not is_early:
            return environment
        trio.from_thread.run(trio.sleep, EXEC_POLL_INTERVAL_S)
    return b""
