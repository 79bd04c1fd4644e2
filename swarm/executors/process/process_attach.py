"""Connects a one-off process task to its client. The task writes to pipes or a terminal instead of its log files."""

from __future__ import annotations

from collections.abc import Callable

from attrs import define

from swarm.executors.exec import ExecOutputCallback
from swarm.executors.process.shim import SHELL
from swarm.ports.system import processes
from swarm.ports.system.standard_streams import StandardStreams

# The first terminal that a session leader opens becomes its controlling terminal.
OPEN_TERMINAL_SCRIPT = 'exec <>"$1" >&0 2>&1; shift; exec "$@"'


@define(eq=False)
class ProcessStreams:
    """The standard streams of a process task. Implements `AttachedStreams`."""

    streams: StandardStreams
    _find_shell: Callable[[], processes.ProcessId | None]
    """A function that returns the task's supervising shell, which leads its process group, or None after its exit."""

    def wrap_command_line(self, arguments: tuple[str, ...]) -> tuple[str, ...]:
        """Return a command line that opens the task's terminal, if it has one, and then executes `arguments`."""
        path = self.streams.terminal_path
        return (SHELL, "-c", OPEN_TERMINAL_SCRIPT, SHELL, path, *arguments) if path else arguments

    async def copy_output(self, output: ExecOutputCallback) -> None:
        await self.streams.copy_output(output)

    async def send(self, data: bytes) -> None:
        await self.streams.send(data)

    async def send_end(self) -> None:
        await self.streams.close_input()

    async def resize(self, rows: int, columns: int) -> None:
        self.streams.resize(rows, columns)

    async def signal(self, name: str) -> None:
        number, shell = processes.parse_signal(name), self._find_shell()
        if shell is not None:
            processes.signal_group(shell, number)

    async def aclose(self) -> None:
        self.streams.close()
