"""A low-overhead client for one manager, like the etcd client: blocking I/O, one TLS WebSocket and hand-built frames.

The client performs the handshakes and sends Hello. After that it only opens calls and waits for their end frames.
"""

from __future__ import annotations

import itertools
import socket
import time
from collections.abc import Callable, Sequence

import msgpack
from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, Request
from wsproto.frame_protocol import FrameProtocol

from swarm.ca.credentials import Credentials
from swarm.runtime.errors import ErrorCode
from swarm.wire.addresses import WEBSOCKET_PATH
from swarm.wire.mux.frames import ASK, END, FAIL, HELLO, MESSAGE_BYTES_MAX, OPEN, PING, VERSION
from swarm.wire.registry import Lane
from swarm.wire.websocket.frames import FrameParser
from swarm.wire.websocket.tls import make_client_context

READ_BYTES = 256 * 1024
ASK_S = 120.0


class NotLeaderError(RuntimeError):
    """Raised when the manager is not the leader, or not yet."""


class Client:
    """A single connection to a manager, with any number of calls in flight."""

    def __init__(self, address: str, credentials: Credentials) -> None:
        host, port = address.split(":")
        plain = socket.create_connection((host, int(port)))
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket = make_client_context(credentials, anonymous=False).wrap_socket(plain)
        self._frames = FrameProtocol(True, [])
        self._splitter = FrameParser(from_client=False, limit=MESSAGE_BYTES_MAX)
        self._next = 1
        self._upgrade(address)
        self._send([(HELLO, VERSION, f"bench-{time.monotonic_ns()}", Lane.CALLS.value)])

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()

    def run(self, tag: str, bodies: Sequence[bytes], in_flight: int, is_over: Callable[[int], bool]) -> list[float]:
        """Keep `in_flight` requests in flight, cycling through `bodies`, until `is_over(reply_count)` is true. Return
        the latency of each request in seconds.
        """
        under_way: dict[int, float] = {}
        latencies: list[float] = []
        body, room, over = itertools.cycle(bodies), in_flight, False
        while not over or under_way:
            if room and not over:
                opened = []
                for _ in range(room):
                    under_way[self._next] = time.perf_counter()
                    opened.append((OPEN, self._next, ASK, tag, next(body), ASK_S))
                    self._next += 2
                self._send(opened)
                room = 0
            for call in self._ended():
                latencies.append(time.perf_counter() - under_way.pop(call))
                room += 1
            over = over or is_over(len(latencies))
        return latencies

    def _send(self, frames: list[tuple[object, ...]]) -> None:
        self._socket.sendall(self._frames.send_data(msgpack.packb(frames)))

    def _ended(self) -> list[int]:
        """Read the available data and return the IDs of the calls that it completes."""
        self._splitter.feed(self._read())
        ended = []
        while self._splitter.messages:
            for frame in msgpack.unpackb(self._splitter.messages.popleft()):
                if frame[0] == END:
                    ended.append(frame[1])
                elif frame[0] == PING and not frame[2]:
                    self._send([(PING, frame[1], True)])
                elif frame[0] == FAIL:
                    kind = NotLeaderError if frame[2] in (ErrorCode.NOT_LEADER, ErrorCode.UNAVAILABLE) else RuntimeError
                    raise kind(f"refused: {frame[3]}")
        return ended

    def _read(self) -> bytes:
        data = self._socket.recv(READ_BYTES)
        if not data:
            raise RuntimeError("the manager hung up")
        return data

    def _upgrade(self, address: str) -> None:
        """Perform the WebSocket handshake. The server sends nothing more until it receives our Hello."""
        library = WSConnection(ConnectionType.CLIENT)
        self._socket.sendall(library.send(Request(host=address, target=WEBSOCKET_PATH)))
        while True:
            library.receive_data(self._read())
            for event in library.events():
                if not isinstance(event, AcceptConnection):
                    raise RuntimeError(f"no websocket: {event}")
                return
