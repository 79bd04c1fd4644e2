"""Defines the interfaces through which a client is attached to the main process of a one-off task."""

from __future__ import annotations

from typing import Protocol, runtime_checkable

from swarm.executors.exec import ExecOutputCallback


class ProcessInput(Protocol):
    """The receiving end of a client's input. See `ExecProcess` for the meaning of each method."""

    async def send(self, data: bytes) -> None: ...
    async def send_end(self) -> None: ...
    async def resize(self, rows: int, columns: int) -> None: ...
    async def signal(self, name: str) -> None: ...


class AttachedStreams(ProcessInput, Protocol):
    """The standard streams of a task's main process. Only `aclose` may be called before the task has started."""

    async def copy_output(self, output: ExecOutputCallback) -> None:
        """Forward the output from its first byte, and return once the task has exited and all output is forwarded."""
        ...

    async def aclose(self) -> None:
        """Close the streams. The task is not stopped."""
        ...


@runtime_checkable
class SupportsAttach(Protocol):
    """The interface of a controller that can run one-off tasks."""

    async def attach(self) -> AttachedStreams:
        """Connect to the task's standard streams, as `Workload.one_off` describes them. Raises `ExecutorError`.

        The agent calls this method between `prepare` and `start`, on the controller that then starts the task.
        """
        ...
