"""Provides the pipes or the pseudo-terminal for the standard streams of a process that is started later."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import trio

from swarm.ports.storage import disk
from swarm.ports.system.sessions import READ_CHUNK_BYTES, set_terminal_size


class StandardStreams:
    """Both ends of a process's stdin, stdout and stderr. The parent reads and writes its ends through the methods."""

    def __init__(self, *, size: tuple[int, int] | None, has_input: bool, owner: int = -1) -> None:
        """Open a terminal if `size` (rows, columns) is given, and pipes otherwise. Raises `OSError`.

        The child's ends belong to the user `owner`, who can then reopen them as `/dev/stdout`.
        """
        self.child_fds: dict[int, int] = {}
        """The child's ends, keyed by the descriptor number that each gets in the child."""
        self.terminal_path = ""
        """The path of the terminal, or an empty string for pipes. The child must open it to make it its controlling
        terminal.
        """
        parent_fds: dict[int, int] = {}
        try:
            if size is not None:
                parent_fds[0], self.child_fds[0] = os.openpty()
                set_terminal_size(self.child_fds[0], *size)
                self.terminal_path = os.ttyname(self.child_fds[0])
                self.child_fds[1] = os.dup(self.child_fds[0])  # the terminal must stay open while the child reopens it
            else:
                parent_fds[1], self.child_fds[1] = os.pipe()
                parent_fds[2], self.child_fds[2] = os.pipe()
                if has_input:
                    self.child_fds[0], parent_fds[0] = os.pipe()
            for descriptor in self.child_fds.values():
                os.fchown(descriptor, owner, -1)
        except OSError:
            disk.close([*parent_fds.values(), *self.child_fds.values()])
            raise
        self._streams = {number: trio.lowlevel.FdStream(descriptor) for number, descriptor in parent_fds.items()}

    def close_child_ends(self) -> None:
        """Close the parent's copies of the child's ends, so that the output ends when the child has exited."""
        descriptors, self.child_fds = self.child_fds, {}
        disk.close([*descriptors.values()])

    async def copy_output(self, output: Callable[[bytes, bool], Awaitable[object]]) -> None:
        """Call `output` with each chunk and a flag that is True for stderr, until no process has the child's ends open."""

        async def copy_stream(stream: trio.lowlevel.FdStream, *, is_error: bool) -> None:
            while data := await _receive(stream):
                await output(data, is_error)

        async with trio.open_nursery() as nursery:
            for number in (0,) if self.terminal_path else (1, 2):
                nursery.start_soon(partial(copy_stream, self._streams[number], is_error=number == 2))

    async def send(self, data: bytes) -> None:
        """Write to the child's input. The data is dropped if the child has stopped reading."""
        if 0 in self._streams:
            with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                await self._streams[0].send_all(data)

    async def close_input(self) -> None:
        """Close the child's input, unless it is a terminal, where Ctrl-D signals the end of input."""
        if 0 in self._streams and not self.terminal_path:
            await self._streams[0].aclose()

    def resize(self, rows: int, columns: int) -> None:
        """Set the terminal's size, which also signals the child."""
        if self.terminal_path and self._streams[0].fileno() >= 0:
            set_terminal_size(self._streams[0].fileno(), rows, columns)

    def close(self) -> None:
        """Close all descriptors."""
        self.close_child_ends()
        for stream in self._streams.values():
            stream.close()


async def _receive(stream: trio.lowlevel.FdStream) -> bytes:
    try:
        return bytes(await stream.receive_some(READ_CHUNK_BYTES))
    except trio.BrokenResourceError:  # a terminal reports its end as an error
        return b""
