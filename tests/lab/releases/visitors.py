"""Sends requests to a site through all lab machines with curl, and records their outcomes and the POSTs that ran.

Each visit is one curl process that sends several requests on one connection, so curl repeats a request whenever it
would for a user. The application reports each POST in a datagram before it does the work.
"""

from __future__ import annotations

import socket
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import cycle, product
from pathlib import Path
from random import Random
from threading import Event, Lock

from tests.careless.visits import PATIENCE_S, Request, Visits
from tests.lab.machines import Lab

VISIT_INTERVAL_S = 0.5
REQUESTS_PER_VISIT = 3
THREADS_MAX = 256
"""More than the visits that are open when every request times out."""


@contextmanager
def run_visitors(lab: Lab, host: str, roots: Path, visits: Visits) -> Iterator[None]:
    """Keep visiting `host` during the block, and then wait for the open requests. `roots` has the CA's certificate.

    The calling thread must be in the lab's outside namespace.
    """
    with socket.socket(type=socket.SOCK_DGRAM) as orders, ThreadPoolExecutor(THREADS_MAX) as threads:
        orders.bind((f"{lab.prefix}254", 0))
        orders.setblocking(False)
        visitors = _Visitors(host, roots, visits, orders)
        job = threads.submit(visitors.keep_visiting, [node.address for node in lab.nodes], threads)
        try:
            yield
        finally:
            visitors.stopped.set()
            for visit in job.result():
                visit.result()


class _Visitors:
    def __init__(self, host: str, roots: Path, visits: Visits, orders: socket.socket) -> None:
        self.stopped = Event()
        self._host = host
        self._roots = roots
        self._visits = visits
        self._orders = orders
        self._orders_lock = Lock()

    def keep_visiting(self, addresses: list[str], threads: ThreadPoolExecutor) -> list[Future[None]]:
        draw, jobs = Random(self._host), []
        for method, protocol, address in cycle(product(("GET", "POST"), ("1.1", "2"), addresses)):
            if self.stopped.wait(VISIT_INTERVAL_S):
                break
            requests = [self._visits.draw_request(draw, method) for _ in range(REQUESTS_PER_VISIT)]
            jobs.append(threads.submit(self._visit, address, protocol, requests))
        return jobs

    def _visit(self, address: str, protocol: str, requests: list[Request]) -> None:
        began_at, orders_port = time.strftime("%T"), self._orders.getsockname()[1]
        command = [
            "curl", "--disable", "--silent", "--noproxy", "*", f"--http{protocol}", "--cacert", str(self._roots),
            "--resolve", f"{self._host}:443:{address}", "--max-time", str(PATIENCE_S),
            "--write-out", r"|%{http_code} HTTP/%{http_version} after %{time_total} s %{errormsg}\t",
            *(("--data", "order") if requests[0].method == "POST" else ()),
            *(f"https://{self._host}/?id={it.id}&seconds={it.duration_s}&orders={orders_port}" for it in requests),
        ]  # fmt: skip
        output = subprocess.run(command, capture_output=True, text=True).stdout
        self._collect_posts()
        for request, result in zip(requests, output.split("\t")[:-1], strict=True):
            body, _, status = result.rpartition("|")
            if status.startswith(f"200 HTTP/{protocol} ") and status.endswith(" s ") and body.startswith("version "):
                self._visits.record_response(request, int(body.removeprefix("version ")))
            else:
                self._visits.record_loss(request, f"through {address} at {began_at}: {status} {body[:80]!r}")

    def _collect_posts(self) -> None:
        with self._orders_lock, suppress(BlockingIOError):
            while True:
                self._visits.record_post(int(self._orders.recv(64)))
