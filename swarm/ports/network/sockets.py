"""Checks whether a program listens at an address, before a library is loaded to talk to it. Opens datagram sockets."""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TypeAlias
from urllib.parse import urlsplit

OpenSocket: TypeAlias = Callable[[int, int], socket.socket]
"""Makes a datagram socket of an address family, with a protocol or 0."""
CONNECT_TIMEOUT_S = 2.0
_CREDENTIALS = struct.Struct("3i")
"""Process, user and group (unix(7), SO_PEERCRED)."""
NOT_PERMITTED = "permission denied"
"""A program may well listen there, but this user may not connect."""


def open_datagram_socket(family: int, protocol: int) -> socket.socket:
    """A socket in this process's network namespace."""
    return socket.socket(family, socket.SOCK_DGRAM, protocol)


@contextmanager
def closed_on_error(made: socket.socket) -> Iterator[socket.socket]:
    """For setting up a new socket: it stays open after the block, unless that raises `OSError`."""
    try:
        yield made
    except OSError:
        made.close()
        raise


def listening_process(address: str) -> int:
    """The ID of the process that listens at `unix:///PATH`. 0 when there is none, or this process cannot see it."""
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
            probe.settimeout(CONNECT_TIMEOUT_S)
            probe.connect(urlsplit(address).path)
            credentials = probe.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    except OSError:
        return 0
    process: int = _CREDENTIALS.unpack(credentials)[0]
    return process


def why_nobody_answers(address: str) -> str:
    """Why nothing accepts connections at `unix:///path` or `tcp://host:port`; empty when something does. Blocks
    briefly."""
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
        return NOT_PERMITTED
    except OSError as error:
        return (error.strerror or str(error)).lower()
    except ValueError as error:
        return str(error)
    return "it is neither unix:///PATH nor tcp://HOST:PORT"
