"""Writes rows to every database server that runs on the lab's machines, and records them in the ledger.

The clients find the servers through the engines, and connect to each server's Unix socket with its own client program.
So they also reach the servers that the cluster does not list or route to.
"""

from __future__ import annotations

import secrets
import subprocess
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from os.path import exists
from threading import Event

from docker import APIClient
from docker.errors import NotFound

from tests.careless.databases import Database
from tests.careless.ledger import Ledger
from tests.lab.machines import Node

POLL_INTERVAL_S = 0.5
WRITE_INTERVAL_S = 0.2
THREADS_MAX = 64
"""More than the containers that one sequence runs at a time."""


@contextmanager
def run_clients(nodes: Sequence[Node], database: Database, ledger: Ledger) -> Iterator[None]:
    """Keep writing to all servers for the duration of the block."""
    with ThreadPoolExecutor(THREADS_MAX) as threads:
        clients = _Clients(database, ledger, threads)
        clients.jobs += [threads.submit(clients.watch_engine, node) for node in nodes]
        try:
            yield
        finally:
            clients.stopped.set()
            for job in clients.jobs:
                job.result()


class _Clients:
    def __init__(self, database: Database, ledger: Ledger, threads: ThreadPoolExecutor) -> None:
        self.stopped = Event()
        self.jobs: list[Future[None]] = []
        self._database = database
        self._ledger = ledger
        self._threads = threads

    def watch_engine(self, node: Node) -> None:
        seen = set()
        with closing(APIClient(node.environment["DOCKER_HOST"])) as api:
            while not self.stopped.wait(POLL_INTERVAL_S):
                for container in {container["Id"] for container in api.containers()} - seen:
                    seen.add(container)
                    with suppress(NotFound):
                        found = api.inspect_container(container)
                        server = f"{found['Name'][1:]} on {node.name}"
                        process = f"{node.root}/proc/{found['State']['Pid']}"
                        self.jobs.append(self._threads.submit(self._serve_container, server, process))

    def _serve_container(self, server: str, process: str) -> None:
        """Write to a container's server whenever it listens. `process` is the container's directory in /proc."""
        command = ["nsenter", f"--mount={process}/ns/mnt", *self._database.client]
        streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        while exists(f"{process}/root") and not self.stopped.wait(WRITE_INTERVAL_S):
            if exists(f"{process}/root{self._database.socket}"):
                with suppress(ConnectionError), subprocess.Popen(command, text=True, bufsize=1, **streams) as client:
                    session = self._ledger.open_session(server, partial(self._read, client))
                    if ".run." in server and not session.history.rows:
                        return  # No application reaches a one-off task's scratch database.
                    while not self.stopped.is_set():
                        self._ledger.record_write(session, partial(self._write, client))
                        self.stopped.wait(WRITE_INTERVAL_S)

    def _read(self, client: subprocess.Popen[str]) -> list[str]:
        return _execute(client, self._database.read, "rows:").removeprefix("rows:").split(",")

    def _write(self, client: subprocess.Popen[str]) -> str:
        row = f"row{secrets.token_hex(8)}"
        return _execute(client, self._database.write.format(row), row)


def _execute(client: subprocess.Popen[str], statement: str, prefix: str) -> str:
    """Send a statement and return the reply. Raise `ConnectionError` unless the reply starts with `prefix`."""
    client.stdin.write(f"{statement}\n")
    reply = client.stdout.readline().strip()
    if not reply.startswith(prefix):
        raise ConnectionError(reply)
    return reply
