"""Measures how many seconds a root rotation takes, and whether clients notice it.

`python -m benchmarks.rotation [TIMES]` runs three managers and five workers as real daemons on this host. A service
with a server on each of four ports runs throughout. One client queries the service continuously, over a new connection
each time. One more client per manager lists the nodes from the leader, over the managers' own links. Each rotation is
timed from the command until the last node has a certificate from the new root and the old root has been removed.

The target is a rotation within 15 s, with no failed requests and no restarted tasks.
"""

from __future__ import annotations

import socket
import sys
import threading
import time
from statistics import median

from attrs import define, field

from benchmarks._scale import scaled
from swarm.ports.network.free_ports import free_port
from swarm.runtime.errors import SwarmError
from swarm.testing.daemons import LocalCluster, local_cluster, wait_until
from swarm.wire.client import LocalClient
from swarm.wire.messages.control import ListNodes

MANAGERS = scaled(3, 1)
WORKERS = scaled(5, 1)
TIMES = scaled(5, 1)
SERVERS = scaled(4, 1)
PAUSE_S = 0.01
ANSWER_S = scaled(10.0, 60.0)
SERVER = """
import os, socketserver
class Answer(socketserver.BaseRequestHandler):
    def handle(self):
        self.request.sendall(b"here")
socketserver.ThreadingTCPServer.allow_reuse_address = True
port = int(os.environ["PORTS"].split()[int(os.environ["SLOT"]) - 1])
socketserver.ThreadingTCPServer(("127.0.0.1", port), Answer).serve_forever()
"""


@define
class LoadGenerator:
    """Clients that send requests continuously."""

    cluster: LocalCluster
    ports: list[int]
    over: threading.Event = field(factory=threading.Event)
    answered: int = 0
    calls: int = 0
    failed: list[str] = field(factory=list)

    def ask_service(self) -> None:
        """Query each server in turn until the run is over."""
        while not self.over.wait(PAUSE_S):
            for port in self.ports:
                try:
                    with socket.create_connection(("127.0.0.1", port), timeout=ANSWER_S) as connection:
                        if connection.recv(4) == b"here":
                            self.answered += 1
                            continue
                        self.failed.append(f"port {port}: no answer")
                except OSError as error:
                    self.failed.append(f"port {port}: {error}")

    def ask_manager(self, name: str) -> None:
        """List the nodes through one manager until the run is over."""
        with LocalClient(self.cluster.socket(name)) as client:
            while not self.over.wait(PAUSE_S):
                try:
                    client.ask(ListNodes(), timeout_s=ANSWER_S)
                    self.calls += 1
                except SwarmError as error:
                    self.failed.append(f"{name}: {error.text}")


def start_cluster(cluster: LocalCluster) -> list[int]:
    """Start the nodes and the service, and return the service's ports."""
    managers = [f"m{number + 1}" for number in range(MANAGERS)]
    for name in managers:
        cluster.start(name, "manager")
    for number in range(WORKERS):
        cluster.start(f"w{number + 1}")
    ports = [free_port() for _ in range(SERVERS)]
    cluster.run(
        "svc", "create", "--name", "web", "--replicas", str(SERVERS), "--env", f"PORTS={' '.join(map(str, ports))}",
        "--env", "SLOT={{.Task.Slot}}", "--timeout", "100s", "--", sys.executable, "-c", SERVER, node="m1",
    )  # fmt: skip
    for port in ports:
        wait_until(lambda port=port: _is_open(port), f"a server on port {port}")  # type: ignore[misc]
    return ports


def _is_open(port: int) -> bool:
    with socket.socket() as attempt:
        return attempt.connect_ex(("127.0.0.1", port)) == 0


def main() -> int:
    """Print one line per rotation, then the median. Return exit code 1 if a request failed or a task was replaced."""
    times = int(sys.argv[1]) if len(sys.argv) > 1 else TIMES
    with local_cluster() as cluster:
        load = LoadGenerator(cluster, start_cluster(cluster))
        tasks = {task["task"]["id"] for task in cluster.json("task", "ls", node="m1")}
        clients = [threading.Thread(target=load.ask_service)]
        clients += [threading.Thread(target=load.ask_manager, args=(f"m{n + 1}",)) for n in range(MANAGERS)]
        for client in clients:
            client.start()
        print(f"{MANAGERS} managers, {WORKERS} workers, a service of {SERVERS} tasks under load; seconds")
        took: list[float] = []
        try:
            for number in range(times):
                before = load.answered, load.calls
                began = time.monotonic()
                cluster.run("ca", "rotate", "--timeout", "100s", node="m1")
                took.append(time.monotonic() - began)
                answered, calls = load.answered - before[0], load.calls - before[1]
                print(f"replacement {number + 1}: {took[-1]:5.1f}   {answered} answers, {calls} calls", flush=True)
        finally:
            load.over.set()
            for client in clients:
                client.join()
        changed = tasks ^ {task["task"]["id"] for task in cluster.json("task", "ls", node="m1")}
    print(f"median {median(took):.1f}, worst {max(took):.1f}; {len(load.failed)} failed, {len(changed)} tasks changed")
    for line in load.failed[:5]:
        print(line)
    return 1 if load.failed or changed else 0


if __name__ == "__main__":
    sys.exit(main())
