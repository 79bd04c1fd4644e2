"""Tests the certificates that the etcd benchmark uses."""

from __future__ import annotations

import ssl
from pathlib import Path

from benchmarks._etcd import write_certificates
from tests.ca.test_certificates import handshake


def test_python_3_13_accepts_the_certificates(tmp_path: Path) -> None:
    """Python 3.13 verifies certificates strictly by default, and the benchmarks' etcd client keeps that default."""
    write_certificates(tmp_path)
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(tmp_path / "node.pem", tmp_path / "node.key")
    client = ssl.create_default_context(cafile=tmp_path / "root.pem")
    client.verify_flags |= ssl.VERIFY_X509_STRICT
    handshake(client, server, "127.0.0.1")
