"""Sends a steady stream of requests to published ports and counts the failures, to measure what clients experience
during a drill.
"""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from attrs import define, field

from swarm.ports.clock import monotonic_seconds

REQUEST_INTERVAL_S = 0.1
REQUEST_TIMEOUT_S = 2.0
"""Seconds after which a request is counted as failed."""
_HTTP_REQUEST_TEMPLATE = "GET / HTTP/1.0\r\nHost: {host}\r\nUser-Agent: swarm drill\r\n\r\n"


@define
class MonitoredPort:
    """A published port that is monitored through one host, with its request counters."""

    name: str
    """The service name and port, such as `web:80`."""
    host: str
    port: int
    speaks: bool = True
    """True if the port speaks HTTP. Other ports are only tested by connecting."""
    requests: int = 0
    failed: int = 0
    longest_s: float = 0.0
    """The longest interval without a successful request."""
    _good_at: float = field(factory=monotonic_seconds)

    def probe(self) -> None:
        """Send one request and update the counters."""
        self.requests += 1
        if self.try_request():
            self._good_at = monotonic_seconds()
        else:
            self.failed += 1
            self.longest_s = max(self.longest_s, monotonic_seconds() - self._good_at)

    def try_request(self) -> bool:
        """Send one request and return True if it gets a response."""
        try:
            with socket.create_connection((self.host, self.port), REQUEST_TIMEOUT_S) as connection:
                if not self.speaks:
                    return True
                connection.sendall(_HTTP_REQUEST_TEMPLATE.format(host=self.host).encode())
                return bool(connection.recv(1))
        except OSError:
            return False


@contextmanager
def monitor_ports(ports: Sequence[MonitoredPort]) -> Iterator[None]:
    """Probe each port repeatedly, in its own thread, for the duration of the context."""
    over = threading.Event()

    def probe_repeatedly(port: MonitoredPort) -> None:
        while not over.wait(REQUEST_INTERVAL_S):
            port.probe()

    threads = [threading.Thread(target=probe_repeatedly, args=(port,), daemon=True) for port in ports]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        over.set()
        for thread in threads:
            thread.join()
