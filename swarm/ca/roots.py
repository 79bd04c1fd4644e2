"""Supports root rotation: cross-signs the new root with the old root, and validates a root that an operator supplies.

The old root signs a second certificate for the new root's name and key. Each node sends this cross-signed certificate
along with its own, so a peer that trusts only the old root can still build a chain, and nodes may migrate in any order.
Callers pass in the serial numbers and the current time.
"""

from __future__ import annotations

from functools import lru_cache

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.x509.oid import ExtensionOID

from swarm.ca.certificates import (
    CERTIFICATE_CACHE_SIZE,
    CertificateError,
    Validity,
    hash_public_key,
    is_signed_by,
    load_certificates,
)
from swarm.ca.signing import (
    build_authority_key_id,
    build_key_usage,
    load_authority_key,
    make_serial_number,
    sign_certificate,
)

ROOT_LIFETIME_MIN_S = 365 * 86400.0
"""The minimum remaining validity, in seconds, of a root that an operator supplies."""


def cross_sign(new_root_pem: bytes, old_root_pem: bytes, old_key_pem: bytes, serial: bytes) -> bytes:
    """Return the new root, cross-signed by the old one, as PEM. It keeps the new root's name, key and dates.

    Raises `CertificateError` when the key does not belong to the old root.
    """
    new, old, key = load_first_root(new_root_pem), load_first_root(old_root_pem), load_authority_key(old_key_pem)
    if old.public_key() != key.public_key():
        raise CertificateError("the signing key does not belong to the cluster's root certificate")
    builder = (
        x509.CertificateBuilder()
        .subject_name(new.subject)
        .issuer_name(old.subject)
        .public_key(new.public_key())
        .serial_number(make_serial_number(serial))
        .not_valid_before(new.not_valid_before_utc)
        .not_valid_after(new.not_valid_after_utc)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(build_key_usage(is_ca=True), critical=True)
        .add_extension(_get_subject_key_id(new), critical=False)
        .add_extension(build_authority_key_id(old), critical=False)
    )
    return sign_certificate(builder, key).public_bytes(serialization.Encoding.PEM)


def load_first_root(root_pem: bytes) -> x509.Certificate:
    """Parse a PEM bundle and return its first certificate."""
    return load_certificates(root_pem)[0]


@lru_cache(maxsize=CERTIFICATE_CACHE_SIZE)
def hash_root_key(root_pem: bytes) -> str:
    """Return the SHA-256 digest, in hex, of the key of the first root in `root_pem`. `hash_issuer_key` returns the same
    digest for any certificate signed by that root.
    """
    return hash_public_key(load_first_root(root_pem))


def compute_root_fingerprint(root_pem: bytes) -> str:
    """Return the SHA-256 fingerprint of the first root, as `openssl x509 -fingerprint -sha256` prints it."""
    return load_first_root(root_pem).fingerprint(hashes.SHA256()).hex(":").upper()


def parse_root_validity(root_pem: bytes) -> Validity:
    """Return the validity period of the first root."""
    root = load_first_root(root_pem)
    return Validity(root.not_valid_before_utc.timestamp(), root.not_valid_after_utc.timestamp())


def check_new_root(root_pem: bytes, key_pem: bytes | None, now: float) -> None:
    """Raise `CertificateError` unless an operator's certificate and key can serve as a cluster's root.

    `key_pem` is None if the key stays with an external CA.
    """
    roots = load_certificates(root_pem)
    if len(roots) != 1:
        raise CertificateError(
            f"the file has {len(roots)} certificates; expected one root certificate, without intermediates"
        )
    root = roots[0]
    if not is_signed_by(root, root):
        raise CertificateError(
            "the certificate was signed by another authority; a root certificate must be self-signed"
        )
    limits = _get_basic_constraints(root)
    if limits is None or not limits.ca:
        raise CertificateError("the certificate is not a CA certificate: its basic constraints lack CA:TRUE")
    if limits.path_length == 0:
        raise CertificateError(
            "the certificate's path length is 0, so it could never cross-sign the next root certificate; set the "
            "path length to 1"
        )
    validity = parse_root_validity(root_pem)
    if not validity.not_before <= now <= validity.not_after - ROOT_LIFETIME_MIN_S:
        raise CertificateError(
            f"the certificate is valid from {root.not_valid_before_utc:%Y-%m-%d} to "
            f"{root.not_valid_after_utc:%Y-%m-%d}; a root certificate must already be valid and remain valid for at least a year"
        )
    if key_pem is not None and root.public_key() != load_authority_key(key_pem).public_key():
        raise CertificateError("the private key does not belong to the certificate")


def _get_basic_constraints(root: x509.Certificate) -> x509.BasicConstraints | None:
    try:
        return root.extensions.get_extension_for_class(x509.BasicConstraints).value
    except x509.ExtensionNotFound:
        return None


def _get_subject_key_id(root: x509.Certificate) -> x509.SubjectKeyIdentifier:
    """Return the root's subject key identifier. Certificates issued by the root use this identifier to refer to the
    root's key.
    """
    try:
        key_id = root.extensions.get_extension_for_oid(ExtensionOID.SUBJECT_KEY_IDENTIFIER).value
        assert isinstance(key_id, x509.SubjectKeyIdentifier)
        return key_id
    except x509.ExtensionNotFound:
        return x509.SubjectKeyIdentifier.from_public_key(root.public_key())
