"""Simulates the Internet that the tutorial assumes, in the lab's outside namespace, which has no route out.

| Service | Stand-in |
|---|---|
| DNS | `pebble-challtestsrv`. Every name without records of its own resolves to `ADDRESS` |
| Let's Encrypt | Pebble, under the real host name. It validates over port 80 as usual |
| S3 | SeaweedFS |
| The image registry, and the chat's webhook | `_Handler` |

HAProxy terminates TLS for all of them, with a certificate from a CA that the machines trust.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import ssl
import subprocess
import threading
import urllib.request
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

from attrs import frozen

from swarm.model.specs.routes import LETS_ENCRYPT_URL
from swarm.testing.daemons import wait_until
from tests.dataplane.https import PrivateCa
from tests.dataplane.pebble import ACME_PORT, DNS_MANAGEMENT_PORT, MANAGEMENT_PORT, UNUSED_DNS_SERVER_FEATURES
from tests.lab.journey.build import MANIFEST_TYPE, Artifacts
from tests.lab.servers import PUBLIC_PREFIX
from tests.ports.backups.s3 import S3_PORT, S3Server, run_s3_server

ADDRESS = f"{PUBLIC_PREFIX}254"
REGISTRY_HOST, S3_HOST, WEBHOOK_HOST = "mirror.example.com", "s3.example.com", "chat.example.com"
ACME_HOST = urlsplit(LETS_ENCRYPT_URL).netloc
HANDLER_PORT = 8000
_FRONTEND = f"""
defaults
    mode http
    timeout connect 30s
    timeout client 5m
    timeout server 5m
frontend internet
    bind {ADDRESS}:443 ssl crt certificates
    use_backend acme if {{ ssl_fc_sni {ACME_HOST} }}
    use_backend s3 if {{ ssl_fc_sni {S3_HOST} }}
    default_backend handler
backend acme
    http-request set-path /dir if {{ path {urlsplit(LETS_ENCRYPT_URL).path} }}
    server pebble 127.0.0.1:{ACME_PORT} ssl verify none
backend s3
    server weed 127.0.0.1:{S3_PORT}
backend handler
    server handler 127.0.0.1:{HANDLER_PORT}
"""


@frozen
class Internet:
    roots: str
    """The root certificates that a machine needs to trust all servers and the shop, in PEM format."""
    s3: S3Server
    chat: list[str]
    """The messages that the webhook has received."""

    def set_records(self, host: str, addresses: Iterable[str]) -> None:
        """Replace the A records of a host."""
        for action in ("clear-a", "add-a"):
            body = json.dumps({"host": host, "addresses": list(addresses)}).encode()
            _fetch(f"http://127.0.0.1:{DNS_MANAGEMENT_PORT}/{action}", body)


class _Handler(BaseHTTPRequestHandler):
    """Serves a read-only image registry from a directory, and receives the posts to the webhook."""

    def __init__(self, registry: Path, chat: list[str], *args) -> None:
        self._registry, self._chat = registry, chat
        super().__init__(*args)

    def do_GET(self) -> None:
        path = self._registry / urlsplit(self.path).path.lstrip("/")
        if not path.exists():
            self._reply(404, b'{"errors": [{"code": "NAME_UNKNOWN"}]}')
        elif path.parent.name == "manifests":
            manifest = path.read_bytes()
            digest = f"sha256:{hashlib.sha256(manifest).hexdigest()}"
            self._reply(200, manifest, {"Content-Type": MANIFEST_TYPE, "Docker-Content-Digest": digest})
        else:
            self._reply(200, path.read_bytes() if path.is_file() else b"{}")

    do_HEAD = do_GET

    def do_POST(self) -> None:
        self._chat.append(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["text"])
        self._reply(200, b"{}")

    def _reply(self, status: int, body: bytes, headers: dict[str, str] | None = None) -> None:
        self.send_response(status)
        for name, value in {"Content-Type": "application/json", "Content-Length": len(body), **(headers or {})}.items():
            self.send_header(name, str(value))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def log_message(self, format: str, *args) -> None:
        pass


@contextmanager
def run_internet(directory: Path, artifacts: Artifacts) -> Iterator[Internet]:
    """Run the servers, with their files in `directory`. The calling thread must be in the lab's network."""
    ca = _write_configuration(directory)
    chat: list[str] = []
    dns = (f"-dns01={ADDRESS}:53", f"-defaultIPv4={ADDRESS}", f"-management=127.0.0.1:{DNS_MANAGEMENT_PORT}")
    commands = (
        ("pebble-challtestsrv", *dns, *UNUSED_DNS_SERVER_FEATURES),
        ("pebble", "-config=pebble.json", f"-dnsserver={ADDRESS}:53"),
        ("haproxy", "-db", "-f", "haproxy.cfg"),
    )
    with ExitStack() as stack:
        log = stack.enter_context((directory / "servers.log").open("w"))
        for command in commands:
            # The programs are those of a Debian tree, so the host needs none of them.
            in_tree = 'mount --bind . "$0/mnt" && exec chroot "$0" env -C /mnt PEBBLE_VA_NOSLEEP=1 "$@"'
            prefix = ("setpriv", "--pdeathsig", "KILL", "unshare", "--mount", "sh", "-c", in_tree, artifacts.tree)
            server = stack.enter_context(subprocess.Popen([*prefix, *command], cwd=directory, stdout=log, stderr=log))
            stack.callback(server.kill)
        handler = ThreadingHTTPServer(("127.0.0.1", HANDLER_PORT), partial(_Handler, artifacts.registry, chat))
        stack.enter_context(handler)
        threading.Thread(target=handler.serve_forever).start()
        stack.callback(handler.shutdown)
        os.environ["PATH"] += f":{artifacts.programs}"
        s3 = stack.enter_context(run_s3_server(directory / "s3", ()))
        wait_until(lambda: _fetch_pebble_root(ca), "Pebble has started")
        yield Internet(ca.root + _fetch_pebble_root(ca), s3, chat)
    shutil.rmtree(directory / "s3")


def _write_configuration(directory: Path) -> PrivateCa:
    """Write the servers' settings and certificates, and return the CA that issued those."""
    ca = PrivateCa()
    (directory / "certificates").mkdir(parents=True)
    for host in (ACME_HOST, REGISTRY_HOST, S3_HOST, WEBHOOK_HOST, "127.0.0.1"):
        (directory / f"certificates/{host}.pem").write_text("".join(ca.issue(host)))
    pebble = {
        "listenAddress": f"127.0.0.1:{ACME_PORT}",
        "managementListenAddress": f"127.0.0.1:{MANAGEMENT_PORT}",
        "certificate": "certificates/127.0.0.1.pem",
        "privateKey": "certificates/127.0.0.1.pem",
        "httpPort": 80,
        "tlsPort": 443,
    }
    (directory / "pebble.json").write_text(json.dumps({"pebble": pebble}))
    (directory / "haproxy.cfg").write_text(_FRONTEND)
    return ca


def _fetch_pebble_root(ca: PrivateCa) -> str:
    """Return the root certificate that Pebble has generated, or an empty string if Pebble is not listening yet."""
    with suppress(OSError):
        return _fetch(f"https://127.0.0.1:{MANAGEMENT_PORT}/roots/0", roots=ca.root)
    return ""


def _fetch(url: str, body: bytes | None = None, roots: str | None = None) -> str:
    https = urllib.request.HTTPSHandler(context=ssl.create_default_context(cadata=roots) if roots else None)
    with urllib.request.build_opener(urllib.request.ProxyHandler({}), https).open(url, body, timeout=30) as response:
        return response.read().decode()
