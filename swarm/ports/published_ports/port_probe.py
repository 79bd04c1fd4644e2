"""Finds out whether a program on this host holds a port, without listening or sending anything."""

from __future__ import annotations

import errno
import socket

from swarm.model.specs import Port
from swarm.model.states import PublishMode
from swarm.ports.published_ports.reservations import is_mesh_port_taken

_SOCKET_TYPES = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}


def is_port_taken(port: Port) -> bool:
    """Return True if another socket keeps this host from publishing the port."""
    protocol, address = port.protocol.value, port.address
    if protocol not in _SOCKET_TYPES:
        return False
    if port.mode is PublishMode.INGRESS:  # unlike the engine, the mesh shares port 53 with the host's resolvers
        return is_mesh_port_taken((protocol, port.published))
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, _SOCKET_TYPES[protocol]) as probe:
            # Like any server, ignore the connections of a listener that has gone.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, protocol == "tcp")
            probe.bind((address, port.published))
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False
