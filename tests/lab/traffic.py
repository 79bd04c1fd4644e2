"""The lab's load client. It starts visits at a steady rate, never repeats one, and records each in a ledger.

A visit is a function that places the order for one item. It fails by raising one of `FAILURES`. Any other exception is
a bug in the test, and is raised when the traffic stops.
"""

from __future__ import annotations

import socket
import ssl
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.client import HTTPConnection, HTTPException
from http.cookies import SimpleCookie
from select import select
from threading import Event, Semaphore
from urllib.parse import urlencode

from tests.lab.ledger import Ledger, Order
from tests.lab.network import Space

PATIENCE_S = 30.0
FAILURES = (OSError, HTTPException)


@contextmanager
def run_traffic(
    space: Space, ledger: Ledger, visit: Callable[[str], object], *, interval_s: float = 0.25, visitors_max: int = 1
) -> Iterator[None]:
    """Start a visit from `space` in each interval, unless `visitors_max` are under way. Wait for them after the block."""
    stopped, places = Event(), Semaphore(visitors_max)

    def record_visit() -> None:
        item, sent_at, error = ledger.draw_item(), time.time(), ""
        with space.entered():
            try:
                visit(item)
            except FAILURES as failure:
                error = repr(failure)
        ledger.orders.append(Order(item, sent_at, time.time(), error))
        places.release()

    def start_visits() -> None:
        jobs = []
        with ThreadPoolExecutor(visitors_max) as visitors:
            while not stopped.is_set():
                if places.acquire(blocking=False):
                    jobs.append(visitors.submit(record_visit))
                stopped.wait(interval_s)
        for job in jobs:
            job.result()

    with ThreadPoolExecutor(1) as thread:
        job = thread.submit(start_visits)
        try:
            yield
        finally:
            stopped.set()
            job.result()


class Browser(HTTPConnection):
    """A client of one site at one address. It keeps its connection and its cookies, and never repeats a request."""

    def __init__(self, host: str, address: str, tls: ssl.SSLContext | None, port: int = 443) -> None:
        super().__init__(host, port, PATIENCE_S)
        self.default_port = 443 if tls else 80
        self.cookies = SimpleCookie()
        self._address, self._tls = address, tls

    def connect(self) -> None:
        plain = socket.create_connection((self._address, self.port), self.timeout)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.sock = self._tls.wrap_socket(plain, server_hostname=self.host) if self._tls else plain

    def close_if_dropped(self) -> None:
        """Notice that the server has closed a connection since its last response, as any connection pool does."""
        if self.sock and select([self.sock], [], [], 0)[0]:
            self.close()

    def fetch(self, path: str, form: Mapping[str, str] | None = None, *, status: int = 200) -> str:
        """Get a page or post a form, and return the body. Raise `HTTPException` for any other status than `status`."""
        headers = {}
        if self.cookies:
            headers["Cookie"] = "; ".join(f"{name}={cookie.value}" for name, cookie in self.cookies.items())
        if form:
            headers["Content-Type"] = "application/x-www-form-urlencoded"
            headers["Origin"] = f"{'https' if self._tls else 'http'}://{self.host}"
        try:
            self.request("POST" if form else "GET", path, urlencode(form) if form else None, headers)
            with self.getresponse() as response:
                body = response.read().decode(errors="replace")
        except FAILURES as error:
            self.close()
            raise HTTPException(f"{self._address}{path}: {error!r}") from error
        for cookie in response.headers.get_all("Set-Cookie", ()):
            self.cookies.load(cookie)
        if response.status != status:
            raise HTTPException(f"{self._address}{path}: status {response.status}")
        return body
