"""The shop of the handover scenario. Like the tutorial's, it resolves `db` and connects to it for every order."""

import os
import signal
import sys
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg2


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        self._reply(200, os.environ["VERSION"])

    def do_POST(self) -> None:
        item = self.rfile.read(int(self.headers["Content-Length"])).decode().removeprefix("item=")
        try:
            with closing(psycopg2.connect(host="db", user="postgres", password="lab")) as db, db:
                db.cursor().execute("insert into orders values (%s)", [item])
        except psycopg2.Error as error:
            self.log_error("%s: %s", item, error)
            self._reply(500, str(error))
        else:
            self._reply(200, item)

    def _reply(self, status: int, text: str) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(text.encode())))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_request(self, *arguments: object) -> None:
        pass


signal.signal(signal.SIGTERM, lambda *_: sys.exit())
ThreadingHTTPServer(("", 8000), Handler).serve_forever()
