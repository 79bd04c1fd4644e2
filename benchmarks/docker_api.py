"""Measures the cost of Docker API clients: the latency of `GET /services` (ms) and the manager's CPU usage (% of a core).

The targets are to list 1,000 services in under 50 ms on an idle manager, and to use under 5% of a core for 100 clients
that poll every 5 s.
"""

from __future__ import annotations

import http.client
import json
import socket
import statistics
import sys
import threading
import time

from benchmarks._scale import scaled
from benchmarks.idle import cpu_s
from swarm.ports.storage.paths import DOCKER_SOCKET_NAME
from swarm.testing.daemons import LocalCluster, local_cluster

SERVICES = scaled((20, 1_000), (2, 4))
"""The service counts to measure, in ascending order. The services have no tasks."""
READS = scaled(200, 3)
CLIENTS = scaled(100, 3)
EVERY_S = scaled(5.0, 0.2)
POLLING_S = scaled(30.0, 0.5)
CONTAINER = {"Image": "nginx:1.27", "Env": [f"NAME_{number}=value" for number in range(10)]}
LABELS = {f"traefik.http.routers.web.option-{number}": f"Host(`{number}.example.com`)" for number in range(5)}


class Client(http.client.HTTPConnection):
    """A persistent HTTP connection to a Unix socket."""

    def __init__(self, path: str) -> None:
        super().__init__("localhost")
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.connect(self._path)

    def ask(self, method: str, target: str, body: object = None) -> bytes:
        """Send a request and return the response body."""
        sent = None if body is None else json.dumps(body)
        self.request(method, target, sent, {"Content-Type": "application/json"} if sent else {})
        response = self.getresponse()
        data = response.read()
        if response.status >= 300:
            raise RuntimeError(f"{method} {target}: {response.status} {data.decode()}")
        return data


def main() -> None:
    """Print the results for each service count."""
    with local_cluster() as cluster:
        cluster.start("manager")
        path = str(cluster.directory / "manager" / DOCKER_SOCKET_NAME)
        client, made = Client(path), 0
        for size in SERVICES:
            for number in range(made, size):
                template = {"ContainerSpec": CONTAINER}
                mode = {"Replicated": {"Replicas": 0}}
                spec = {"Name": f"s{number}", "Labels": LABELS, "TaskTemplate": template, "Mode": mode}
                client.ask("POST", "/services/create", spec)
            made = size
            read(client, size, cluster.pid("manager"))
            poll(cluster, path, size)


def read(client: Client, size: int, pid: int) -> None:
    """Measure one client that sends requests back to back. The first response is built with a cold cache."""
    times, before = [], cpu_s(pid)
    for _ in range(READS):
        began = time.perf_counter()
        data = client.ask("GET", "/services")
        times.append((time.perf_counter() - began) * 1000)
    used_ms = (cpu_s(pid) - before) * 1000 / READS
    first, rest = times[0], sorted(times[1:])
    print(
        f"{size:5} services   {len(data) / 1000:7.1f} kB   first {first:6.1f} ms   then p50 {statistics.median(rest):5.1f} ms"
        f"   p99 {rest[int(len(rest) * 0.99)]:5.1f} ms   processor {used_ms:4.1f} ms"
    )


def poll(cluster: LocalCluster, path: str, size: int) -> None:
    """Measure many polling clients, staggered over the polling interval."""
    end = time.monotonic() + POLLING_S

    def run(number: int) -> None:
        client = Client(path)
        time.sleep(EVERY_S * number / CLIENTS)
        while time.monotonic() < end:
            client.ask("GET", "/services")
            time.sleep(EVERY_S)
        client.close()

    pid = cluster.pid("manager")
    before = cpu_s(pid)
    threads = [threading.Thread(target=run, args=(number,)) for number in range(CLIENTS)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    share = (cpu_s(pid) - before) / (POLLING_S + EVERY_S) * 100
    print(f"{size:5} services   {CLIENTS} clients that ask every {EVERY_S:g} s   {share:5.2f} % of a core")
    sys.stdout.flush()


if __name__ == "__main__":
    main()
