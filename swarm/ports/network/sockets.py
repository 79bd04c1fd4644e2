"""Provides socket helpers that open datagram sockets and check whether a server is listening on an address. The check
lets callers avoid loading a client library when there is no server.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TypeAlias
from urllib.parse import urlsplit

OpenSocket: TypeAlias = Callable[[int, int], socket.socket]
"""A function that creates a datagram socket for an address family and a protocol (or 0)."""
CONNECT_TIMEOUT_S = 2.0
_PEER_CREDENTIALS = struct.Struct("3i")
"""The SO_PEERCRED structure: process, user and group ID (see unix(7))."""
PERMISSION_DENIED_MESSAGE = "permission denied"
"""The error text for a socket that this user is not allowed to connect to. A server may still be listening on the socket."""


def open_datagram_socket(family: int, protocol: int) -> socket.socket:
    """Open a datagram socket in this process's network namespace."""
    return socket.socket(family, socket.SOCK_DGRAM, protocol)


@contextmanager
def close_on_error(sock: socket.socket) -> Iterator[socket.socket]:
    """Close a new socket if the block that sets it up raises `OSError`, and leave it open otherwise."""
    try:
        yield sock
    except OSError:
        sock.close()
        raise


def get_listener_pid(address: str) -> int:
    """Return the ID of the process that listens on `unix:///PATH`, or 0 if there is none or this process cannot see it."""
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
            probe.settimeout(CONNECT_TIMEOUT_S)
            probe.connect(urlsplit(address).path)
            credentials = probe.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER_CREDENTIALS.size)
    except OSError:
        return 0
    process: int = _PEER_CREDENTIALS.unpack(credentials)[0]
    return process


def probe_socket_address(address: str) -> str:
    """Try to connect to `unix:///path` or `tcp://host:port`. Return the reason if that fails, or "" if it succeeds.
    Blocks briefly.
    """
    try:
        parts = urlsplit(address)
        if parts.scheme == "unix":
            with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
                probe.settimeout(CONNECT_TIMEOUT_S)
                probe.connect(parts.path)
            return ""
        if parts.scheme in ("tcp", "http", "https") and parts.hostname and parts.port:
            socket.create_connection((parts.hostname, parts.port), CONNECT_TIMEOUT_S).close()
            return ""
    except FileNotFoundError:
        return "there is no such socket"
    except PermissionError:
        return PERMISSION_DENIED_MESSAGE
    except OSError as error:
        return (error.strerror or str(error)).lower()
    except ValueError as error:
        return str(error)
    return "the address must be unix:///PATH or tcp://HOST:PORT"
