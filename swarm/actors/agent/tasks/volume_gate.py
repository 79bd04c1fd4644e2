"""The check that keeps a task from starting on stale or missing data. `actors/volumes/node_directories.py` implements it."""

from __future__ import annotations

from typing import Protocol

from swarm.executors.base import TemporaryError, Workload


class NotAdmitted(TemporaryError):
    """The task must wait for one of its local volumes. The text says why."""


class StartGate(Protocol):
    """Asked before a task is prepared, and again before it is started."""

    async def admit(self, workload: Workload, *, is_starting: bool) -> None:
        """Return if the task has no local volumes, runs already, or may use them as they are. Raises `NotAdmitted`."""
        ...
