"""Finds out whether a program on this host holds a port, without listening or sending anything."""

from __future__ import annotations

import errno
import socket

_SOCKET_TYPES = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}


def is_port_in_use(protocol: str, address: str, port: int) -> bool:
    """Return True if binding the port fails because another socket has it. An empty address means all IPv4 addresses."""
    if protocol not in _SOCKET_TYPES:
        return False
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, _SOCKET_TYPES[protocol]) as probe:
            # Like any server, ignore the connections of a listener that has gone.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, protocol == "tcp")
            probe.bind((address, port))
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False
