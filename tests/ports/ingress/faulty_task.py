"""A task that fails at the moment that a request's path names, such as `/mid-body/reset/ANYTHING`."""

from __future__ import annotations

import socket
import struct
import time
from collections import Counter
from collections.abc import Callable
from enum import StrEnum

import h2.config
import h2.connection
import h2.events

from tests.ports.ingress.rig import Server


class Moment(StrEnum):
    """The point in an exchange at which the task fails."""

    BEFORE_READING = "before-reading"
    MID_UPLOAD = "mid-upload"
    BEFORE_HEADERS = "before-headers"
    MID_HEADERS = "mid-headers"
    MID_BODY = "mid-body"


_PAUSE_S = 0.02
"""The time for the proxy to fill its buffers, or to pass on a part of a response. The outcome must not depend on it."""


class FaultyTask(Server):
    """Fails if the path begins with a `Moment`, and answers all other requests with an empty page."""

    def __init__(self, port: int, *, is_h2c: bool = False) -> None:
        self.runs: Counter[str] = Counter()
        """The number of requests for each path."""
        self.reused: set[str] = set()
        """The paths that were not the first on their connection."""
        super().__init__(port, is_h2c=is_h2c)

    def _record(self, path: str, connection: socket.socket, is_first: bool) -> str:
        self.runs[path] += 1
        if not is_first:
            self.reused.add(path)
        if "/reset/" in path:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        return path.split("/")[1]

    def _serve_http(self, connection: socket.socket, _describe: Callable[..., bytes]) -> None:
        is_first = True
        while head := connection.recv(4096, socket.MSG_PEEK).partition(b"\r\n\r\n")[0]:
            moment, is_first = self._record(head.split()[1].decode(), connection, is_first), False
            if moment == Moment.BEFORE_READING:
                return
            connection.recv(len(head) + 4)
            if moment == Moment.MID_UPLOAD:
                time.sleep(_PAUSE_S)
                return
            remaining = int(head.partition(b"content-length: ")[2].partition(b"\r")[0] or 0)
            while remaining and (data := connection.recv(remaining)):
                remaining -= len(data)
            if moment == Moment.MID_HEADERS:
                connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Le")
            if moment == Moment.MID_BODY:
                connection.sendall(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\npart\r\n")
            if moment in list(Moment):
                time.sleep(_PAUSE_S if "/slowly/" in head.decode() else 0)
                return
            connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: 0\r\n\r\n")

    def _serve_h2c(self, connection: socket.socket, _describe: Callable[..., bytes]) -> None:
        peer = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False, header_encoding="utf-8"))
        peer.initiate_connection()
        connection.sendall(peer.data_to_send())
        while data := connection.recv(65536):
            for event in peer.receive_data(data):
                if isinstance(event, h2.events.RequestReceived):
                    path = dict(event.headers)[":path"]
                    moment = self._record(path, connection, event.stream_id == 1)
                    if moment in (Moment.BEFORE_READING, Moment.MID_UPLOAD):
                        time.sleep(_PAUSE_S if moment == Moment.MID_UPLOAD else 0)
                        return
                elif isinstance(event, h2.events.DataReceived):
                    peer.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                elif isinstance(event, h2.events.StreamEnded):
                    connection.sendall(peer.data_to_send())
                    headers = [(":status", "200"), ("content-type", "text/html")]
                    peer.send_headers(event.stream_id, headers, end_stream=moment not in list(Moment))
                    if moment == Moment.MID_HEADERS:
                        connection.sendall(peer.data_to_send()[:-2])
                    if moment == Moment.MID_BODY:
                        peer.send_data(event.stream_id, b"part")
                        connection.sendall(peer.data_to_send())
                    if moment in list(Moment):
                        time.sleep(_PAUSE_S if "/slowly/" in path else 0)
                        return
            connection.sendall(peer.data_to_send())
