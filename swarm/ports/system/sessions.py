"""Programs in sessions of their own, with pipes or a terminal, and the end of such a session.

A session ends as that of a terminal that goes away: its processes are told, and killed if they stay. One whose leader has
ended by itself may have left processes behind on purpose, and is left alone.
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
    Spawn,
    all_processes,
    ended,
    is_alive,
    signal_process,
    spawn,
    stat,
)

PART_BYTES = 64 * 1024
END_S = 3.0
"""Seconds that processes have to end once they were told that their terminal is gone."""
POLL_S = 0.02
REST_S = 0.2
"""Seconds to read what a program wrote just before its end. A process that it left behind may keep the output open."""


@define(eq=False)
class Session:
    """A program that was started here."""

    leader: ProcessId
    _input: trio.lowlevel.FdStream | None
    _outputs: tuple[trio.lowlevel.FdStream, ...]
    """Its output and its errors, or the terminal alone."""
    _terminal: int = -1
    """The program's end of its terminal. It stays open here until the program has ended, since a terminal that nobody holds
    cannot be read."""
    _is_lent: bool = False

    def lend(self, offer: Callable[[int], bool]) -> bool:
        """Offer the descriptor of the terminal. If it is taken, nothing is read here from then on."""
        self._is_lent = self._terminal >= 0 and offer(self._outputs[0].fileno())
        return self._is_lent

    async def run(self, output: Callable[[bytes, bool], Awaitable[object]]) -> int:
        """Pass on the output, each part with whether it is errors, until the program has ended. Returns its exit code, as a
        shell tells it."""
        waits: list[trio.CancelScope] = []
        has_ended = False

        async def pump(stream: trio.lowlevel.FdStream, *, is_error: bool) -> None:
            with suppress(trio.BrokenResourceError):  # a terminal ends so
                while True:
                    data = b""
                    with trio.CancelScope() as wait:
                        waits.append(wait)
                        wait.deadline = trio.current_time() + REST_S if has_ended else math.inf
                        data = bytes(await stream.receive_some(PART_BYTES))
                    waits.remove(wait)
                    if not data:
                        return
                    await output(data, is_error)

        async with trio.open_nursery() as nursery:
            for number, stream in enumerate(() if self._is_lent else self._outputs):
                nursery.start_soon(partial(pump, stream, is_error=number > 0))
            await ended(self.leader)
            has_ended = True
            self._release_terminal()
            for wait in waits:
                wait.deadline = trio.current_time() + REST_S
        return self._reap()

    async def send(self, data: bytes) -> None:
        """Pass on input. Drops it when the program reads no more."""
        if self._input is not None:
            with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                await self._input.send_all(data)

    async def send_end(self) -> None:
        """End the input. A terminal has no end; programs there read the key Ctrl-D."""
        if self._input is not None and self._terminal < 0:
            await self._input.aclose()

    def resize(self, rows: int, columns: int) -> None:
        """Set the size of the terminal, which tells the program."""
        if self._terminal >= 0:
            _set_size(self._terminal, rows, columns)

    async def aclose(self) -> None:
        """End the program if it runs, and close everything."""
        await end_session(self.leader)
        self._reap()
        self._release_terminal()
        for stream in (self._input, *self._outputs):
            if stream is not None:
                await stream.aclose()

    def _reap(self) -> int:
        try:
            _, status = os.waitpid(self.leader.pid, os.WNOHANG)
        except ChildProcessError:  # it was reaped before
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
) -> Session:
    """Start a program; `OSError` when that fails.

    With a `size` (rows, columns) it gets a terminal, which belongs to the user `owner`. The first terminal that the leader of a
    session opens becomes the session's, so the program has to open it by its name, which `arguments` gets; empty for none.
    """
    theirs: dict[int, int] = {}
    ours: dict[int, int] = {}
    terminal = -1
    try:
        if size is not None:
            ours[0], terminal = os.openpty()
            _set_size(terminal, *size)
            os.fchown(terminal, owner, -1)
            name = os.ttyname(terminal)
        else:
            name = ""
            ours[1], theirs[1] = os.pipe()
            ours[2], theirs[2] = os.pipe()
            if has_input:
                theirs[0], ours[0] = os.pipe()
        pid = spawn(Spawn(arguments(name), env, theirs))
    except OSError:
        disk.close([*ours.values(), *([terminal] if terminal >= 0 else [])])
        raise
    finally:
        disk.close([*theirs.values()])
    found = stat(pid)
    assert found is not None, "a child has its status until it is reaped"
    streams = {number: trio.lowlevel.FdStream(descriptor) for number, descriptor in ours.items()}
    outputs = [stream for number, stream in streams.items() if number or size is not None]
    return Session(found.id, streams.get(0), tuple(outputs), terminal)


async def end_session(leader: ProcessId) -> None:
    """Tell the processes of a session that their terminal is gone, and kill those that stay. Does nothing if the leader has
    ended."""
    if not is_alive(leader):
        return
    for number in (signal.SIGHUP, signal.SIGCONT):  # one that is stopped hears nothing
        _signal(_members(leader.pid), number)
    with trio.move_on_after(END_S):
        while _members(leader.pid):  # noqa: ASYNC110 - nothing tells when a session is empty
            await trio.sleep(POLL_S)
        return
    killed = _members(leader.pid)
    _signal(killed, signal.SIGKILL)
    with trio.move_on_after(END_S):
        for process in (leader, *killed):  # on a busy machine, the others may outlast the leader
            await ended(process)


def _members(session: int) -> list[ProcessId]:
    return [found.id for found in all_processes() if found.session == session]


def _signal(members: Iterable[ProcessId], number: int) -> None:
    for process in members:
        signal_process(process, number)


def _set_size(terminal: int, rows: int, columns: int) -> None:
    if rows > 0 and columns > 0:
        fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("4H", min(rows, 0xFFFF), min(columns, 0xFFFF), 0, 0))
