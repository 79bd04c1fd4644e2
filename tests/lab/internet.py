"""Simulates the Internet in the client's namespace of a lab of servers, which has no route out.

    with open_servers("shop") as lab, run_internet(lab, [build_postgres()]) as internet:
        lab.add("m1", files=internet.files)

| Service | Stand-in |
|---|---|
| DNS | `pebble-challtestsrv`. Every name without records of its own resolves to `ADDRESS` |
| Let's Encrypt | Pebble, under the real host name. It validates over port 80 as usual |
| S3 | SeaweedFS |
| The image registry, and the chat's webhook | `_Handler` |

HAProxy terminates TLS for all of them, with a certificate from a CA that the machines trust. The programs are the
host's, so a test has the marker `needs(*NEEDS)`.
"""

from __future__ import annotations

import hashlib
import json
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
from tests.lab.images import MANIFEST_TYPE, Image
from tests.lab.network import Space
from tests.lab.servers import PUBLIC_PREFIX, SshLab
from tests.ports.backups.s3 import S3_PORT, S3Server, run_s3_server

NEEDS = ("pebble", "haproxy", "seaweedfs")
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
listen plain-s3
    bind {ADDRESS}:{S3_PORT}
    server weed 127.0.0.1:{S3_PORT}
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
    space: Space
    roots: str
    """The root certificates that a machine needs to trust all servers and the shop, in PEM format."""
    s3: S3Server
    chat: list[str]
    """The messages that the webhook has received."""

    @property
    def files(self) -> dict[str, str]:
        """The files that connect a machine to these servers."""
        return {
            "/etc/rc.local": f"echo nameserver {ADDRESS} >/etc/resolv.conf\n",
            "/etc/ssl/certs/ca-certificates.crt": self.roots,
            "/etc/docker/daemon.json": json.dumps({"registry-mirrors": [f"https://{REGISTRY_HOST}"]}),
        }

    def set_records(self, host: str, addresses: Iterable[str]) -> None:
        """Replace the A records of a host."""
        for action in ("clear-a", "add-a"):
            body = json.dumps({"host": host, "addresses": list(addresses)}).encode()
            _fetch(self.space, f"http://127.0.0.1:{DNS_MANAGEMENT_PORT}/{action}", body)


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
def run_internet(lab: SshLab, images: Iterable[Image] = ()) -> Iterator[Internet]:
    """Run the servers, with a registry that serves `images` as a mirror of Docker Hub."""
    space, directory, logs = lab.network, lab.folder / "internet", lab.hardware.logs
    ca = _write_configuration(directory)
    _link_images(directory / "registry", images)
    chat: list[str] = []
    dns = (f"-dns01={ADDRESS}:53", f"-defaultIPv4={ADDRESS}", f"-management=127.0.0.1:{DNS_MANAGEMENT_PORT}")
    commands = (
        ("pebble-challtestsrv", *dns, *UNUSED_DNS_SERVER_FEATURES),
        ("env", "PEBBLE_VA_NOSLEEP=1", "pebble", "-config=pebble.json", f"-dnsserver={ADDRESS}:53"),
        ("haproxy", "-db", "-f", "haproxy.cfg"),
    )
    with ExitStack() as stack:
        log = stack.enter_context((logs / "internet.log").open("w"))
        prefix = (*space.inside, "setpriv", "--pdeathsig", "KILL")
        for command in commands:
            server = stack.enter_context(subprocess.Popen([*prefix, *command], cwd=directory, stdout=log, stderr=log))
            stack.callback(server.kill)
        with space.entered():
            handler = ThreadingHTTPServer(("127.0.0.1", HANDLER_PORT), partial(_Handler, directory / "registry", chat))
        stack.enter_context(handler)
        threading.Thread(target=handler.serve_forever).start()
        stack.callback(handler.shutdown)
        s3 = stack.enter_context(run_s3_server(directory / "s3", space.inside))
        stack.callback(shutil.copy, directory / "s3/weed.log", logs)
        wait_until(lambda: _fetch_pebble_root(space, ca), "Pebble has started")
        yield Internet(space, ca.root + _fetch_pebble_root(space, ca), s3, chat)


def _link_images(registry: Path, images: Iterable[Image]) -> None:
    """Link the images' files under the paths of the registry's HTTP API."""
    for image in images:
        name = image.reference.rpartition(":")[0]
        for file in image.folder.glob("*/*"):
            link = registry / "v2" / (name if "/" in name else f"library/{name}") / file.relative_to(image.folder)
            link.parent.mkdir(parents=True, exist_ok=True)
            if not link.exists():  # Two tags may share a layer.
                link.symlink_to(file)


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


def _fetch_pebble_root(space: Space, ca: PrivateCa) -> str:
    """Return the root certificate that Pebble has generated, or an empty string if Pebble is not listening yet."""
    with suppress(OSError):
        return _fetch(space, f"https://127.0.0.1:{MANAGEMENT_PORT}/roots/0", roots=ca.root)
    return ""


def _fetch(space: Space, url: str, body: bytes | None = None, roots: str | None = None) -> str:
    https = urllib.request.HTTPSHandler(context=ssl.create_default_context(cadata=roots) if roots else None)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), https)
    with space.entered(), opener.open(url, body, timeout=30) as response:
        return response.read().decode()
