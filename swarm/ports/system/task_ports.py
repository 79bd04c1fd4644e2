"""Opens TCP connections, optionally from inside another network namespace.

A socket stays in the namespace in which it was created, so this thread is there only for that one system call.
"""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager

import trio

from swarm.ports.storage.disk import open_descriptor
from swarm.ports.system.syscalls import enter_netns

CONNECT_TIMEOUT_S = 5.0
"""Seconds to wait for each address. A local listener responds at once unless its backlog is full."""


async def connect_to_first(addresses: Sequence[str], port: int, netns: int | None = None) -> trio.SocketStream:
    """Return a connection to the first IP address that accepts it. If none does, raise the first address's `OSError`."""
    errors: list[OSError] = []
    for address in addresses:
        try:
            return await _connect(address, port, netns)
        except OSError as error:
            errors.append(error)
    raise errors[0]


def can_enter_netns(netns: int) -> bool:
    """Return whether this process has the privileges to enter the network namespace with this descriptor."""
    try:
        with _use_netns(netns):
            return True
    except PermissionError:
        return False


async def _connect(address: str, port: int, netns: int | None) -> trio.SocketStream:
    with _use_netns(netns):
        connection = trio.socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
    with ExitStack() as cleanup:
        cleanup.callback(connection.close)
        with trio.move_on_after(CONNECT_TIMEOUT_S):
            await connection.connect((address, port))
            cleanup.pop_all()
            return trio.SocketStream(connection)
    raise OSError(errno.ETIMEDOUT, os.strerror(errno.ETIMEDOUT))


@contextmanager
def _use_netns(netns: int | None) -> Iterator[None]:
    """Run the block in a network namespace. The block must not await, or other trio tasks would run there too."""
    if netns is None:
        yield
        return
    with open_descriptor("/proc/thread-self/ns/net", os.O_RDONLY) as own_netns:
        # Returning can need more privileges than entering. Find that out now, and not while stuck in the container.
        enter_netns(own_netns)
        enter_netns(netns)
        try:
            yield
        finally:
            enter_netns(own_netns)
