"""What clients of a published port notice: counted requests, over real connections on loopback."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from swarm.ports.network.port_monitor import Asked, asking

pytestmark = pytest.mark.integration


@contextmanager
def server(answer: bytes) -> Iterator[int]:
    """Answers each connection so, and closes it."""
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


def test_answers_are_told_from_connections_alone() -> None:
    with server(b"HTTP/1.0 200 OK\r\n\r\n") as port:
        assert Asked("web", "127.0.0.1", port).succeeds()
    with server(b"") as port:
        assert not Asked("db", "127.0.0.1", port).succeeds()
        assert Asked("db", "127.0.0.1", port, speaks=False).succeeds()


def test_failures_are_counted_as_long_as_they_last() -> None:
    with server(b"x") as port:
        asked = Asked("web", "127.0.0.1", port)
        asked.ask()
    asked.ask()
    asked.ask()
    assert (asked.requests, asked.failed) == (3, 2) and asked.longest_s > 0
    with asking([asked]):
        while asked.requests < 5:
            pass
    assert asked.failed == asked.requests - 1
