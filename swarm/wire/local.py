"""Serves a node's Unix socket, which carries the same batches as a link between nodes, each with a length prefix.

Anyone who can open the socket is an operator, so its mode is set to 0600 before it accepts connections. An existing
socket file with no listener was left by a killed daemon and is replaced. If a listener responds, the socket belongs to
another daemon. If the socket file is deleted, it is recreated.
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
from attrs import evolve

from swarm.ca.identity import LOCAL, Peer
from swarm.ports.network.net import DialError, Transport, TransportClosed
from swarm.ports.system.login_user import get_login_name
from swarm.wire.mux.frames import FrameError, add_length_prefix, pop_prefixed_message

LOCAL_SOCKET_DESCRIPTION = "the local socket"
LISTEN_BACKLOG = 4096
"""The listen backlog of the Unix socket. The kernel caps the value at `net.core.somaxconn`, which is also the backlog
of Docker's socket. Clients that connect without blocking, as Go clients do, are rejected when the backlog is full.
"""
RECEIVE_BUFFER_BYTES = 64 * 1024
SOCKET_CHECK_INTERVAL_S = 5.0
"""Seconds without a new connection after which the listener checks that the socket file still exists."""
SOCKET_PATH_BYTES_MAX = 107
"""The kernel's limit on the path length of a Unix socket."""


class LocalTransport:
    """A connection on the Unix socket, as a `ports.network.net.Transport`."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._buffer = bytearray()
        self._peer = evolve(LOCAL, login_name=find_peer_login_name(stream.socket))

    @property
    def peer(self) -> Peer:
        """The peer, which is always a local operator."""
        return self._peer

    @property
    def remote_address(self) -> str:
        """A description of the local socket."""
        return LOCAL_SOCKET_DESCRIPTION

    async def send(self, data: bytes) -> None:
        try:
            await self._stream.send_all(add_length_prefix(data))
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            raise TransportClosed("the local socket was closed") from None

    async def receive(self) -> bytes:
        try:
            while (message := pop_prefixed_message(self._buffer)) is None:
                self._buffer += await self._receive_some()
        except FrameError as error:
            raise TransportClosed(str(error)) from None
        return message

    async def _receive_some(self) -> bytes:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            if data := await self._stream.receive_some(RECEIVE_BUFFER_BYTES):
                return data
        raise TransportClosed("the local socket was closed")

    async def aclose(self) -> None:
        """Close the connection. The other side can still read what was sent."""
        await self._stream.aclose()


def find_peer_login_name(connection: trio.socket.SocketType) -> str:
    """Return the login name of the process at the other end of a Unix socket. Return an empty string if the user is
    root or is unknown.
    """
    if not hasattr(socket, "SO_PEERCRED"):  # a remote client also runs on systems other than Linux
        return ""
    try:
        credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i"))
    except OSError:
        return ""
    process, user_id, _ = struct.unpack("3i", credentials)
    return get_login_name(process, user_id)


class LocalListener(Protocol):
    """A listener for connections from local operators."""

    async def accept(self) -> Transport:
        """Return the next connection. Raises `OSError` if this process lacks the resources to accept one."""
        ...


class SocketListener:
    """The Unix socket as a `LocalListener`."""

    def __init__(self, listener: RebindingListener) -> None:
        self._listener = listener

    async def accept(self) -> Transport:
        return LocalTransport(await self._listener.accept())


class RebindingListener(trio.abc.Listener[trio.SocketStream]):
    """A Unix socket listener that binds its path again if the file is deleted, for example by a cleanup job."""

    def __init__(self, path: str, group: str) -> None:
        self._path = path
        self._group = group
        self._listener = _bind_unix_socket(path, group)

    async def accept(self) -> trio.SocketStream:
        """Return the next connection."""
        while True:
            with trio.move_on_after(SOCKET_CHECK_INTERVAL_S):
                return await self._listener.accept()
            self._rebind_if_deleted()

    def _rebind_if_deleted(self) -> None:
        if os.path.lexists(self._path):
            return
        with suppress(DialError):  # the parent directory was deleted too
            before, self._listener = self._listener, _bind_unix_socket(self._path, self._group)
            before.socket.close()

    async def aclose(self) -> None:
        """Stop accepting connections."""
        self.close()

    def close(self) -> None:
        """Stop accepting connections. Unlike `aclose`, this is synchronous and cannot be canceled."""
        self._listener.socket.close()


@asynccontextmanager
async def open_local_listener(path: str) -> AsyncIterator[LocalListener]:
    """Listen like `listen_local`, but yield a listener that accepts transports."""
    async with listen_local(path) as listener:
        yield SocketListener(listener)


@asynccontextmanager
async def listen_local(path: str, group: str = "", option: str = "--state-dir") -> AsyncIterator[RebindingListener]:
    """Listen on the Unix socket at `path`, and remove the file on exit.

    The mode is 0600, or 0660 if `group` (a name or an ID) is given. Raises `DialError` if another daemon is listening
    there or the path is unusable. `option` is the flag that the error suggests for choosing another path.
    """
    if len(os.fsencode(path)) > SOCKET_PATH_BYTES_MAX:
        raise DialError(
            f"the socket path {path} is longer than {SOCKET_PATH_BYTES_MAX} bytes; choose a shorter {option}"
        )
    await _remove_stale_socket(path, option)
    listener = RebindingListener(path, group)
    try:
        yield listener
    finally:
        listener.close()
        _unlink_socket_file(path)


def _bind_unix_socket(path: str, group: str) -> trio.SocketListener:
    plain = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        plain.bind(path)
        os.chmod(path, stat.S_IRUSR | stat.S_IWUSR)  # no client can connect before listen()
        if group:
            shutil.chown(path, group=int(group) if group.isdecimal() else group)
            os.chmod(path, stat.S_IRUSR | stat.S_IWUSR | stat.S_IRGRP | stat.S_IWGRP)
        plain.listen(LISTEN_BACKLOG)
    except LookupError:
        plain.close()
        _unlink_socket_file(path)
        raise DialError(f"cannot open the local socket {path}: this host has no group {group}") from None
    except OSError as error:
        plain.close()
        reason = error.strerror
        if group and error.errno in (errno.EPERM, errno.EINVAL):  # from chown; the user namespace may lack the group
            _unlink_socket_file(path)
            reason = f"only root and members of the group {group} can assign the socket to that group"
        raise DialError(f"cannot open the local socket {path}: {reason}") from error
    return trio.SocketListener(trio.socket.from_stdlib_socket(plain))


def _unlink_socket_file(path: str) -> None:
    with suppress(FileNotFoundError):
        os.unlink(path)


async def _remove_stale_socket(path: str, option: str) -> None:
    try:
        if not stat.S_ISSOCK(os.lstat(path).st_mode):
            raise DialError(f"cannot open the local socket {path}: the file exists and is not a socket")
        stream = await trio.open_unix_socket(path)
    except FileNotFoundError:
        return
    except OSError as error:
        if error.errno != errno.ECONNREFUSED:
            raise DialError(f"cannot open the local socket {path}: {error.strerror}") from error
        # The connection was refused, so no daemon is listening and the file is stale.
        _unlink_socket_file(path)
    else:
        await stream.aclose()
        socket_owner = "another swarm daemon" if option == "--state-dir" else "another program"
        raise DialError(f"{socket_owner} is already listening on {path}; stop it first, or choose another {option}")
