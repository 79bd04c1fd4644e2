"""Key pairs for the encrypted tunnels between nodes: X25519 (RFC 7748), in base64 as WireGuard's tools write them."""

from __future__ import annotations

from base64 import b64encode

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

TUNNEL_KEY_BYTES = 32


def key_pair(random: bytes) -> tuple[str, str]:
    """The private and the public key made from `TUNNEL_KEY_BYTES` random bytes."""
    bits = bytearray(random)
    bits[0] &= 248  # RFC 7748, section 5
    bits[31] = bits[31] & 127 | 64
    public = X25519PrivateKey.from_private_bytes(bytes(bits)).public_key()
    return b64encode(bits).decode(), b64encode(public.public_bytes(Encoding.Raw, PublicFormat.Raw)).decode()
