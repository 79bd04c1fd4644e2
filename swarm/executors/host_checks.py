"""Defines the capability of checking a host for what a task needs, without starting the task."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol, runtime_checkable

from swarm.model.reports.host_checks import HostFinding, NewDirectory, PathFacts, TaskCheck


@runtime_checkable
class ChecksHost(Protocol):
    """An executor that can tell in advance why it would reject a task. Its methods change nothing and raise nothing."""

    async def check_paths(self, paths: Sequence[str]) -> PathFacts:
        """Return which of these absolute paths can be the source of a bind mount."""
        ...

    async def check_tasks(self, checks: Sequence[TaskCheck]) -> tuple[HostFinding, ...]:
        """Return the reasons why tasks of these services would be rejected."""
        ...


@runtime_checkable
class CreatesDirectories(Protocol):
    """An executor that can create the sources of bind mounts on its host."""

    async def create_directories(self, directories: Sequence[NewDirectory], *, is_dry_run: bool) -> tuple[str, ...]:
        """Return, for each directory, the reason why it was not or would not be created, or an empty string."""
        ...
