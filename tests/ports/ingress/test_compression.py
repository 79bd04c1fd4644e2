"""Tests which responses the real HAProxy compresses."""

from __future__ import annotations

import gzip
import http.client
import socket
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler

import pytest

from swarm.plan.ingress.proxy_state import RouteTarget
from tests.ports.ingress.rig import TIMEOUT_S, Rig, Server, fetch, make_site

pytestmark = pytest.mark.needs("netns", "haproxy")

BODY = b"data: compressible\n\n" * 200
GZIP = {"Accept-Encoding": "gzip, br"}


class FileServer(Server):
    """Sends `BODY` with the request's `Type`. For the path /z/open, it announces more, and closes once `ended` is set."""

    def __init__(self, port: int, *, is_h2c: bool = False) -> None:
        self.ended = threading.Event()
        super().__init__(port, is_h2c=is_h2c)

    def _serve_http(self, connection: socket.socket, describe: Callable[..., bytes]) -> None:
        ended = self.ended

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                is_open = self.path == "/z/open"
                head = f"HTTP/1.1 200 \r\nContent-Type: {self.headers['Type'] or 'text/html'}\r\nConnection: close\r\n"
                head += f"Accept-Ranges: bytes\r\nContent-Length: {len(BODY) + is_open}\r\n\r\n"
                connection.sendall(head.encode() + BODY)
                ended.wait(TIMEOUT_S if is_open else 0)

        Handler(connection, ("", 0), None)


@pytest.fixture
def server(rig: Rig) -> FileServer:
    rig.apply(make_site("a.test", 61001, RouteTarget("/z", 61001, compresses=True)))
    return rig.serve(61001, kind=FileServer)


def open_response(media_type: str) -> http.client.HTTPResponse:
    connection = http.client.HTTPConnection("127.0.0.1", 80, TIMEOUT_S)
    connection.request("GET", "/z/open", headers={"Host": "a.test", "Type": media_type, "Connection": "close", **GZIP})
    return connection.getresponse()


def test_only_text_on_a_route_that_opts_in_is_compressed(server: FileServer) -> None:
    reply = fetch("a.test", "/z", GZIP)
    assert gzip.decompress(reply.body) == BODY
    assert (reply.headers["Vary"], reply.headers["Accept-Ranges"]) == ("Accept-Encoding", None)
    for path, headers in (
        ("/", GZIP),
        ("/z", {}),
        ("/z", GZIP | {"Range": "bytes=0-"}),
        ("/z", GZIP | {"Type": "a/b"}),
    ):
        reply = fetch("a.test", path, headers)
        assert (reply.body, reply.headers["Accept-Ranges"]) == (BODY, "bytes")


def test_events_arrive_while_their_stream_is_open(server: FileServer) -> None:
    with open_response("text/event-stream") as response:
        assert response.read(len(BODY)) == BODY
        server.ended.set()


def test_compression_does_not_hide_a_truncated_response(server: FileServer) -> None:
    with open_response("text/html") as response:
        assert response.headers["Content-Encoding"] == "gzip"
        server.ended.set()
        with pytest.raises((http.client.IncompleteRead, ConnectionError)):
            response.read()
