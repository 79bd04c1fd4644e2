"""Defines the check that keeps a task from starting on stale or missing data. `actors/volumes/node_directories.py`
implements it.
"""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from typing import Protocol

from swarm.executors.base import TemporaryError, Workload


class VolumeNotReady(TemporaryError):
    """The error raised when a task must wait for a local or CSI volume. The message gives the reason."""


class NotAdmitted(VolumeNotReady):
    """The error raised when a task must wait for one of its local volumes. The message gives the reason."""


class StartGate(Protocol):
    """The admission check that runs before a task is prepared, and again before it is started."""

    async def admit(self, workload: Workload, *, is_starting: bool) -> None:
        """Check that the task may start with the data currently in its local volumes, and raise `NotAdmitted` if not.
        The check always passes for a task that has no local volumes or is already running.
        """
        ...

    async def admit_restart(self, workload: Workload) -> None:
        """Check without a leader that a task that has run here may start again, and raise `NotAdmitted` if not."""
        ...

    def guard_disk_reserve(self) -> AbstractAsyncContextManager[None]:
        """Return a context that cancels its block, and raises `ExecutorError`, once the volumes' disk is about to fill up."""
        ...
