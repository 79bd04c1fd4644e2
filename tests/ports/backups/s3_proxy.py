"""A proxy in front of the S3 server that refuses some methods, as a bucket policy or a limited key does.

It runs as a program, so that it can be in the server's network namespace.
"""

from __future__ import annotations

import http.client
import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

PROXY_PORT = 8334
_ERRORS = {
    403: ("AccessDenied", "Access Denied."),
    409: ("ObjectLockedByBucketPolicy", "The object is locked by the bucket policy."),
}


class S3Proxy:
    """The controls of a running proxy, which are files in `directory`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def refuse(self, **statuses: int) -> None:
        """Answer these methods with these statuses from now on, and pass on all others."""
        (self._directory / "refusals").write_text(json.dumps(statuses))

    def list_hosts(self) -> set[str]:
        """Return the `Host` headers of all requests so far."""
        return set((self._directory / "hosts").read_text().split())


@contextmanager
def run_s3_proxy(directory: Path, inside: Sequence[str], server_port: int) -> Iterator[S3Proxy]:
    """Run a proxy on the loopback interface of the namespace that the command prefix `inside` enters."""
    proxy = S3Proxy(directory)
    proxy.refuse()
    command = [*inside, "setpriv", "--pdeathsig", "KILL", sys.executable, "-I", __file__, str(server_port)]
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None and process.stdout.readline(), "the proxy did not start"
            yield proxy
        finally:
            process.kill()


class _Handler(BaseHTTPRequestHandler):
    def relay(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with Path("hosts").open("a") as hosts:
            print(self.headers["Host"], file=hosts)
        if status := json.loads(Path("refusals").read_text()).get(self.command):
            content = "<Error><Code>{}</Code><Message>{}</Message></Error>".format(*_ERRORS[status]).encode()
            headers = [("Content-Length", str(len(content)))]
        else:
            server = http.client.HTTPConnection("127.0.0.1", int(sys.argv[1]), timeout=60)
            server.request(self.command, self.path, body, dict(self.headers))
            response = server.getresponse()
            status, content = response.status, response.read()
            headers = [header for header in response.getheaders() if header[0] != "Transfer-Encoding"]
        self.send_response_only(status)
        for name, value in headers:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = relay  # the names that http.server calls


if __name__ == "__main__":
    with ThreadingHTTPServer(("127.0.0.1", PROXY_PORT), _Handler) as listener:
        print("listening", flush=True)
        listener.serve_forever()
