"""Creates restic repositories that open quickly, and holds the values that the tests of restic share."""

from __future__ import annotations

import base64
import hashlib
import json
import os
from collections.abc import Sequence
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

from swarm.model.backups.targets import CLUSTER_REPOSITORY, RepositoryAccess, TargetConnection
from swarm.model.ids import Instant

PASSWORD = "correct horse battery"
AT = Instant(1_700_000_000.25)
PROGRAMS = [pytest.param(name, marks=pytest.mark.needs(name)) for name in ("restic", "restic-0.18")]
"""The host's restic, which is 0.14 on Debian 12, and that of Debian 13."""
_SCRYPT_COST = {"N": 2, "r": 1, "p": 1}


def ignore_progress(done_bytes: int, total_bytes: int) -> None:
    """Do nothing."""


def write_program(path: Path, script: str) -> str:
    """Write a shell script, and return its path."""
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)
    return str(path)


def probe_io_counters() -> str:
    """Return why stalls cannot be detected on this machine, or ""."""
    return "" if Path("/proc/self/io").exists() else "the kernel does not count the I/O of processes"


def create_repository(
    target: Path, path: str = CLUSTER_REPOSITORY, other_passwords: Sequence[str] = ()
) -> RepositoryAccess:
    """Write an empty repository into a directory target.

    `restic init` chooses a key derivation that adds about 0.7 s to every command. This key costs nothing. The format is
    described in restic's `design.rst`.
    """
    root, master_key = target / path, os.urandom(64)
    for name in ("data", "index", "keys", "locks", "snapshots"):
        (root / name).mkdir(parents=True)
    for password in (PASSWORD, *other_passwords):
        _write_key(root, master_key, password)
    config = {"version": 2, "id": os.urandom(32).hex(), "chunker_polynomial": "25b468838dcb75"}
    (root / "config").write_bytes(_encrypt(master_key, config))
    return RepositoryAccess(TargetConnection(str(target)), path, PASSWORD)


def find_largest_file(directory: Path) -> Path:
    """Return the largest file below a directory. In a repository, this is a pack with the content of files."""
    return max((path for path in directory.rglob("*") if path.is_file()), key=lambda path: path.stat().st_size)


def _write_key(root: Path, master_key: bytes, password: str) -> None:
    salt = os.urandom(64)
    user_key = hashlib.scrypt(password.encode(), salt=salt, dklen=64, n=2, r=1, p=1)
    master = {
        "encrypt": _encode(master_key[:32]),
        "mac": {"k": _encode(master_key[32:48]), "r": _encode(master_key[48:])},
    }
    key = json.dumps(
        {"kdf": "scrypt", **_SCRYPT_COST, "salt": _encode(salt), "data": _encode(_encrypt(user_key, master))}
    )
    (root / "keys" / hashlib.sha256(key.encode()).hexdigest()).write_text(key)


def _encode(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _encrypt(key: bytes, document: object) -> bytes:
    """Encrypt JSON with AES-256-CTR and Poly1305-AES."""
    nonce = os.urandom(16)
    ciphertext = Cipher(algorithms.AES(key[:32]), modes.CTR(nonce)).encryptor().update(json.dumps(document).encode())
    pad = Cipher(algorithms.AES(key[32:48]), modes.ECB()).encryptor().update(nonce)
    return nonce + ciphertext + Poly1305.generate_tag(key[48:] + pad, ciphertext)
