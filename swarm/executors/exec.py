"""Defines the types and interfaces for running an exec process inside a task, as `swarm exec` does.

A controller that supports exec implements `SupportsExec`. The task must already be running, and it keeps running
regardless of what happens to the exec process.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Annotated, Protocol, TypeAlias, runtime_checkable

from swarm.classes import frozen
from swarm.model.restrictions import Restriction, Unrestricted
from swarm.model.union_tags import union_tag
from swarm.model.visibility import Shown


@union_tag("Program")
@frozen
class ExecSpec:
    """The specification of an exec process to run inside a task. Empty fields default to the task's own settings."""

    command: Unrestricted[tuple[str, ...]]
    has_terminal: Unrestricted[bool] = False
    """Whether to allocate a terminal, in which case stderr is merged into stdout."""
    has_input: Unrestricted[bool] = False
    """Whether the user's input is forwarded to the process's stdin."""
    user: Unrestricted[str] = ""
    dir: Unrestricted[str] = ""
    env: Unrestricted[tuple[str, ...]] = ()
    """Additional environment variables, as `NAME=value`."""
    privileged: Annotated[bool, Restriction.NOT_PRIVILEGED] = False
    rows: Unrestricted[int] = 0
    columns: Unrestricted[int] = 0
    """The initial width of the terminal (`rows` is the height), or 0 if unknown."""


@union_tag("Copy")
@frozen
class FileCopySpec:
    """A request to read files from a task, or write files to it, as a tar archive."""

    path: Unrestricted[str]
    """The path to read, or the directory to write to. A relative path starts at the task's own directory.

    A final symbolic link is read as a link, unless the path ends in `/` or `/.`.
    """
    is_written: Unrestricted[bool] = False
    keeps_owners: Unrestricted[bool] = False
    """Whether written files keep the owners that are recorded in the archive."""


@frozen
class FileStat:
    """Information about a file or directory in a task."""

    name: Shown[str]
    is_directory: Shown[bool]
    """Whether the file is a directory. In a task, this is also true for a symbolic link to a directory."""
    link: Shown[str] = ""
    """The target of a symbolic link, or an empty string for any other file. A relative target starts at the link's
    directory.
    """
    tmpfs_below: Shown[tuple[str, ...]] = ()
    """The tmpfs mount points below a container's directory, as relative paths. A copy cannot read or write their files."""


def format_device_refusal(path: str) -> str:
    """Return the error message for a lookup of a device, which a copy can neither read nor replace."""
    return f"cannot copy to or from the device {path}; pipe the data through `swarm exec -i` with `cat` instead"


ExecOutputCallback: TypeAlias = Callable[[bytes, bool], Awaitable[object]]
"""A callback that receives a chunk of output and whether it is from stderr. It blocks while the consumer is not reading."""


DescriptorOffer: TypeAlias = Callable[[int], bool]
"""A callback that receives a file descriptor and returns True if it takes over the descriptor."""


class ExecProcess(Protocol):
    """A running exec process or file copy. One trio task sends the input while another trio task runs `run` to forward
    the output.
    """

    async def run(self, output: ExecOutputCallback) -> int:
        """Forward the output until the process exits, and return its exit code as a shell reports it."""
        ...

    def lend(self, offer: DescriptorOffer) -> bytes | None:
        """Offer the terminal's file descriptor to a caller that will read and write it directly.

        If the offer is accepted, return the output that has already been read. `run` then forwards nothing, and the
        borrower calls `send_end` after the last output. Return None if the offer is declined or there is no terminal.
        """
        ...

    async def send(self, data: bytes) -> None:
        """Send input, waiting until the process accepts it. Input that the process no longer reads is dropped."""
        ...

    async def send_end(self) -> None:
        """Signal the end of the input."""
        ...

    async def resize(self, rows: int, columns: int) -> None:
        """Notify the process that its terminal has been resized."""
        ...

    async def signal(self, name: str) -> None:
        """Send a signal, such as `SIGINT`, to the process and its descendants."""
        ...

    async def aclose(self) -> None:
        """Terminate the process if it is still running, as a terminal hangup does, and release all resources. Call this
        shielded from cancellation.
        """
        ...


@runtime_checkable
class Disconnectable(Protocol):
    """The interface of an `ExecProcess` that can outlive its caller."""

    async def disconnect(self) -> None:
        """Release all resources, and leave the process running."""
        ...


class StreamOnlyMixin:
    """A mixin with no-op terminal and signal methods, for an `ExecProcess` that has only input and output."""

    def lend(self, offer: DescriptorOffer) -> None:
        pass

    async def resize(self, rows: int, columns: int) -> None:
        pass

    async def signal(self, name: str) -> None:
        pass


@runtime_checkable
class SupportsExec(Protocol):
    """The interface of a controller that can run exec processes inside its running task. All methods may raise
    `ExecutorError`.
    """

    async def run_program(self, program: ExecSpec) -> ExecProcess:
        """Start an exec process inside the task."""
        ...

    async def copy(self, copy: FileCopySpec) -> ExecProcess:
        """Read or write the task's files. The tar archive is the output of the returned process when reading, and its
        input when writing.
        """
        ...

    async def file_stat(self, path: str) -> FileStat | None:
        """Return information about a path in the task, or None if it does not exist. A dangling symbolic link exists.

        Raises `ExecutorError` for a device.
        """
        ...
