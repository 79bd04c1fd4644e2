"""Writes rows to every database server that runs on the lab's machines, and records them in the ledger.

The clients find the servers through the engines, and connect to each server's Unix socket with its own client program.
So they also reach the servers that the cluster does not list or route to. The exception is described at `TRIAL`.
"""

from __future__ import annotations

import re
import secrets
import subprocess
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from os.path import exists
from pathlib import Path
from threading import Event, Lock
from typing import Any

from docker import APIClient
from docker.errors import NotFound

from tests.careless.databases import Database
from tests.careless.ledger import Ledger, Session
from tests.careless.stack_file import TRIAL
from tests.lab.machines import Node

POLL_INTERVAL_S = 0.5
WRITE_INTERVAL_S = 0.2
THREADS_MAX = 64
"""More than the containers that one sequence runs at a time."""


@contextmanager
def run_clients(nodes: Sequence[Node], database: Database, ledger: Ledger) -> Iterator[None]:
    """Keep writing to all servers for the duration of the block. No write is in flight after it."""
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
                        self.jobs.append(self._threads.submit(self._serve_container, node, found))

    def _serve_container(self, node: Node, container: dict[str, Any]) -> None:
        """Write to a container's server whenever it listens."""
        server, process = f"{container['Name'][1:]} on {node.name}", f"{node.root}/proc/{container['State']['Pid']}"
        command = ["nsenter", f"--mount={process}/ns/mnt", *self._database.client]
        streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        is_trial = f"{TRIAL}=1" in container["Config"]["Env"]
        while exists(f"{process}/root") and not self.stopped.wait(WRITE_INTERVAL_S):
            if exists(f"{process}/root{self._database.socket}"):
                with suppress(ConnectionError), subprocess.Popen(command, text=True, bufsize=1, **streams) as client:
                    connection = _Connection(client, self._database)
                    session = self._ledger.open_session(server, connection.read_rows)
                    if ".run." in server and not session.history.rows:
                        return  # No application reaches a one-off task's scratch database.
                    if is_trial and not session.history.rows and not _is_resolved(node, process, container):
                        continue
                    with self._share_file(node, connection, session) as shared:
                        while not self.stopped.is_set():
                            self._ledger.record_write(shared, connection.write_row)
                            shared.read = connection.read_rows
                            self.stopped.wait(WRITE_INTERVAL_S)

    def _share_file(self, node: Node, connection: _Connection, session: Session) -> AbstractContextManager[Session]:
        if not self._database.identify:
            return nullcontext(session)
        return self._ledger.share_file(session, (node.name, connection.execute(self._database.identify, "file:")))


class _Connection:
    """A running client program. Safe to call from any thread."""

    def __init__(self, client: subprocess.Popen[str], database: Database) -> None:
        self._client = client
        self._database = database
        self._lock = Lock()

    def read_rows(self) -> list[str]:
        return self.execute(self._database.read, "rows:").removeprefix("rows:").split(",")

    def write_row(self) -> str:
        row = f"row{secrets.token_hex(8)}"
        return self.execute(self._database.write.format(row), row)

    def execute(self, statement: str, prefix: str) -> str:
        """Send a statement and return the reply. Raise `ConnectionError` unless the reply starts with `prefix`."""
        reply = ""
        with self._lock, suppress(ValueError):  # the pipes are closed
            self._client.stdin.write(f"{statement}\n")
            reply = self._client.stdout.readline().strip()
        if not reply.startswith(prefix):
            raise ConnectionError(reply)
        return reply


def _is_resolved(node: Node, process: str, container: dict[str, Any]) -> bool:
    """Return whether the cluster's DNS lists a container among the healthy tasks of its service."""
    try:
        resolver = re.findall(r"^nameserver (\S+)", Path(process, "root/etc/resolv.conf").read_text(), re.MULTILINE)[0]
    except OSError:
        return False  # the container has stopped
    name = f"tasks.{container['Name'][1:].partition('.')[0]}"
    inside = ("nsenter", f"--net={process}/ns/net", f"{node.root}/usr/bin/busybox")
    done = subprocess.run([*inside, "nslookup", "-type=a", name, resolver], capture_output=True, text=True)
    addresses = {network["IPAddress"] for network in container["NetworkSettings"]["Networks"].values()}
    return not addresses.isdisjoint(done.stdout.split())
