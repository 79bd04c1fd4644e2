"""Defines the optional capability of a controller to run its task again. A node uses it only while it has no leader."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol, runtime_checkable

from swarm.executors.base import Running, TemporaryError
from swarm.model.objects import TaskAddress
from swarm.ports.system.shutdown import is_machine_stopping


@runtime_checkable
class SupportsRestart(Protocol):
    """A controller whose task can start again after it has exited. Without this capability, the task waits for a leader."""

    async def is_running(self) -> bool:
        """Return whether the task is running now. Raises `TemporaryError` if the runtime does not respond."""
        ...

    async def restart(self, addresses: Sequence[TaskAddress]) -> Running:
        """Start the exited task again with its files and its output so far, and return as `Controller.start` does.

        The task must get `addresses` back, because other nodes cannot learn new ones. Raises `TemporaryError` if the
        task was not started through no fault of its own. Succeeds if an earlier call has started the task.
        """
        ...


async def check_machine_stays_up() -> None:
    """Raise `TemporaryError` during a shutdown. A daemon outside its unit may get its signal after its tasks got theirs."""
    if await is_machine_stopping():
        raise TemporaryError("the machine is shutting down")
