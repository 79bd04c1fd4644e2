"""Lists all processes of the machine, once for all callers that ask at the same time.

The cost of a listing grows with the machine, not with the task that needs it. Three hundred tasks that stop together
share a few listings instead of making several thousand. A result is never older than the call.
"""

from __future__ import annotations

import trio
from attrs import define, field, frozen

from swarm.executors.process.launch import TASK_ID_VARIABLE
from swarm.executors.process.process_tag import badge_of
from swarm.model.ids import TaskId
from swarm.ports import threads
from swarm.ports.system import processes
from swarm.ports.system.processes import ProcessStat

EXEC_CHECKS_MAX = 200
EXEC_PAUSE_S = 0.001
"""Seconds between checks of a process during its exec. It has no environment for about ten microseconds, or for longer
on an overloaded machine."""
_MARK = f"{TASK_ID_VARIABLE}=".encode()


@frozen
class Seen:
    """A running process, with the marks that show its task."""

    stat: ProcessStat
    task_id: str
    """The task that its environment names; empty when it names none."""
    badge: int = 0
    """See `badge`; 0 for a process without one."""

    def belongs_to(self, task_id: TaskId) -> bool:
        """Whether the process carries one of the task's two marks."""
        return self.task_id == task_id or self.badge == badge_of(task_id)


@define(eq=False)
class _Listing:
    done: trio.Event = field(factory=trio.Event)
    found: tuple[Seen, ...] | None = None
    """None when the caller that made the listing was cancelled."""


class Census:
    """The processes of the machine, for one executor."""

    def __init__(self) -> None:
        self._next: _Listing | None = None
        """The next listing. It has not begun, so it can answer new callers."""
        self._one_at_a_time = trio.Lock()

    async def running(self) -> tuple[Seen, ...]:
        """Every process that runs between the call and its return."""
        while True:
            listing = self._next
            if listing is None:
                listing = await self._take()
            else:
                await listing.done.wait()
            if listing.found is not None:
                return listing.found

    look = running  # the released name

    async def _take(self) -> _Listing:
        listing = self._next = _Listing()
        try:
            async with self._one_at_a_time:
                self._next = None
                listing.found = await threads.run_sync(_all)
        finally:
            if self._next is listing:
                self._next = None
            listing.done.set()
        return listing


def _all() -> tuple[Seen, ...]:
    return tuple(map(_with_marks, processes.all_processes()))


def _with_marks(process: ProcessStat) -> Seen:
    badge = processes.lock_limit(process.id.pid)
    environment = processes.environment(process.id.pid) if badge else _environment(process)
    return Seen(process, _task_in(environment), badge)


def _task_in(environment: bytes) -> str:
    for entry in environment.split(b"\0"):
        if entry.startswith(_MARK):
            return entry[len(_MARK) :].decode("utf-8", "replace")
    return ""


def _environment(process: ProcessStat) -> bytes:
    """The process's environment. For a process in the middle of an exec this waits, since it may be a task's and would
    be missed."""
    pid = process.id.pid
    if (found := processes.environment(pid)) or process.is_kernel:
        return found
    for _ in range(EXEC_CHECKS_MAX):
        is_early = processes.is_being_executed(pid)
        if (found := processes.environment(pid)) or not is_early:
            return found
        trio.from_thread.run(trio.sleep, EXEC_PAUSE_S)
    return b""
