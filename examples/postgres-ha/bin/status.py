"""Tells the peers whether this member is empty, and the cluster whether it is ready. Both must present the certificate."""

import json
import math
import ssl
import threading
import time
from contextlib import suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import database
import etcd_member
from credentials import create_tls_context
from decisions import MEMBERS, Answer

PEERS = [name for name in MEMBERS if name != etcd_member.NAME]
PORT = 8009
FAILOVER_S = 60
"""How long a standby stays ready without a primary. An unready member may be stopped, and a failover needs both."""
RECONNECT_S = 10
"""How long it stays ready beside a primary from which it does not stream."""


def fetch(connection, path):
    """Return the body of a successful response, or an empty string."""
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.read().decode() if response.status == 200 else ""
    except (OSError, HTTPException):
        return ""
    finally:
        connection.close()


def ask_patroni(host, path):
    return json.loads(fetch(HTTPConnection(host, 8008, timeout=1), path) or "{}")


def find_other_primary():
    return next((peer for peer in PEERS if ask_patroni(peer, "/primary").get("role") == "primary"), None)


class Status:
    def __init__(self):
        self.is_changing = False
        """Whether the member has begun to create a database or to join a cluster."""
        self._tls = create_tls_context(ssl.PROTOCOL_TLS_CLIENT)
        self._caught_up_at = self._no_primary_at = -math.inf

    def ask_peers(self):
        replies = {peer: fetch(HTTPSConnection(peer, PORT, timeout=3, context=self._tls), "/state") for peer in PEERS}
        return {peer: Answer(reply or Answer.SILENT) for peer, reply in replies.items()}

    def has_quorum(self):
        return bool(fetch(HTTPSConnection("localhost", 2379, timeout=1, context=self._tls), "/health"))

    def answer_peer(self):
        if etcd_member.read_owner() == etcd_member.NAME and self.has_quorum():
            return Answer.WORKING
        is_occupied = self.is_changing or database.exists() or etcd_member.read_owner()
        return Answer.OCCUPIED if is_occupied else Answer.EMPTY

    def explain_unready(self):
        """Return why the member is not ready, or an empty string if it is."""
        now = time.monotonic()
        if not ask_patroni("127.0.0.1", "/health"):
            self._caught_up_at = -math.inf
            return "PostgreSQL is not running"
        problem = self._find_problem()
        if not problem:
            self._caught_up_at = now
        elif now - self._caught_up_at < FAILOVER_S and not find_other_primary():
            self._no_primary_at = now
        return problem if now - max(self._caught_up_at, self._no_primary_at) > RECONNECT_S else ""

    def _find_problem(self):
        if not self.has_quorum():
            return "etcd has no quorum"
        if ask_patroni("127.0.0.1", "/primary").get("role") == "primary":
            return ""
        if ask_patroni("127.0.0.1", "/quorum?lag=16MB").get("replication_state") == "streaming":
            return ""
        return "this standby has not caught up with a primary"

    def serve(self):
        status, tls = self, create_tls_context(ssl.PROTOCOL_TLS_SERVER)

        class Handler(BaseHTTPRequestHandler):
            timeout = 5

            def handle(self):
                with suppress(OSError):  # The client has given up, or has no certificate.
                    super().handle()

            def do_GET(self):
                text = status.answer_peer() if self.path == "/state" else status.explain_unready()
                self.send_response_only(503 if text and self.path != "/state" else 200)
                self.send_header("Content-Length", str(len(text)))
                self.end_headers()
                self.wfile.write(text.encode())

        server = ThreadingHTTPServer(("", PORT), Handler)
        server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=server.serve_forever, daemon=True).start()
