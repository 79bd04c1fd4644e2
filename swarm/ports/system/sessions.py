"""Runs programs in their own process sessions, with pipes or a pseudo-terminal, and terminates those sessions.

A session is terminated like a terminal hangup: its processes get SIGHUP, and are killed if they keep running. A session
whose leader has exited by itself may have left processes behind on purpose, and is left alone.
"""

from __future__ import annotations

import fcntl
import math
import os
import signal
import struct
import termios
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial

import trio
from attrs import define

from swarm.ports.storage import disk
from swarm.ports.system.processes import (
    ProcessId,
    SpawnRequest,
    is_alive,
    iter_processes,
    signal_process,
    spawn,
    stat,
    wait_for_exit,
)

READ_CHUNK_BYTES = 64 * 1024
HANGUP_GRACE_S = 3.0
"""Seconds that processes get to exit after SIGHUP."""
POLL_INTERVAL_S = 0.02
OUTPUT_DRAIN_S = 0.2
"""Seconds to wait for more output after the program exits. The wait is limited because a leftover child process may
keep the output open.
"""


@define(eq=False)
class ProcessSession:
    """A program that this process started in a session of its own."""

    leader: ProcessId
    _input: trio.lowlevel.FdStream | None
    _outputs: tuple[trio.lowlevel.FdStream, ...]
    """The streams from which the program's output is read: its stdout and stderr pipes, or its pseudo-terminal."""
    _terminal: int = -1
    """The descriptor of the program's end of the pseudo-terminal. It is kept open until the program exits, because
    reading from a terminal fails once no process has that end open.
    """
    _is_lent: bool = False

    def hand_over_terminal(self, offer: Callable[[int], bool]) -> bool:
        """Offer the terminal's descriptor to another reader by calling `offer`. If the reader accepts the descriptor,
        stop reading the program's output and return True.
        """
        self._is_lent = self._terminal >= 0 and offer(self._outputs[0].fileno())
        return self._is_lent

    async def run(self, output: Callable[[bytes, bool], Awaitable[object]]) -> int:
        """Forward the output until the program exits, and return its exit code as a shell would report it.

        `output` is called with each chunk and a flag that is True for stderr.
        """
        waits: list[trio.CancelScope] = []
        has_ended = False

        async def pump(stream: trio.lowlevel.FdStream, *, is_error: bool) -> None:
            with suppress(trio.BrokenResourceError):  # a terminal reports its end as an error
                while True:
                    data = b""
                    with trio.CancelScope() as wait:
                        waits.append(wait)
                        wait.deadline = trio.current_time() + OUTPUT_DRAIN_S if has_ended else math.inf
                        data = bytes(await stream.receive_some(READ_CHUNK_BYTES))
                    waits.remove(wait)
                    if not data:
                        return
                    await output(data, is_error)

        async with trio.open_nursery() as nursery:
            for number, stream in enumerate(() if self._is_lent else self._outputs):
                nursery.start_soon(partial(pump, stream, is_error=number > 0))
            await wait_for_exit(self.leader)
            has_ended = True
            self._release_terminal()
            # Only the reads get a deadline. A slow consumer must not cause output to be lost.
            for wait in waits:
                wait.deadline = trio.current_time() + OUTPUT_DRAIN_S
        return self._reap()

    async def send(self, data: bytes) -> None:
        """Write to the program's input. The data is dropped if the program has stopped reading."""
        if self._input is not None:
            with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                await self._input.send_all(data)

    async def close_input(self) -> None:
        """Close the program's input. Do nothing if the program runs on a terminal, where Ctrl-D signals the end of
        input instead.
        """
        if self._input is not None and self._terminal < 0:
            await self._input.aclose()

    def resize(self, rows: int, columns: int) -> None:
        """Set the terminal size, which also signals the program."""
        if self._terminal >= 0:
            set_terminal_size(self._terminal, rows, columns)

    async def aclose(self) -> None:
        """Terminate the program if it is still running, and close all descriptors."""
        await terminate_session(self.leader)
        self._reap()
        self._release_terminal()
        for stream in (self._input, *self._outputs):
            if stream is not None:
                await stream.aclose()

    def _reap(self) -> int:
        try:
            _, status = os.waitpid(self.leader.pid, os.WNOHANG)
        except ChildProcessError:  # it has already been reaped
            return 0
        code = os.waitstatus_to_exitcode(status)
        return code if code >= 0 else 128 - code

    def _release_terminal(self) -> None:
        if self._terminal >= 0:
            os.close(self._terminal)
            self._terminal = -1


def open_session(
    arguments: Callable[[str], tuple[str, ...]],
    env: Mapping[str, str],
    *,
    size: tuple[int, int] | None = None,
    has_input: bool = False,
    owner: int = -1,
) -> ProcessSession:
    """Start a program in a new session. Raises `OSError` on failure.

    With a `size` (rows, columns), the program gets a terminal owned by the user `owner`. The first terminal that a
    session leader opens becomes its controlling terminal, so the program must open it by name. `arguments` is called
    with that name, or with an empty string if there is no terminal.
    """
    child_fds: dict[int, int] = {}
    parent_fds: dict[int, int] = {}
    terminal = -1
    try:
        if size is not None:
            parent_fds[0], terminal = os.openpty()
            set_terminal_size(terminal, *size)
            os.fchown(terminal, owner, -1)
            name = os.ttyname(terminal)
        else:
            name = ""
            parent_fds[1], child_fds[1] = os.pipe()
            parent_fds[2], child_fds[2] = os.pipe()
            if has_input:
                child_fds[0], parent_fds[0] = os.pipe()
        pid = spawn(SpawnRequest(arguments(name), env, child_fds))
    except OSError:
        disk.close([*parent_fds.values(), *([terminal] if terminal >= 0 else [])])
        raise
    finally:
        disk.close([*child_fds.values()])
    process = stat(pid)
    assert process is not None, "a child process must have a /proc entry until it is reaped"
    streams = {number: trio.lowlevel.FdStream(descriptor) for number, descriptor in parent_fds.items()}
    outputs = [stream for number, stream in streams.items() if number or size is not None]
    return ProcessSession(process.id, streams.get(0), tuple(outputs), terminal)


async def terminate_session(leader: ProcessId) -> None:
    """Send SIGHUP to all processes in a session, and kill those that keep running. Does nothing if the leader has
    already exited.
    """
    if not is_alive(leader):
        return
    for number in (signal.SIGHUP, signal.SIGCONT):  # a stopped process only handles SIGHUP once it is continued
        _signal_processes(_list_session_processes(leader.pid), number)
    with trio.move_on_after(HANGUP_GRACE_S):
        while _list_session_processes(leader.pid):  # noqa: ASYNC110 - nothing tells when a session is empty
            await trio.sleep(POLL_INTERVAL_S)
        return
    killed = _list_session_processes(leader.pid)
    _signal_processes(killed, signal.SIGKILL)
    with trio.move_on_after(HANGUP_GRACE_S):
        for process in (leader, *killed):  # on a busy host, the other processes may outlive the leader
            await wait_for_exit(process)


def _list_session_processes(session: int) -> list[ProcessId]:
    return [process.id for process in iter_processes() if process.session == session]


def _signal_processes(members: Iterable[ProcessId], signal_number: int) -> None:
    for process in members:
        signal_process(process, signal_number)


def set_terminal_size(terminal: int, rows: int, columns: int) -> None:
    """Set the size of a pseudo-terminal, given a descriptor of either end. An unknown size (0) is ignored."""
    if rows > 0 and columns > 0:
        fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("4H", min(rows, 0xFFFF), min(columns, 0xFFFF), 0, 0))
