"""Loads CA keys, signs certificates, and builds the extensions that all of the cluster's certificates share."""

from __future__ import annotations

from typing import TypeAlias

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

SERIAL_RANDOM_BYTES = 19
RSA_BITS_MIN = 2048

AuthorityKey: TypeAlias = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


class CertificateError(Exception):
    """Raised when a certificate, key or signing request cannot be used. The message explains the problem and the remedy."""


def load_authority_key(key_pem: bytes) -> AuthorityKey:
    """Parse a root's private key. Raises `CertificateError` unless it is ECDSA, or RSA with at least `RSA_BITS_MIN` bits."""
    try:
        key = serialization.load_pem_private_key(key_pem, password=None)
    except TypeError:
        raise CertificateError("the private key is encrypted; provide it without a passphrase") from None
    except (ValueError, UnsupportedAlgorithm) as error:
        raise CertificateError(f"the private key cannot be read: {error}") from None
    if isinstance(key, ec.EllipticCurvePrivateKey) and isinstance(
        key.curve, ec.SECP256R1 | ec.SECP384R1 | ec.SECP521R1
    ):
        return key
    if isinstance(key, rsa.RSAPrivateKey) and key.key_size >= RSA_BITS_MIN:
        return key
    raise CertificateError(
        f"the private key is neither ECDSA (P-256, P-384, P-521) nor RSA of {RSA_BITS_MIN} bits or more"
    )


def sign_certificate(builder: x509.CertificateBuilder, key: AuthorityKey) -> x509.Certificate:
    """Sign the certificate deterministically, so that equal arguments give equal bytes."""
    return builder.sign(key, hashes.SHA256(), ecdsa_deterministic=isinstance(key, ec.EllipticCurvePrivateKey) or None)


def build_authority_key_id(root: x509.Certificate) -> x509.AuthorityKeyIdentifier:
    """Return the extension that identifies the root's key. OpenSSL compares it with the root's own key identifier."""
    try:
        key_id = root.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    except x509.ExtensionNotFound:
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(root.public_key())  # type: ignore[arg-type]  # checked
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(key_id)


def build_key_usage(*, is_ca: bool) -> x509.KeyUsage:
    """Return the key usage of a CA or leaf certificate. Elliptic curve keys never have key encipherment (RFC 8813,
    section 3).
    """
    return x509.KeyUsage(
        digital_signature=not is_ca, content_commitment=False, key_encipherment=False,
        data_encipherment=False, key_agreement=False, key_cert_sign=is_ca, crl_sign=is_ca,
        encipher_only=False, decipher_only=False,
    )  # fmt: skip


def make_serial_number(random_bytes: bytes) -> int:
    if len(random_bytes) != SERIAL_RANDOM_BYTES:
        raise ValueError(f"a serial number requires {SERIAL_RANDOM_BYTES} random bytes, got {len(random_bytes)}")
    return int.from_bytes(random_bytes, "big") | 1 << (8 * SERIAL_RANDOM_BYTES - 1)
