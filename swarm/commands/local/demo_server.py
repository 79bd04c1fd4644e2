"""Implements the demo's workload: an HTTP server that reports which task it is.

Run it as `python -m swarm.commands.local.demo_server PORT`. It sets `SO_REUSEPORT`, so that all of the demo's nodes can
share one loopback interface.
"""

from __future__ import annotations

import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class _PageHandler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        """Respond to any path with one line of text."""
        environment = os.environ
        text = (
            f"{environment['SERVICE']} slot {environment['SLOT']} on {environment['NODE']} task {environment['TASK']}\n"
        )
        body = text.encode()
        self.send_response(200)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class _DemoHttpServer(ThreadingHTTPServer):
    allow_reuse_port = True
    daemon_threads = True


if __name__ == "__main__":
    with _DemoHttpServer(("127.0.0.1", int(sys.argv[1])), _PageHandler) as server:
        print(f"serving on port {sys.argv[1]}", flush=True)
        server.serve_forever()
