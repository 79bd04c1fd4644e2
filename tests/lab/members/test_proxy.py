"""Runs the HAProxy configuration of `examples/postgres-ha` on loopback, with stand-ins for DNS and the members."""

from __future__ import annotations

import socket
import struct
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from socketserver import BaseRequestHandler, BaseServer, ThreadingTCPServer, UDPServer

import pytest

from swarm.testing.daemons import wait_until
from tests.lab.images import POSTGRES_HA

pytestmark = pytest.mark.needs("haproxy")

ADDRESSES = {f"pg-{slot}": f"127.0.0.1{slot}" for slot in (1, 2, 3)}
NOERROR, NXDOMAIN = 0, 3


class Database:
    """The service `db` in front of three members. A member sends its name to each client."""

    def __init__(self, stack: ExitStack, directory: Path, missing_code: int) -> None:
        self.stack, self.missing_code = stack, missing_code
        self.primary, self.resolvable = "pg-2", {"pg-2", "pg-3"}
        self.log = directory / "haproxy.log"
        # These sockets reserve the ports on all addresses, and admit only servers that set SO_REUSEADDR too.
        self.port, self.check_port = self._reserve_port(), self._reserve_port()
        resolver = self._serve(UDPServer, ("127.0.0.1", 0), self._answer_query)
        config = (POSTGRES_HA / "config/haproxy.cfg").read_text()
        for old, new in {
            "port 8008": f"port {self.check_port}",
            ":8008": f":{self.check_port}",
            "bind :5432": f"bind 127.0.0.1:{self.port}",
            "parse-resolv-conf": f"nameserver test 127.0.0.1:{resolver.server_address[1]}",
        }.items():
            assert old in config
            config = config.replace(old, new)
        (directory / "haproxy.cfg").write_text(config)
        self.start_member("pg-2")
        self.start_member("pg-3")
        with self.log.open("w") as log:
            proxy = stack.enter_context(
                subprocess.Popen(["haproxy", "-db", "-f", directory / "haproxy.cfg"], stderr=log)
            )
        stack.callback(proxy.terminate)

    def _reserve_port(self) -> int:
        holder = self.stack.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("", 0))
        return holder.getsockname()[1]

    def _serve(self, kind, address, answer) -> BaseServer:
        class Handler(BaseRequestHandler):
            def handle(self) -> None:
                with suppress(OSError):
                    answer(self.request, self.client_address)

        options = {"allow_reuse_address": True, "request_queue_size": 128}
        server = self.stack.enter_context(type("Server", (kind,), options)(address, Handler))
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        self.stack.callback(server.shutdown)
        return server

    def _answer_query(self, request, client) -> None:
        query, sender = request
        name, question = query[13 : 13 + query[12]].decode(), query[12 : query.index(0, 12) + 5]
        is_known, record = name in self.resolvable, b""
        if is_known and question[-4:-2] == b"\0\1":
            record = struct.pack("!HHHIH", 0xC00C, 1, 1, 1, 4) + socket.inet_aton(ADDRESSES[name])
        header = struct.pack("!5H", 0x8180 | (NOERROR if is_known else self.missing_code), 1, bool(record), 0, 0)
        sender.sendto(query[:2] + header + question + record, client)

    def start_member(self, name: str) -> None:
        def answer_check(connection, _) -> None:
            connection.recv(4096)
            status, role = (200, "primary") if name == self.primary else (503, "replica")
            connection.sendall(f'HTTP/1.0 {status} -\r\n\r\n{{"role": "{role}"}}'.encode())

        def answer_client(connection, _) -> None:
            connection.recv(4096)
            connection.sendall(name.encode())

        self._serve(ThreadingTCPServer, (ADDRESSES[name], self.check_port), answer_check)
        self._serve(ThreadingTCPServer, (ADDRESSES[name], self.port), answer_client)

    def drop_packets(self, name: str) -> None:
        """Leave connection attempts to the member unanswered, by filling the queues of its listeners."""
        for port in (self.port, self.check_port):
            self.stack.enter_context(socket.create_server((ADDRESSES[name], port), backlog=0))
            self.stack.enter_context(socket.create_connection((ADDRESSES[name], port)))

    def ask_name(self) -> str:
        """Return the name of the member that a new connection reaches, or else the error."""
        try:
            with socket.create_connection(("127.0.0.1", self.port), timeout=30) as connection:
                connection.sendall(b"?")
                return connection.recv(4096).decode() or "closed"
        except OSError as error:
            return repr(error)

    def resolve_and_collect_answers(self, name: str) -> set[str]:
        """Give the member an address. Return the clients' answers until the proxy has had time to check it."""
        self.resolvable.add(name)
        answers = []
        with ThreadPoolExecutor(100) as clients:

            def connect_and_read_log() -> bool:
                answers.append(clients.submit(self.ask_name))
                return ADDRESSES[name] in self.log.read_text()

            wait_until(connect_and_read_log, "the proxy knows the member's address", 30)
            for _ in range(60):
                answers.append(clients.submit(self.ask_name))
                time.sleep(0.05)
        return {answer.result() for answer in answers}


@pytest.fixture(params=[NOERROR, NXDOMAIN], ids=["empty", "nxdomain"])
def database(request, tmp_path) -> Iterator[Database]:
    """A proxy that has started while pg-1 had no address, as during an update of both services."""
    with ExitStack() as stack:
        database = Database(stack, tmp_path, request.param)
        wait_until(lambda: database.ask_name() == "pg-2", "the proxy has found the primary")
        yield database


def test_new_member_gets_clients_only_as_the_primary(database: Database) -> None:
    database.start_member("pg-1")
    assert database.resolve_and_collect_answers("pg-1") == {"pg-2"}
    database.primary = "pg-1"
    wait_until(lambda: database.ask_name() == "pg-1", "the proxy has found the new primary")


def test_no_client_waits_for_a_new_member_that_does_not_answer(database: Database) -> None:
    database.drop_packets("pg-1")
    assert database.resolve_and_collect_answers("pg-1") == {"pg-2"}
