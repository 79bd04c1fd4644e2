"""Looks up a service and connects to it from the network of a container, as a program there would.

The kernel keeps the network in which a socket was made. So only the making happens inside; what waits is done as usual.
"""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager

import trio

from swarm.ports.network.dns_net import PORT
from swarm.ports.storage.disk import opened
from swarm.ports.system.syscalls import enter_network

ANSWER_S = 3.0
ANY_PORT = 9
"""An address of a service leads to its tasks on all ports. Where none listens, the refusal shows that the way is open."""
_HEADER = struct.Struct("!HHHHHH")
_ADDRESS = struct.Struct("!HHLH")
_RECURSION_WANTED = 0x0100
_A, _INTERNET = 1, 1


async def why_not_found(process: int, resolver: str, name: str, number: int) -> str:
    """Why the service `name` gives no answer in the network of this process; empty when it does. It asks
    `resolver`; `number`, of 16 bits, is that of the question."""
    try:
        with _network_of(process):
            asking = trio.socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
            connecting = trio.socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    except OSError:  # the container has just ended, or this process may not enter
        return ""
    with asking, connecting:
        with trio.move_on_after(ANSWER_S):
            try:
                await asking.connect((resolver, PORT))
                await asking.send(_question(name, number))
                address = _first_address(await asking.recv(4096))
            except OSError as error:
                return f"the resolver does not answer: {(error.strerror or str(error)).lower()}"
            if not address:
                return f"{name} is not found"
            with trio.move_on_after(ANSWER_S):
                try:
                    await connecting.connect((address, ANY_PORT))
                except ConnectionRefusedError:
                    pass
                except OSError as error:
                    return f"{address} does not answer: {(error.strerror or str(error)).lower()}"
                return ""
            return f"{address} does not answer"
        return "the resolver does not answer"


@contextmanager
def _network_of(process: int) -> Iterator[None]:
    """Sockets that are made in this block belong to the network of the process. Nothing in it may wait."""
    with opened("/proc/thread-self/ns/net", os.O_RDONLY) as own:
        with opened(f"/proc/{process}/ns/net", os.O_RDONLY) as other:
            enter_network(other)
        try:
            yield
        finally:
            enter_network(own)


def _question(name: str, number: int) -> bytes:
    labels = b"".join(bytes([len(label)]) + label for label in name.encode().split(b"."))
    return _HEADER.pack(number, _RECURSION_WANTED, 1, 0, 0, 0) + labels + b"\0" + struct.pack("!HH", _A, _INTERNET)


def _first_address(reply: bytes) -> str:
    """The first IPv4 address in a reply; empty if it has none."""
    count = _HEADER.unpack_from(reply)[3] if len(reply) >= _HEADER.size else 0
    at = reply.find(b"\0", _HEADER.size) + 5  # behind the question
    for _ in range(count):
        while at < len(reply) and reply[at] and reply[at] < 0xC0:
            at += reply[at] + 1
        at += 2 if at < len(reply) and reply[at] else 1
        if at + _ADDRESS.size > len(reply):
            break
        kind, _, _, size = _ADDRESS.unpack_from(reply, at)
        at += _ADDRESS.size
        if kind == _A and size == 4 and at + size <= len(reply):
            return socket.inet_ntoa(reply[at : at + size])
        at += size
    return ""
