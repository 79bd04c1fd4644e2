"""A fake Docker Engine with scripted responses: rejections, upgrades and garbage, which a real engine cannot produce on
demand.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingMixIn, UnixStreamServer
from typing import Any, TypeAlias

from attrs import define, field

Answer: TypeAlias = "tuple[int, Any]"
"""An HTTP status and a body. Bytes are sent unchanged; any other body is encoded as JSON."""


def _parse_version(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))


@define
class FakeEngine:
    """A fake engine that supports API versions `least` to `newest`. `answers` maps a prefix of `METHOD /path` to its
    response.
    """

    path: Path
    newest: str = "1.41"
    least: str = "1.12"
    answers: dict[str, Answer | Callable[[], Answer]] = field(factory=dict)
    requests: list[str] = field(factory=list)
    headers: list[dict[str, str]] = field(factory=list)
    keeps_connections: bool = False
    connections: int = 0

    @property
    def env(self) -> dict[str, str]:
        return {"DOCKER_HOST": f"unix://{self.path}"}

    def answer(self, method: str, path: str) -> Answer:
        """Check the API version as Moby's version middleware does, then return the scripted response."""
        version, _, rest = path[1:].partition("/")
        if not version.startswith("v1."):
            return 200, {"ApiVersion": self.newest, "MinAPIVersion": self.least}
        if _parse_version(version[1:]) < _parse_version(self.least):
            return 400, {"message": f"client version {version[1:]} is too old"}
        if _parse_version(version[1:]) > _parse_version(self.newest):
            return 400, {"message": f"client version {version[1:]} is too new"}
        self.requests.append(f"{method} /{rest}")
        for beginning, found in self.answers.items():
            if f"{method} /{rest}".startswith(beginning):
                return found() if callable(found) else found
        return 404, {"message": "No such container: x"}

    @contextmanager
    def running(self) -> Iterator[FakeEngine]:
        """Serve requests for the duration of the `with` block."""
        engine = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def address_string(self) -> str:
                return "-"

            def log_message(self, *_: object) -> None:
                pass

            def setup(self) -> None:
                super().setup()
                engine.connections += 1

            def do_GET(self) -> None:
                length = int(self.headers.get("Content-Length") or 0)
                self.rfile.read(length)
                engine.headers.append(dict(self.headers))
                status, what = engine.answer(self.command, self.path)
                body = what if isinstance(what, bytes) else json.dumps(what).encode()
                self.send_response(status)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(body)))
                if not engine.keeps_connections:
                    self.send_header("Connection", "close")  # This also closes the connection on the server side.
                self.end_headers()
                self.wfile.write(body)

            do_POST = do_DELETE = do_GET

        class Server(ThreadingMixIn, UnixStreamServer):
            daemon_threads = True

        with Server(str(self.path), Handler) as server:
            thread = threading.Thread(target=server.serve_forever, args=(0.02,))
            thread.start()
            try:
                yield self
            finally:
                server.shutdown()
                thread.join()
