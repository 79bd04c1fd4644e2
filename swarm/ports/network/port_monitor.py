"""Asks published ports for something again and again, and counts what fails: what their clients notice of a drill."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from attrs import define, field

from swarm.ports.clock import monotonic_seconds

PAUSE_S = 0.1
ANSWER_S = 2.0
"""A slower answer counts as a failure."""
_REQUEST = "GET / HTTP/1.0\r\nHost: {host}\r\nUser-Agent: swarm drill\r\n\r\n"


@define
class Asked:
    """One port, asked through one machine."""

    name: str
    """The service, and the port: `web:80`."""
    host: str
    port: int
    speaks: bool = True
    """Whether it answers HTTP. Others are only connected to."""
    requests: int = 0
    failed: int = 0
    longest_s: float = 0.0
    """The longest time without a success."""
    _good_at: float = field(factory=monotonic_seconds)

    def ask(self) -> None:
        """Send one request, and count it."""
        self.requests += 1
        if self.succeeds():
            self._good_at = monotonic_seconds()
        else:
            self.failed += 1
            self.longest_s = max(self.longest_s, monotonic_seconds() - self._good_at)

    def succeeds(self) -> bool:
        """Whether a request is answered."""
        try:
            with socket.create_connection((self.host, self.port), ANSWER_S) as connection:
                if not self.speaks:
                    return True
                connection.sendall(_REQUEST.format(host=self.host).encode())
                return bool(connection.recv(1))
        except OSError:
            return False


@contextmanager
def asking(ports: Sequence[Asked]) -> Iterator[None]:
    """Ask each of them as long as the context lasts."""
    over = threading.Event()

    def run(port: Asked) -> None:
        while not over.wait(PAUSE_S):
            port.ask()

    threads = [threading.Thread(target=run, args=(port,), daemon=True) for port in ports]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        over.set()
        for thread in threads:
            thread.join()
