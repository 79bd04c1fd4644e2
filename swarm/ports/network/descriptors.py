"""Hands an open descriptor to another process of this machine, over a socket without a file.

Its name is random, and the receiver asks the kernel who has connected. In another network namespace there is no such name,
and the sender learns that.
"""

from __future__ import annotations

import os
import socket
import struct

_CREDENTIALS = struct.Struct("3i")
_PREFIX = "\0swarm-"


class DescriptorInbox:
    """Receives one descriptor under a name."""

    def __init__(self, name: str) -> None:
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._socket.bind(_PREFIX + name)
        self._socket.listen(1)

    def take(self) -> int:
        """The descriptor that was sent. Raises `OSError` if it did not come from root or from this user."""
        connection, _ = self._socket.accept()
        with connection:
            credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
            if _CREDENTIALS.unpack(credentials)[1] not in (0, os.geteuid()):
                raise PermissionError("another user has connected")
            return socket.recv_fds(connection, 1, 1)[1][0]

    def __enter__(self) -> DescriptorInbox:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()


def send_descriptor(name: str, descriptor: int) -> bool:
    """Send a descriptor to the inbox of this name. Does not wait. False when there is none."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
        connection.setblocking(False)
        try:
            connection.connect(_PREFIX + name)
            socket.send_fds(connection, [b"."], [descriptor])
        except OSError:
            return False
    return True
