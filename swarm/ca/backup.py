"""Defines the backup file format: a readable header followed by the cluster's state, which may be encrypted.

    the line "swarm backup", one line of JSON (`BackupHeader`), the body

A sealed body is encrypted with AES-256-GCM, under a key that scrypt derives from the passphrase and the header's salt.
The preceding lines are authenticated as associated data, so no part of the file can be changed unnoticed. An unsealed
body is checked against the SHA-256 digest in the header, which detects corruption but not tampering. The caller decides
whether a backup may be written without a passphrase.
"""

from __future__ import annotations

import hashlib
import json

from attrs import asdict
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

from swarm.classes import frozen

BACKUP_MAGIC = b"swarm backup\n"
BACKUP_FORMAT_VERSION = 1
SALT_BYTES = 16
NONCE_BYTES = 12
KEY_BYTES = 32
SCRYPT_N = 1 << 17
SCRYPT_R = 8
SCRYPT_P = 1
"""The scrypt parallelization parameter.

With `SCRYPT_N` and `SCRYPT_R`, each passphrase attempt takes 128 MB and half a second, the minimum that OWASP
recommends. Each file stores its own parameters.
"""
SCRYPT_N_MAX = 1 << 20
"""The largest accepted scrypt cost. A file that requires more than 1 GB was not written by swarm."""
HEADER_BYTES_MAX = 4096
DETECTION_PREFIX_BYTES = len(BACKUP_MAGIC) + HEADER_BYTES_MAX
"""The number of leading bytes that are enough to tell whether a file is a backup."""


class BackupError(Exception):
    """Raised when a file is not a backup, is corrupt, or cannot be decrypted with the passphrase. The message says which."""


@frozen
class BackupHeader:
    """The header of a backup file, which can be read without the passphrase."""

    cluster_id: str
    index: int
    """The Raft index of the newest change in the backup."""
    created_at: float
    sealed: bool = False
    salt: str = ""
    nonce: str = ""
    sha256: str = ""
    """The checksum of an unsealed body."""
    n: int = SCRYPT_N
    r: int = SCRYPT_R
    p: int = SCRYPT_P
    format: int = BACKUP_FORMAT_VERSION


def encode(cluster_id: str, index: int, created_at: float, body: bytes, passphrase: str, random_bytes: bytes) -> bytes:
    """Return the content of a backup file, which is not encrypted if the passphrase is empty.

    `random_bytes` must be `SALT_BYTES + NONCE_BYTES` fresh random bytes.
    """
    if len(random_bytes) != SALT_BYTES + NONCE_BYTES:
        raise ValueError(f"a backup requires exactly {SALT_BYTES + NONCE_BYTES} random bytes")
    if not passphrase:
        header = BackupHeader(cluster_id, index, created_at, sha256=hashlib.sha256(body).hexdigest())
        return _encode_header(header) + body
    salt, nonce = random_bytes[:SALT_BYTES], random_bytes[SALT_BYTES:]
    header = BackupHeader(cluster_id, index, created_at, sealed=True, salt=salt.hex(), nonce=nonce.hex())
    head = _encode_header(header)
    return head + AESGCM(_derive_key(header, passphrase)).encrypt(nonce, body, head)


def parse_header(data: bytes) -> BackupHeader:
    """Return the header of a backup file. Raises `BackupError` if it is not a backup that this version can read."""
    return _split_file(data)[0]


def decode(data: bytes, passphrase: str) -> tuple[BackupHeader, bytes]:
    """Return a backup's header and body. Raises `BackupError` if the file is corrupt, or the passphrase is missing or
    wrong.
    """
    header, head, body = _split_file(data)
    if not header.sealed:
        if hashlib.sha256(body).hexdigest() != header.sha256:
            raise BackupError("the file is corrupt: its content has changed since it was written")
        return header, body
    if not passphrase:
        raise BackupError(
            "the backup is encrypted: provide the passphrase with --passphrase -, @FILE or SWARM_PASSPHRASE"
        )
    try:
        return header, AESGCM(_derive_key(header, passphrase)).decrypt(bytes.fromhex(header.nonce), body, head)
    except (InvalidTag, ValueError):
        raise BackupError(
            "the backup cannot be decrypted: the passphrase is wrong, or the file was modified or truncated"
        ) from None


def _derive_key(header: BackupHeader, passphrase: str) -> bytes:
    kdf = Scrypt(salt=bytes.fromhex(header.salt), length=KEY_BYTES, n=header.n, r=header.r, p=header.p)
    return kdf.derive(passphrase.encode())


def _encode_header(header: BackupHeader) -> bytes:
    return BACKUP_MAGIC + json.dumps(asdict(header), sort_keys=True).encode("ascii") + b"\n"


def _split_file(data: bytes) -> tuple[BackupHeader, bytes, bytes]:
    if not data.startswith(BACKUP_MAGIC):
        raise BackupError("the file is not a swarm backup")
    end = data.find(b"\n", len(BACKUP_MAGIC), len(BACKUP_MAGIC) + HEADER_BYTES_MAX)
    try:
        plain = json.loads(data[len(BACKUP_MAGIC) : end]) if end > 0 else None
        if not isinstance(plain, dict):
            raise ValueError("no header")
        if plain.get("format") != BACKUP_FORMAT_VERSION:
            raise BackupError(
                f"the backup has format {plain.get('format')!r}, but this version reads only format {BACKUP_FORMAT_VERSION}"
            )
        header = BackupHeader(**plain)
        # The header is not authenticated yet, so bound the scrypt parameters before any key is derived from them.
        if {type(header.n), type(header.r), type(header.p)} != {int}:
            raise TypeError("scrypt")
        if not (1 < header.n <= SCRYPT_N_MAX and 0 < header.r <= SCRYPT_R and 0 < header.p <= 16):
            raise ValueError("scrypt")
        bytes.fromhex(header.salt), bytes.fromhex(header.nonce)
    except (ValueError, TypeError, RecursionError):
        raise BackupError("the file is corrupt: its header cannot be read") from None
    return header, data[: end + 1], data[end + 1 :]
