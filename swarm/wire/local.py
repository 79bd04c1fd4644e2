"""A node's unix socket. It carries the same batches as a link between nodes, each preceded by its length.

Every user who can open the socket is an operator, so its mode is 0600 before the first connection can be made. If no
daemon answers at an existing socket file, a killed daemon has left it, and it is replaced. If one answers, the socket
belongs to another daemon. A file that somebody deletes is made again.
"""

from __future__ import annotations

import errno
import os
import shutil
import socket
import stat
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Protocol

import trio

from swarm.ca.identity import LOCAL, Peer
from swarm.ports.network.net import DialError, Transport, TransportClosed
from swarm.ports.system.login_user import login_of
from swarm.wire.mux.frames import MESSAGE_BYTES_MAX

LENGTH_BYTES = 4
LOCAL_SOCKET = "the local socket"
LOCAL_SOCKET_OF = "the local socket of "
"""Before the name of a person. The history of services shows it."""
BACKLOG = 4096
"""Connections that wait to be accepted. The kernel lowers it to `net.core.somaxconn`, which is what Docker's socket has. Clients
that connect without blocking, as Go's do, are turned away when it is full."""
RECEIVE_BYTES = 64 * 1024
CHECK_S = 5.0
"""Seconds without a connection after which the socket's file is looked for."""
PATH_BYTES_MAX = 107
"""The kernel's limit for the path of a unix socket."""


class LocalTransport:
    """One connection of the unix socket, as a `ports.network.net.Transport`."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._buffer = bytearray()
        self._person = find_login(stream.socket)

    @property
    def peer(self) -> Peer:
        """Always an operator of this machine."""
        return LOCAL

    @property
    def remote_address(self) -> str:
        """Names the person at the other end, unless that is root."""
        return f"{LOCAL_SOCKET_OF}{self._person}" if self._person else LOCAL_SOCKET

    async def send(self, data: bytes) -> None:
        try:
            await self._stream.send_all(len(data).to_bytes(LENGTH_BYTES, "big") + data)
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            raise TransportClosed("the local socket was closed") from None

    async def receive(self) -> bytes:
        size = int.from_bytes(await self._take(LENGTH_BYTES), "big")
        if size > MESSAGE_BYTES_MAX:
            raise TransportClosed(f"a message of {size} bytes, more than {MESSAGE_BYTES_MAX}")
        return await self._take(size)

    async def _take(self, size: int) -> bytes:
        buffer = self._buffer
        while len(buffer) < size:
            try:
                data = await self._stream.receive_some(RECEIVE_BYTES)
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                data = b""
            if not data:
                raise TransportClosed("the local socket was closed")
            buffer += data
        taken = bytes(buffer[:size])
        del buffer[:size]
        return taken

    async def aclose(self) -> None:
        """Close the connection. The other side can still read what was sent."""
        await self._stream.aclose()


def find_login(connection: trio.socket.SocketType) -> str:
    """Return the login of the process at the other end of a Unix socket; empty for root, or if it is unknown."""
    if not hasattr(socket, "SO_PEERCRED"):  # the client's relay also runs on systems other than Linux
        return ""
    try:
        credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i"))
    except OSError:
        return ""
    process, user_id, _ = struct.unpack("3i", credentials)
    return login_of(process, user_id)


class LocalListener(Protocol):
    """Accepts connections from operators of this machine."""

    async def accept(self) -> Transport:
        """The next connection. Raises `OSError` while this process has no room for one."""
        ...


class SocketListener:
    """The unix socket as a `LocalListener`."""

    def __init__(self, listener: LastingListener) -> None:
        self._listener = listener

    async def accept(self) -> Transport:
        return LocalTransport(await self._listener.accept())


class LastingListener(trio.abc.Listener[trio.SocketStream]):
    """Listens at a path, and anew there after somebody has deleted the file, as programs do that clean up."""

    def __init__(self, path: str, group: str) -> None:
        self._path = path
        self._group = group
        self._listener = _bind(path, group)

    async def accept(self) -> trio.SocketStream:
        """The next connection."""
        while True:
            with trio.move_on_after(CHECK_S):
                return await self._listener.accept()
            self._bind_again()

    def _bind_again(self) -> None:
        if os.path.lexists(self._path):
            return
        with suppress(DialError):  # its directory is gone, too
            before, self._listener = self._listener, _bind(self._path, self._group)
            before.socket.close()

    async def aclose(self) -> None:
        """Accept no more."""
        self.close()

    def close(self) -> None:
        """The same without a chance to be cancelled in between."""
        self._listener.socket.close()


@asynccontextmanager
async def open_socket(path: str) -> AsyncIterator[LocalListener]:
    """As `listen_local`, with a listener that accepts transports."""
    async with listen_local(path) as listener:
        yield SocketListener(listener)


@asynccontextmanager
async def listen_local(path: str, group: str = "", option: str = "--state-dir") -> AsyncIterator[LastingListener]:
    """The unix socket at `path`. Leaving the context removes the file.

    Its mode is 0600, or 0660 for a group, which is a name or an id. Raises `DialError` when another daemon answers there,
    or the path cannot be used; `option` is where the operator can choose another one.
    """
    if len(os.fsencode(path)) > PATH_BYTES_MAX:
        raise DialError(f"the socket path {path} is longer than {PATH_BYTES_MAX} bytes; choose a shorter {option}")
    await _remove_stale(path, option)
    listener = LastingListener(path, group)
    try:
        yield listener
    finally:
        listener.close()
        _unlink(path)


def _bind(path: str, group: str) -> trio.SocketListener:
    plain = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        plain.bind(path)
        os.chmod(path, stat.S_IRUSR | stat.S_IWUSR)  # no client can connect before listen()
        if group:
            shutil.chown(path, group=int(group) if group.isdecimal() else group)
            os.chmod(path, stat.S_IRUSR | stat.S_IWUSR | stat.S_IRGRP | stat.S_IWGRP)
        plain.listen(BACKLOG)
    except LookupError:
        plain.close()
        _unlink(path)
        raise DialError(f"cannot open the local socket {path}: this machine has no group {group}") from None
    except OSError as error:
        plain.close()
        why = error.strerror
        if group and error.errno in (errno.EPERM, errno.EINVAL):  # from chown; the user namespace may lack the group
            _unlink(path)
            why = f"only root and members of the group {group} can give it to that group"
        raise DialError(f"cannot open the local socket {path}: {why}") from error
    return trio.SocketListener(trio.socket.from_stdlib_socket(plain))


def _unlink(path: str) -> None:
    with suppress(FileNotFoundError):
        os.unlink(path)


async def _remove_stale(path: str, option: str) -> None:
    try:
        if not stat.S_ISSOCK(os.lstat(path).st_mode):
            raise DialError(f"cannot open the local socket {path}: a file that is not a socket is in its place")
        stream = await trio.open_unix_socket(path)
    except FileNotFoundError:
        return
    except OSError as error:
        if error.errno != errno.ECONNREFUSED:
            raise DialError(f"cannot open the local socket {path}: {error.strerror}") from error
        _unlink(path)
    else:
        await stream.aclose()
        other = "another swarm daemon" if option == "--state-dir" else "another program"
        raise DialError(f"{other} answers at {path}; stop it first, or choose another {option}")
