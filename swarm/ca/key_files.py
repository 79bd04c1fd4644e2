"""Defines the formats of the key files: a node's identity file, and the data key that encrypts the Raft log.

A certificate and its key share one file, which is replaced by a single rename, so a crash cannot leave a mismatched
pair. The files are PEM text, which standard tools can read. This module does no I/O; `ports.storage.state_dir` writes
the bytes.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Sequence

from swarm.ca.certificates import CertificateError, check_key_pair, load_certificates
from swarm.ca.credentials import Credentials

DATA_KEY_BYTES = 32
"""The length of a data key, which is an AES-256 key."""
_PRIVATE_KEY_PEM_HEADER = b"-----BEGIN PRIVATE KEY-----"
_PRIVATE_KEY_PEM_FOOTER = b"-----END PRIVATE KEY-----"
_DATA_KEY_PEM_HEADER = "-----BEGIN SWARM DATA KEY-----"
_DATA_KEY_PEM_FOOTER = "-----END SWARM DATA KEY-----"
_CHECKSUM_BYTES = 8


def encode_identity(certificate_pem: bytes, key_pem: bytes) -> bytes:
    """Return the content of an identity file: the private key, followed by the certificate and its chain."""
    check_key_pair(certificate_pem, key_pem)
    return key_pem.strip() + b"\n" + certificate_pem.strip() + b"\n"


def decode_identity(data: bytes, root_pem: bytes) -> Credentials:
    """Parse an identity file into credentials. Raises `CertificateError` if it is corrupt or the key does not match."""
    start, end = data.find(_PRIVATE_KEY_PEM_HEADER), data.find(_PRIVATE_KEY_PEM_FOOTER)
    if start < 0 or end < start:
        raise CertificateError("the file contains no private key")
    end += len(_PRIVATE_KEY_PEM_FOOTER)
    key_pem, certificate_pem = data[start:end] + b"\n", data[end:].lstrip()
    load_certificates(root_pem)
    check_key_pair(certificate_pem, key_pem)
    return Credentials(certificate_pem, key_pem, root_pem)


def encode_data_key(key: bytes) -> bytes:
    """Return the content of a data key file: the key and a checksum, which distinguishes corruption from a wrong key."""
    if len(key) != DATA_KEY_BYTES:
        raise ValueError(f"a data key must have {DATA_KEY_BYTES} bytes, not {len(key)}")
    body = base64.b64encode(key + _compute_checksum(key)).decode("ascii")
    return f"{_DATA_KEY_PEM_HEADER}\n{body}\n{_DATA_KEY_PEM_FOOTER}\n".encode("ascii")


def decode_data_key(data: bytes) -> bytes:
    """Parse a data key file. Raises `CertificateError` if it is corrupt."""
    lines = data.decode("ascii", "replace").split()
    text = " ".join(lines)
    if not (text.startswith(_DATA_KEY_PEM_HEADER) and text.endswith(_DATA_KEY_PEM_FOOTER)):
        raise CertificateError("the file contains no data key")
    try:
        raw = base64.b64decode(
            text[len(_DATA_KEY_PEM_HEADER) : -len(_DATA_KEY_PEM_FOOTER)].replace(" ", ""), validate=True
        )
    except ValueError:
        raise CertificateError("the data key is not valid base64") from None
    key, check = raw[:DATA_KEY_BYTES], raw[DATA_KEY_BYTES:]
    if len(key) != DATA_KEY_BYTES or check != _compute_checksum(key):
        raise CertificateError("the data key does not match its checksum")
    return key


def encode_data_keys(keys: Sequence[bytes]) -> bytes:
    """Return the content of a file that holds several data keys, newest first. The file holds more than one key during
    a key rotation.
    """
    return b"".join(map(encode_data_key, keys))


def decode_data_keys(data: bytes) -> tuple[bytes, ...]:
    """Parse all data keys in a file, newest first. Raises `CertificateError` if it is corrupt."""
    end = _DATA_KEY_PEM_FOOTER.encode("ascii")
    parts = data.strip().split(end)
    return tuple(decode_data_key(part + end) for part in parts[: max(len(parts) - 1, 1)])


def _compute_checksum(key: bytes) -> bytes:
    return hashlib.sha256(b"swarm data key" + key).digest()[:_CHECKSUM_BYTES]
