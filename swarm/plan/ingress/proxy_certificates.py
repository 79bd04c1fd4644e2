"""Prepares certificates for HAProxy. Pure.

A certificate is sent as the payload of a runtime command, which ends at the first empty line. So only well-formed PEM
blocks are copied, and any text between them is dropped.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable

from swarm.plan.ingress.proxy_map import is_valid_host
from swarm.plan.ingress.proxy_state import ServerCertificate

DEFAULT_CERTIFICATE_FILE = "default.pem"
CERTIFICATE_DIRECTORY = "certificates"
BUNDLE_BYTES_MAX = 15_000
"""The maximum size of a chain with its key. A runtime command must fit into HAProxy's buffer of 16 KB."""
_BLOCK_PATTERN = re.compile(r"-----BEGIN ([A-Z ]+)-----([A-Za-z0-9+/=\s]+)-----END \1-----", re.ASCII)
_PEM_LINE_LENGTH = 64
_KEY_LABELS = ("PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY")


def render_bundle(certificate: ServerCertificate) -> str:
    """Return the chain followed by the private key, in PEM format.

    Raises ValueError if the host name is invalid, the chain or key is not in PEM format, or the result is too large.
    """
    if not is_valid_host(certificate.host):
        raise ValueError("the host name is invalid")
    chain = _list_blocks(certificate.chain, ("CERTIFICATE",))
    keys = _list_blocks(certificate.key, _KEY_LABELS)
    if not chain or not keys:
        raise ValueError("the certificate or its key is not in PEM format")
    bundle = "".join([*chain, keys[0]])
    if len(bundle) > BUNDLE_BYTES_MAX:
        raise ValueError(f"the chain and its key are larger than {BUNDLE_BYTES_MAX} bytes: use a shorter chain")
    return bundle


def format_certificate_path(host: str) -> str:
    """Return the path of the PEM file with a host's chain and key. HAProxy's runtime API uses it as the certificate's
    name.

    The file is named after a hash of the host, because the host name may be too long for a file name, and HAProxy
    treats suffixes such as `.key` specially.
    """
    return f"{CERTIFICATE_DIRECTORY}/{hashlib.sha256(host.encode()).hexdigest()[:32]}.pem"


def format_list_entry(host: str) -> str:
    """Return a host's line in HAProxy's `crt-list` file.

    The line has an SNI filter, so the certificate is presented only for this host, even if it is valid for other names.
    """
    return f"{format_certificate_path(host)} {host}\n"


def render_certificate_list(hosts: Iterable[str]) -> str:
    """Return the text of HAProxy's `crt-list` file for these hosts.

    The first entry is the default certificate, which is presented to clients that ask for a host that is not listed.
    """
    return "".join([f"{DEFAULT_CERTIFICATE_FILE} !*\n", *map(format_list_entry, sorted(hosts))])


def _list_blocks(text: str, labels: tuple[str, ...]) -> list[str]:
    blocks = []
    for label, body in _BLOCK_PATTERN.findall(text):
        if label in labels:
            data = "".join(body.split())
            lines = [data[start : start + _PEM_LINE_LENGTH] for start in range(0, len(data), _PEM_LINE_LENGTH)]
            blocks.append("\n".join([f"-----BEGIN {label}-----", *lines, f"-----END {label}-----\n"]))
    return blocks
