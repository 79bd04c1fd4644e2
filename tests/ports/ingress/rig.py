"""Runs the real HAProxy between test clients and test servers, in a network namespace of its own."""

from __future__ import annotations

import http.client
import json
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler
from itertools import count
from pathlib import Path
from typing import Any

import h2.config
import h2.connection
import h2.events
import h2.exceptions
import h2.settings
import trio
from attrs import frozen
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from wsproto.utilities import generate_accept_token

from swarm.plan.ingress.proxy_state import ProxySettings, ProxyState, RouteTarget, ServerCertificate, Site
from swarm.ports.ingress.haproxy import HAProxy
from swarm.ports.ingress.location import find_proxy_directory
from swarm.ports.ingress.proxy_process import ProxyProcess, find_processes
from tests.lab.network import Space, new_space

TIMEOUT_S = 60


def wait_until(condition: Callable[[], object]) -> None:
    """Poll until the condition holds."""
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def make_site(host: str, port: int = 61000, *more: RouteTarget, has_tls: bool = False, **options: Any) -> Site:
    """Return a site that routes the path / to the hidden port `port`, and also has the routes in `more`."""
    return Site(host, (RouteTarget(port=port), *more), has_tls=has_tls, **options)


def make_state(
    *items: Site | ServerCertificate,
    empty_ports: tuple[int, ...] = (),
    held_ports: tuple[int, ...] = (),
    mixed_ports: tuple[int, ...] = (),
    **settings: Any,
) -> ProxyState:
    """Return a state with these sites and certificates."""
    sites = {item.host: item for item in items if isinstance(item, Site)}
    certificates = {item.host: item for item in items if isinstance(item, ServerCertificate)}
    ports = map(frozenset, (empty_ports, held_ports, mixed_ports))
    return ProxyState(ProxySettings(**settings), sites, certificates, *ports)


def make_certificate(host: str, label: str, *other_names: str) -> ServerCertificate:
    """Return a self-signed certificate whose common name is the label."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, label)])
    validity = datetime(2020, 1, 1, tzinfo=UTC), datetime(2090, 1, 1, tzinfo=UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, *validity).add_extension(
        x509.SubjectAlternativeName(map(x509.DNSName, (host, *other_names))), critical=False
    )
    pem = serialization.Encoding.PEM
    key_pem = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return ServerCertificate(host, builder.sign(key, hashes.SHA256()).public_bytes(pem).decode(), key_pem.decode())


def connect_tls(host: str | None, port: int = 443, protocol: str = "http/1.1") -> ssl.SSLSocket:
    """Connect to the proxy without verifying its certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols([protocol])
    return context.wrap_socket(socket.create_connection(("127.0.0.1", port), TIMEOUT_S), server_hostname=host)


def fetch_certificate_label(host: str | None) -> str:
    """Return the common name of the certificate that the proxy presents for the host."""
    with connect_tls(host) as connection:
        subject = x509.load_der_x509_certificate(connection.getpeercert(True)).subject
    return subject.rfc4514_string().removeprefix("CN=")


@frozen
class Reply:
    """The proxy's response."""

    status: int
    headers: http.client.HTTPMessage
    body: bytes

    @property
    def seen(self) -> dict[str, Any]:
        """The test server's description of the request."""
        assert self.status == 200, self
        return json.loads(self.body)


def fetch(
    host: str,
    path: str = "/",
    headers: Mapping[str, str] | None = None,
    *,
    port: int = 80,
    tls: bool = False,
    client: str = "127.0.0.1",
    method: str = "GET",
) -> Reply:
    """Send one request from the address `client`, on a new connection."""
    connection = http.client.HTTPConnection("::1" if ":" in client else "127.0.0.1", port, TIMEOUT_S, (client, 0))
    if tls:
        connection.sock = connect_tls(None, 443 if port == 80 else port)
    try:
        connection.request(method, path, headers={"Host": host, **(headers or {})})
        response = connection.getresponse()
        return Reply(response.status, response.headers, response.read())
    finally:
        connection.close()


class Server:
    """Stands in for a hidden port and its task. It answers each request with a description of that request."""

    _serials = count()

    def __init__(self, port: int, *, is_h2c: bool = False) -> None:
        self.port = port
        self.open_connections: set[int] = set()
        self.on_request: Callable[[str], None] = lambda _path: None
        """Called with the path before each response."""
        self.streams_max = 100
        self._serve = self._serve_h2c if is_h2c else self._serve_http
        self._listener = socket.create_server(("0.0.0.0", port))
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        """Refuse new connections, but keep serving the open ones."""
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def accept_both_protocols(self) -> None:
        """Choose between h2c and HTTP/1.1 for each new connection."""

        def serve(connection: socket.socket, describe: Callable[..., bytes]) -> None:
            is_h2c = connection.recv(3, socket.MSG_PEEK) == b"PRI"
            (self._serve_h2c if is_h2c else self._serve_http)(connection, describe)

        self._serve = serve

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=self._run, args=(self._listener.accept()[0],), daemon=True).start()

    def _run(self, connection: socket.socket) -> None:
        serial, address = next(self._serials), connection.getsockname()[0]
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

        def describe(path: str, headers: Mapping[str, str]) -> bytes:
            self.on_request(path)
            seen = {"port": self.port, "connection": serial, "address": address, "path": path}
            return json.dumps({**seen, **{name.lower(): value for name, value in headers.items()}}).encode()

        self.open_connections.add(serial)
        with connection, suppress(OSError, h2.exceptions.ProtocolError):  # HAProxy resets streams that it never opened
            self._serve(connection, describe)
        self.open_connections.discard(serial)

    def _serve_http(self, connection: socket.socket, describe: Callable[..., bytes]) -> None:
        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_GET(self) -> None:
                if self.headers["Upgrade"]:
                    return self.echo()
                headers = {name: ", ".join(self.headers.get_all(name)) for name in self.headers}
                body = describe(self.requestline.split()[1], headers)
                status = int(self.headers["Status"] or 200)
                return connection.sendall(b"HTTP/1.1 %d \r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body))

            do_POST = do_GET

            def echo(self) -> None:
                token = generate_accept_token(self.headers["Sec-WebSocket-Key"].encode())
                head = b"HTTP/1.1 101 \r\nConnection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: %s\r\n\r\n"
                connection.sendall(head % token)
                while data := connection.recv(4096):
                    connection.sendall(data)

        Handler(connection, ("", 0), None)

    def _serve_h2c(self, connection: socket.socket, describe: Callable[..., bytes]) -> None:
        peer = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False, header_encoding="utf-8"))
        limits = {h2.settings.SettingCodes.MAX_CONCURRENT_STREAMS: self.streams_max}
        peer.local_settings = h2.settings.Settings(client=False, initial_values=limits)
        peer.initiate_connection()
        connection.sendall(peer.data_to_send())
        while data := connection.recv(65536):
            for event in peer.receive_data(data):
                if isinstance(event, h2.events.RequestReceived):
                    headers = dict(event.headers)
                    body = describe(headers[":path"], headers)
                    peer.send_headers(event.stream_id, [(":status", "200")])
                    peer.send_data(event.stream_id, body)
                    peer.send_headers(event.stream_id, [("grpc-status", "0")], end_stream=True)
            connection.sendall(peer.data_to_send())


class Rig:
    """A node's proxy, and the servers behind it."""

    def __init__(self, space: Space, state_dir: Path, stack: ExitStack) -> None:
        self.space, self.state_dir, self._stack = space, state_dir, stack
        self.restart_daemon()

    def restart_daemon(self) -> None:
        """Simulate a daemon restart by replacing the `HAProxy` object. The HAProxy processes keep running."""
        self.proxy = HAProxy(self.state_dir, netns_prefix=self.space.inside)

    def serve(self, port: int, *, is_h2c: bool = False, kind: type[Server] = Server) -> Server:
        """Start a server on the hidden port."""
        server = kind(port, is_h2c=is_h2c)
        self._stack.callback(server.close)
        return server

    def apply(self, *items: Site | ServerCertificate, **options: Any) -> Mapping[str, str]:
        """Apply the state that `make_state` returns for the arguments."""
        return trio.run(self.proxy.apply, make_state(*items, **options))

    def read_log(self, path: str) -> list[list[str]]:
        """Return the fields of each line that the proxy has logged for the path."""
        log = self.state_dir / "proxy.log"
        return [line.split() for line in log.read_text().splitlines() if f" {path} " in line] if log.exists() else []

    @property
    def directory(self) -> Path | None:
        return find_proxy_directory(self.state_dir, "")

    @property
    def process(self) -> ProxyProcess:
        """The newest HAProxy process."""
        return find_processes(self.directory)[-1]


@contextmanager
def open_rig(state_dir: Path) -> Iterator[Rig]:
    """Move this thread into a new network namespace, and yield a rig with a server on port 61000."""
    with new_space() as space, space.entered(), ExitStack() as stack:
        rig = Rig(space, state_dir, stack)
        rig.serve(61000)
        try:
            yield rig
        finally:
            trio.run(rig.proxy.stop)
