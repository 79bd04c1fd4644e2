"""Passes an open file descriptor to another process on this host over an abstract Unix socket.

The socket's name is random, and the receiver checks the peer's credentials. The name does not exist in other network
namespaces, so a sender there gets an error.
"""

from __future__ import annotations

import os
import socket
import struct

_PEER_CREDENTIALS = struct.Struct("3i")
_SOCKET_NAME_PREFIX = "\0swarm-"


class DescriptorInbox:
    """A named abstract Unix socket that receives one file descriptor."""

    def __init__(self, name: str) -> None:
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._socket.bind(_SOCKET_NAME_PREFIX + name)
        self._socket.listen(1)

    def receive(self) -> int:
        """Accept a connection and return the descriptor that it sends. Raise `OSError` unless the peer is root or the
        current user.
        """
        connection, _ = self._socket.accept()
        with connection:
            credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER_CREDENTIALS.size)
            if _PEER_CREDENTIALS.unpack(credentials)[1] not in (0, os.geteuid()):
                raise PermissionError("the file descriptor was sent by another user's process")
            return socket.recv_fds(connection, 1, 1)[1][0]

    def __enter__(self) -> DescriptorInbox:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()


def send_descriptor(name: str, descriptor: int) -> bool:
    """Send a descriptor to the named inbox without blocking. Return False if there is no such inbox."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
        connection.setblocking(False)
        try:
            connection.connect(_SOCKET_NAME_PREFIX + name)
            socket.send_fds(connection, [b"."], [descriptor])
        except OSError:
            return False
    return True
