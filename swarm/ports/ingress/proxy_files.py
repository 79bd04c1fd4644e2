"""Reads and writes the files from which HAProxy starts. The calls block, and raise OSError.

Each file is replaced atomically and is valid on its own, so HAProxy can start from the directory at any time.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from swarm.plan.ingress.proxy_aborts import ABORT_FILTER, ABORT_FILTER_FILE
from swarm.plan.ingress.proxy_certificates import (
    CERTIFICATE_DIRECTORY,
    DEFAULT_CERTIFICATE_FILE,
    format_certificate_path,
    render_certificate_list,
)
from swarm.plan.ingress.proxy_config import CERTIFICATE_LIST_FILE
from swarm.plan.ingress.proxy_map import MAP_FILE, format_map, parse_map
from swarm.ports.storage import disk

CONFIG_FILE = "haproxy.cfg"
_PENDING_FILE = "pending"
_TEMPORARY_FILE = "temporary"
_DEFAULT_CERTIFICATE_NAME = "swarm ingress default certificate"


class ProxyFiles:
    """The files in the directory of a node's proxy. Only the daemon's user can read them."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def read_config(self) -> str:
        """Return the configuration, or "" if there is none."""
        return self._read(CONFIG_FILE)

    def write_config(self, text: str) -> None:
        """Write the configuration with its Lua filter, and the default certificate if it is missing."""
        if not self._read(DEFAULT_CERTIFICATE_FILE):
            self._write(DEFAULT_CERTIFICATE_FILE, _generate_default_bundle())
        self._write(ABORT_FILTER_FILE, ABORT_FILTER)
        self._write(CONFIG_FILE, text)

    def read_map(self) -> dict[str, str]:
        """Return the entries of HAProxy's map file, which holds the routes and access rules."""
        return parse_map(self._read(MAP_FILE))

    def write_map(self, entries: Mapping[str, str]) -> None:
        """Replace HAProxy's map file, which holds the routes and access rules."""
        self._write(MAP_FILE, format_map(entries))

    def read_bundles(self) -> dict[str, str]:
        """Return the certificate chains with their keys, by host."""
        names = disk.list_directory(str(self.directory / CERTIFICATE_DIRECTORY))
        parts = (self._read(f"{CERTIFICATE_DIRECTORY}/{name}").partition("\n") for name in names)
        return {host: bundle for host, _, bundle in parts}

    def write_bundle(self, host: str, bundle: str) -> None:
        """Store a host's chain and key. The first line names the host; PEM parsers skip it."""
        (self.directory / CERTIFICATE_DIRECTORY).mkdir(mode=0o700, exist_ok=True)
        self._write(format_certificate_path(host), f"{host}\n{bundle}")

    def remove_bundle(self, host: str) -> None:
        """Remove a host's chain and key, if they exist."""
        (self.directory / format_certificate_path(host)).unlink(missing_ok=True)

    def write_certificate_list(self, hosts: Iterable[str]) -> None:
        """Write the list of certificates (HAProxy's `crt-list`) that the next process loads when it starts."""
        self._write(CERTIFICATE_LIST_FILE, render_certificate_list(hosts))

    def read_pending_hosts(self) -> set[str]:
        """Return the hosts whose certificate in the running process may differ from their file."""
        return set(self._read(_PENDING_FILE).split())

    def write_pending_hosts(self, hosts: Iterable[str]) -> None:
        """Record the hosts whose certificates are about to change, so that the next daemon can repeat the changes if
        this one crashes.
        """
        self._write(_PENDING_FILE, "\n".join(hosts))

    def _read(self, name: str) -> str:
        try:
            return (self.directory / name).read_text(errors="replace")
        except FileNotFoundError:
            return ""

    def _write(self, name: str, text: str) -> None:
        temporary = self.directory / _TEMPORARY_FILE
        temporary.unlink(missing_ok=True)
        disk.write_new_file(str(temporary), text.encode(), 0o600)
        os.replace(temporary, self.directory / name)


def _generate_default_bundle() -> str:
    """Return a self-signed certificate that names no host, followed by its key."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, _DEFAULT_CERTIFICATE_NAME)])
    validity = datetime(2020, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, tzinfo=UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number(), *validity)
    pem = serialization.Encoding.PEM
    key_pem = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return (builder.sign(key, hashes.SHA256()).public_bytes(pem) + key_pem).decode()
