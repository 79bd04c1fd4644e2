"""Generates X25519 (RFC 7748) key pairs for the encrypted tunnels between nodes. Keys are base64-encoded, as in the
WireGuard tools.
"""

from __future__ import annotations

from base64 import b64encode

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

TUNNEL_KEY_BYTES = 32


def generate_key_pair(random_bytes: bytes) -> tuple[str, str]:
    """Derive a private and a public key from `TUNNEL_KEY_BYTES` random bytes."""
    bits = bytearray(random_bytes)
    bits[0] &= 248  # clamp the scalar (RFC 7748, section 5)
    bits[31] = bits[31] & 127 | 64
    public = X25519PrivateKey.from_private_bytes(bytes(bits)).public_key()
    return b64encode(bits).decode(), b64encode(public.public_bytes(Encoding.Raw, PublicFormat.Raw)).decode()
