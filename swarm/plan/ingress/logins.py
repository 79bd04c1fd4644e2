"""Converts the logins of a route's `auth` secret to the digests that the proxies compare. Pure."""

from __future__ import annotations

import hashlib
from base64 import b64encode


def hash_login(login: bytes) -> str:
    """Return the SHA-256 digest, in uppercase hex, of the HTTP Basic credentials for a `user:password` line."""
    return hashlib.sha256(b64encode(login)).hexdigest().upper()


def hash_logins(secret: bytes) -> tuple[str, ...]:
    """Return the sorted digests of a secret's `user:password` lines. Lines without a colon are skipped."""
    return tuple(sorted({hash_login(line) for line in secret.splitlines() if b":" in line}))
