"""Stands in for a provider's TCP load balancer: round robin over the servers that pass their health checks.

It never tries a second server for a connection. It has two forms. A client asks a `Balancer` for a server, and then
connects there itself, so that a benchmark knows where each visit went. `run_haproxy` has an address for DNS to name.
"""

from __future__ import annotations

import itertools
import subprocess
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from threading import Event

from tests.lab.network import Space
from tests.lab.traffic import FAILURES, Browser

# These are HAProxy's defaults. The interval is also the timeout of a check.
INTERVAL_S = 2.0
FAILURES_TO_LEAVE, PASSES_TO_RETURN = 3, 2
HEALTH_PATH = "/.well-known/swarm-health"
PUBLIC_ADDRESS, PRIVATE_ADDRESS = "203.0.113.200", "10.0.1.5"
"""The addresses at which HAProxy accepts clients, and from which it connects to the servers."""
_DEFAULTS = f"""
defaults
    mode tcp
    retries 0
    timeout connect 5s
    timeout client 5m
    timeout server 5m
    source {PRIVATE_ADDRESS}
    option httpchk GET {HEALTH_PATH}
"""


class Balancer:
    def __init__(self, addresses: Sequence[str]) -> None:
        self.is_up = dict.fromkeys(addresses, True)
        self.removed_at: dict[str, list[float]] = {address: [] for address in addresses}
        self._contrary_checks = dict.fromkeys(addresses, 0)
        self._turns = itertools.count()

    def choose_server(self) -> str:
        addresses = [address for address, is_up in self.is_up.items() if is_up]
        if not addresses:
            raise ConnectionRefusedError("no server passes the balancer's health check")
        return addresses[next(self._turns) % len(addresses)]

    def record_check(self, address: str, has_passed: bool, now: float) -> None:
        count = 0 if has_passed == self.is_up[address] else self._contrary_checks[address] + 1
        if count == (PASSES_TO_RETURN if has_passed else FAILURES_TO_LEAVE):
            self.is_up[address], count = has_passed, 0
            if not has_passed:
                self.removed_at[address].append(now)
        self._contrary_checks[address] = count


@contextmanager
def run_balancer(space: Space, addresses: Sequence[str], health_path: str) -> Iterator[Balancer]:
    """Check the servers' port 80 from `space`. A single server has no balancer, so it always gets the clients."""
    balancer, stopped = Balancer(addresses), Event()

    def watch(address: str) -> None:
        due_at = 0.0
        with space.entered():
            while not stopped.wait(due_at - time.time()):
                due_at = time.time() + INTERVAL_S
                balancer.record_check(address, _check(address, health_path), time.time())

    with ThreadPoolExecutor(len(addresses)) as threads:
        jobs = threads.map(watch, addresses if len(addresses) > 1 else ())
        try:
            yield balancer
        finally:
            stopped.set()
            list(jobs)


@contextmanager
def run_haproxy(space: Space, addresses: Sequence[str], directory: Path, *, proxy_protocol: bool) -> Iterator[None]:
    """Forward ports 80 and 443 of `PUBLIC_ADDRESS` to the servers. The configuration and the log go to `directory`."""
    options = "check port 80 send-proxy check-send-proxy" if proxy_protocol else "check port 80"
    lines = [_DEFAULTS]
    for port in (80, 443):
        lines += [f"listen port-{port}", f"    bind {PUBLIC_ADDRESS}:{port}"]
        lines += [f"    server {address} {address}:{port} {options}" for address in addresses]
    (directory / "balancer.cfg").write_text("\n".join([*lines, ""]))
    space.configure(*(f"addr replace {address}/32 dev wire" for address in (PUBLIC_ADDRESS, PRIVATE_ADDRESS)))
    command = [*space.inside, "setpriv", "--pdeathsig", "KILL", "haproxy", "-db", "-f", "balancer.cfg"]
    with (
        (directory / "balancer.log").open("a") as log,
        subprocess.Popen(command, cwd=directory, stdout=log, stderr=log) as haproxy,
    ):
        try:
            yield
        finally:
            haproxy.kill()


def _check(address: str, path: str) -> bool:
    with closing(Browser(address, address, None, 80)) as client:
        client.timeout = INTERVAL_S
        try:
            client.fetch(path)
        except FAILURES:
            return False
    return True
