"""Programs that users run inside of a task, as `swarm exec` does: what to run, and how a controller offers it.

A controller that can do so implements `RunsPrograms`. Its task runs already, and goes on whatever becomes of the program.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol, TypeAlias, runtime_checkable

from attrs import frozen

from swarm.model.union_tags import union_tag


@union_tag("Program")
@frozen
class Program:
    """A program to run inside of a task. Empty values are the task's own."""

    command: tuple[str, ...]
    has_terminal: bool = False
    """It gets a terminal. Then its errors come with its output."""
    has_input: bool = False
    """It reads what the user types; others read nothing."""
    user: str = ""
    dir: str = ""
    env: tuple[str, ...] = ()
    """Variables beside the task's: `NAME=value`."""
    privileged: bool = False
    rows: int = 0
    columns: int = 0
    """The terminal's first size; 0 if unknown."""


@union_tag("Copy")
@frozen
class Copy:
    """Files of a task, as a tar archive: to be read there, or to be written."""

    path: str
    """What to read, or the directory to write to. A relative path begins at the task's own directory."""
    is_written: bool = False
    keeps_owners: bool = False
    """Whether written files get the owners that the archive names."""


@frozen
class FileStat:
    """What a path of a task leads to."""

    name: str
    is_directory: bool
    link: str = ""
    """Where a symbolic link leads; empty for everything else."""


Output: TypeAlias = Callable[[bytes, bool], Awaitable[object]]
"""Takes a part of the output, and whether it is errors. Waits while nobody reads."""


Lending: TypeAlias = Callable[[int], bool]
"""Takes a descriptor, or does not."""


class RunningProgram(Protocol):
    """A program that was started, or a copy. Its input is sent by one task while another one is in `run`."""

    async def run(self, output: Output) -> int:
        """Pass on the output until the program has ended. Returns its exit code, as a shell tells it."""
        ...

    def lend(self, offer: Lending) -> bytes | None:
        """Offer the descriptor of the program's terminal to somebody who reads and writes it in place of this object. If that is
        taken, returns the output that was read already; `run` passes nothing on, and `send_end` is called after the last
        output. None if it is not taken, or there is none."""
        ...

    async def send(self, data: bytes) -> None:
        """Pass on input, waiting for the program to take it. Drops what it no longer reads."""
        ...

    async def send_end(self) -> None:
        """End the input."""
        ...

    async def resize(self, rows: int, columns: int) -> None:
        """Tell the program that its terminal has another size."""
        ...

    async def signal(self, name: str) -> None:
        """Send a signal, such as `SIGINT`, to the program and what it started."""
        ...

    async def aclose(self) -> None:
        """End the program if it still runs, as a terminal does that goes away, and release everything. Call it shielded from
        cancellation."""
        ...


class PlainStreams:
    """The part of a `RunningProgram` that has only input and output: no terminal, and no process."""

    def lend(self, offer: Lending) -> None:
        pass

    async def resize(self, rows: int, columns: int) -> None:
        pass

    async def signal(self, name: str) -> None:
        pass


@runtime_checkable
class RunsPrograms(Protocol):
    """A controller whose task runs and can take programs in. Methods raise `ExecutorError`."""

    async def run_program(self, program: Program) -> RunningProgram:
        """Start a program inside of the task."""
        ...

    async def copy(self, copy: Copy) -> RunningProgram:
        """Read or write files of the task: the archive is the output, or the input."""
        ...

    async def file_stat(self, path: str) -> FileStat | None:
        """What a path leads to; None if there is nothing."""
        ...
