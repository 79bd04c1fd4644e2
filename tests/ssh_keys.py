"""Makes public SSH keys for tests."""

from __future__ import annotations

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat


def make_ssh_key(number: int) -> str:
    """Return `TYPE BASE64`, which is the same for the same number."""
    key = Ed25519PrivateKey.from_private_bytes(number.to_bytes(32)).public_key()
    return key.public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
