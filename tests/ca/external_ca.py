"""Provides an external CA for tests. It speaks the CFSSL protocol and can misbehave on demand."""

from __future__ import annotations

import json
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import NameOID

from swarm.ca import certificates as pki
from swarm.ca.identity import PeerRole
from swarm.ca.roots import load_first_root
from swarm.ca.signing import build_authority_key_id, build_key_usage, load_authority_key, sign_certificate

SERIAL = bytes(pki.SERIAL_RANDOM_BYTES)


def build_success_response(certificate: bytes) -> bytes:
    """Return the body of a successful CFSSL response."""
    found = {"success": True, "result": {"certificate": certificate.decode()}, "errors": [], "messages": []}
    return json.dumps(found).encode()


def handle_sign_request(body: bytes, root: bytes, key: bytes, now: float) -> bytes:
    """Return the response that a CFSSL server with this root would send."""
    asked = json.loads(body)
    request, subject = asked["certificate_request"].encode(), asked["subject"]
    if asked["profile"] == "CA":
        return build_success_response(_cross_sign(request, asked["extensions"], root, key, now))
    (name,) = subject["names"]
    token_id = name["OU"].partition("swarm-token-")[2]
    org_unit = "swarm-person" if token_id else name["OU"]
    role = next(role for role, unit in pki.ORG_UNITS_BY_ROLE.items() if unit == org_unit)
    return build_success_response(issue_leaf(request, subject["CN"], name["O"], role, root, key, now, token_id))


def issue_leaf(
    request: bytes, node: str, cluster: str, role: PeerRole, root: bytes, key: bytes, now: float, token_id: str = ""
) -> bytes:
    """Issue a leaf certificate signed by this root."""
    return pki.CertificateAuthority(root, key).issue(
        request, node_id=node, cluster_id=cluster, role=role, token_id=token_id, expiry_s=86400, serial=SERIAL, now=now
    )


def _cross_sign(request: bytes, extensions: list[dict[str, Any]], root: bytes, key: bytes, now: float) -> bytes:
    csr, old = x509.load_pem_x509_csr(request), load_first_root(root)
    assert csr.is_signature_valid
    (limits,) = extensions
    assert (limits["id"], limits["value"]) == ("2.5.29.19", "30060101ff020100")
    assert csr.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    builder = x509.CertificateBuilder(
        old.subject, csr.subject, csr.public_key(), 7, old.not_valid_before_utc, old.not_valid_after_utc
    )
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    builder = builder.add_extension(build_key_usage(is_ca=True), critical=True)
    builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(csr.public_key()), critical=False)
    builder = builder.add_extension(build_authority_key_id(old), critical=False)
    return sign_certificate(builder, load_authority_key(key)).public_bytes(Encoding.PEM)


@contextmanager
def serve_https(
    directory: Path,
    root: bytes,
    key: bytes,
    now: float,
    answer: Callable[[bytes], bytes],
    *,
    verifies_clients: bool = False,
) -> Iterator[str]:
    """Run an HTTPS server with a certificate from this root, and yield its URL. The server responds to every POST by
    calling `answer`.
    """
    own = pki.generate_key(b"t" * pki.KEY_RANDOM_BYTES)
    pair = directory / "signer.pem"
    pair.write_bytes(own + issue_leaf(pki.create_csr(own), "localhost", "signer", PeerRole.WORKER, root, key, now))

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = answer(self.rfile.read(int(self.headers["Content-Length"])))
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *args: Any) -> None:
            pass

    server = ThreadingHTTPServer(("localhost", 0), Handler)
    server.daemon_threads = True
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair)
    if verifies_clients:
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(cadata=root.decode())
    server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05})
    thread.start()
    try:
        yield f"https://localhost:{server.server_port}/api/v1/cfssl/sign"
    finally:
        server.shutdown()
        thread.join()
        server.server_close()
