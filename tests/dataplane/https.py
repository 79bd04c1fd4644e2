"""Provides a private CA, and an HTTPS client that runs on a lab's external host and verifies certificates."""

from __future__ import annotations

import datetime
import ipaddress
import socket
import ssl
from http.client import HTTPConnection, HTTPException

from attrs import frozen
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from swarm.ca.signing import build_key_usage
from tests.dataplane.lab import Lab

PEM = serialization.Encoding.PEM
TIMEOUT_S = 30.0


class PrivateCa:
    """A throwaway certificate authority. Its certificates pass the strict verification of Python 3.13."""

    def __init__(self) -> None:
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "lab root")])
        root = self._start_certificate(self._name, self._key).add_extension(x509.BasicConstraints(True, None), True)
        self.root = self._sign(root.add_extension(build_key_usage(is_ca=True), True))
        """The root certificate, in PEM format."""

    def issue(self, host: str) -> tuple[str, str]:
        """Return a server certificate for a host name or an IP address, and its key, in PEM format."""
        key = ec.generate_private_key(ec.SECP256R1())
        name = x509.IPAddress(ipaddress.ip_address(host)) if host[-1].isdigit() else x509.DNSName(host)
        leaf = self._start_certificate(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, host)]), key)
        leaf = leaf.add_extension(x509.SubjectAlternativeName([name]), False)
        leaf = leaf.add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), False)
        key_pem = key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        return self._sign(leaf), key_pem.decode()

    def _start_certificate(self, subject: x509.Name, key: ec.EllipticCurvePrivateKey) -> x509.CertificateBuilder:
        now = datetime.datetime.now(datetime.UTC)
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(hours=1))
            .not_valid_after(now + datetime.timedelta(days=90))
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), False)
        )

    def _sign(self, builder: x509.CertificateBuilder) -> str:
        return builder.sign(self._key, hashes.SHA256()).public_bytes(PEM).decode()


@frozen
class Response:
    """An HTTP response, and the certificate of the connection that carried it."""

    status: int
    headers: dict[str, str]
    """The headers, with lowercase names."""
    body: str
    serial: str
    """The serial number of the server's certificate, or empty without TLS."""


class Client:
    """An HTTP client on the lab's external host. It trusts only the certificates in `root`, which is in PEM format."""

    def __init__(self, nodes: Lab, root: str) -> None:
        self._nodes = nodes
        self._context = ssl.create_default_context(cadata=root)

    def connect(self, address: str, port: int, timeout_s: float = TIMEOUT_S) -> socket.socket:
        """Open a TCP connection from the external host."""
        with self._nodes.client.space.entered():
            return socket.create_connection((address, port), timeout_s)

    def get(self, address: str, host: str, path: str = "/", *, port: int = 443, has_tls: bool = True) -> Response:
        """Send a GET request for `host` to `address`, on a new connection. Raises OSError and HTTPException."""
        connection, serial = HTTPConnection(host), ""
        connection.sock = self.connect(address, port)
        try:
            if has_tls:
                connection.sock = secured = self._context.wrap_socket(connection.sock, server_hostname=host)
                serial = str((secured.getpeercert() or {})["serialNumber"])
            connection.request("GET", path)
            response = connection.getresponse()
            headers = {name.lower(): value for name, value in response.getheaders()}
            return Response(response.status, headers, response.read().decode(), serial)
        finally:
            connection.close()

    def list_serials(self, host: str, path: str = "/", *, port: int = 443) -> list[str]:
        """Return, for each node, the serial number of its certificate for `host`. A node's entry is empty unless it
        presents a valid certificate and responds with status 200.
        """
        serials = []
        for machine in self._nodes.on.values():
            try:
                response = self.get(machine.address, host, path, port=port)
                serials.append(response.serial if response.status == 200 else "")
            except (OSError, HTTPException):
                serials.append("")
        return serials
