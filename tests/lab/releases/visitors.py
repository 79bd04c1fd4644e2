"""Sends requests to a site through all lab machines with curl, and records their outcomes and the POSTs that ran.

Each visit is one curl process that sends several requests on one connection, so curl repeats a request whenever it
would for a user. The application reports each POST in a datagram before it does the work.
"""

from __future__ import annotations

import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import cycle, product
from pathlib import Path
from random import Random
from threading import Lock

from tests.careless.visits import PATIENCE_S, Visits
from tests.lab.ledger import Ledger
from tests.lab.machines import Lab
from tests.lab.traffic import run_traffic

VISIT_INTERVAL_S = 0.5
REQUESTS_PER_VISIT = 3
VISITORS_MAX = 256
"""More than the visits that are open when every request times out."""


@contextmanager
def run_visitors(lab: Lab, host: str, roots: Path, visits: Visits) -> Iterator[None]:
    """Keep visiting `host` during the block, and then wait for the open requests. `roots` has the CA's certificate."""
    hub, ledger = lab.network.hub, Ledger()
    with hub.open_socket(socket.AF_INET) as orders:
        orders.bind((lab.network.gateway, 0))
        orders.setblocking(False)
        visitors = _Visitors(host, [node.address for node in lab.nodes], roots, visits, orders)
        with run_traffic(hub, ledger, visitors.visit, interval_s=VISIT_INTERVAL_S, visitors_max=VISITORS_MAX):
            yield
    assert not ledger.list_failed(), "some visits could not record their requests"


class _Visitors:
    def __init__(self, host: str, addresses: list[str], roots: Path, visits: Visits, orders: socket.socket) -> None:
        self._kinds = cycle(product(("GET", "POST"), ("1.1", "2"), addresses))
        self._draw = Random(host)
        self._host = host
        self._roots = roots
        self._visits = visits
        self._orders = orders
        self._lock = Lock()

    def visit(self, _item: str) -> None:
        with self._lock:
            method, protocol, address = next(self._kinds)
            requests = [self._visits.draw_request(self._draw, method) for _ in range(REQUESTS_PER_VISIT)]
        began_at, orders_port = time.strftime("%T"), self._orders.getsockname()[1]
        command = [
            "curl", "--disable", "--silent", "--noproxy", "*", f"--http{protocol}", "--cacert", str(self._roots),
            "--resolve", f"{self._host}:443:{address}", "--max-time", str(PATIENCE_S),
            "--write-out", r"|%{http_code} HTTP/%{http_version} after %{time_total} s %{errormsg}\t",
            *(("--data", "order") if method == "POST" else ()),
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
        with self._lock, suppress(BlockingIOError):
            while True:
                self._visits.record_post(int(self._orders.recv(64)))
