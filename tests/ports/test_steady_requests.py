"""Tests the counting of client requests to a published port, over real connections on loopback."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from swarm.ports.network.port_monitor import MonitoredPort, monitor_ports

pytestmark = pytest.mark.integration


@contextmanager
def server(answer: bytes) -> Iterator[int]:
    """Run a server that sends `answer` on each connection and then closes it. Yield its port."""
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def serve() -> None:
            while True:
                try:
                    connection, _ = listener.accept()
                except OSError:
                    return
                with connection:
                    connection.recv(1000)
                    connection.sendall(answer)

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        yield listener.getsockname()[1]
        listener.shutdown(socket.SHUT_RDWR)
        thread.join()


def test_probe_distinguishes_response_from_bare_connection() -> None:
    with server(b"HTTP/1.0 200 OK\r\n\r\n") as port:
        assert MonitoredPort("web", "127.0.0.1", port).try_request()
    with server(b"") as port:
        assert not MonitoredPort("db", "127.0.0.1", port).try_request()
        assert MonitoredPort("db", "127.0.0.1", port, speaks=False).try_request()


def test_failed_requests_are_counted_throughout_outage() -> None:
    with server(b"x") as port:
        asked = MonitoredPort("web", "127.0.0.1", port)
        asked.probe()
    asked.probe()
    asked.probe()
    assert (asked.requests, asked.failed) == (3, 2) and asked.longest_s > 0
    with monitor_ports([asked]):
        while asked.requests < 5:
            pass
    assert asked.failed == asked.requests - 1
