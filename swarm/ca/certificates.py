"""Creates the root certificate and the leaf certificates that identify nodes, and verifies peers' certificates.

A leaf's subject is the node's identity (CN is the node ID, OU the role, O the cluster ID), and only the cluster's CA
sets it: nothing but the public key is taken from a signing request. All functions are pure; the time, the random bytes
for keys, and the serial numbers are arguments. This module reads no files, and does not decide who may have a
certificate.
"""

from __future__ import annotations

import hashlib
from datetime import UTC, datetime
from functools import lru_cache

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from swarm.ca.identity import CREDENTIAL_ID_LENGTH, LOGIN_CREDENTIAL_PREFIX, TOKEN_CREDENTIAL_PREFIX, Peer, PeerRole
from swarm.ca.identity import ORG_UNITS_BY_ROLE as ORG_UNITS_BY_ROLE
from swarm.ca.signing import SERIAL_RANDOM_BYTES as SERIAL_RANDOM_BYTES
from swarm.ca.signing import CertificateError as CertificateError
from swarm.ca.signing import (
    build_authority_key_id,
    build_key_usage,
    load_authority_key,
    make_serial_number,
    sign_certificate,
)
from swarm.classes import frozen

ROOT_COMMON_NAME = "swarm-ca"
ROOT_VALIDITY_S = 20 * 365 * 86400.0
CERTIFICATE_BACKDATE_S = 3600.0
"""Seconds by which a certificate is backdated, so that hosts with slow clocks accept it right away."""
LEAF_LIFETIME_MIN_S = 3600.0
KEY_RANDOM_BYTES = 40
"""The number of random bytes needed to generate a key: the size of a P-256 scalar plus 64 bits. The extra bits keep the
modular reduction unbiased (FIPS 186-5, A.2.1).
"""
CHAIN_LENGTH_MAX = 4
"""The maximum number of certificates in a chain. It allows for a leaf and a cross-signed root, with some margin."""
PEM_SIZE_BYTES_MAX = 64 * 1024
CERTIFICATE_CACHE_SIZE = 256
"""The number of parsed and verified certificates to cache. A node repeatedly handles the same certificates: its own and
those of its peers.

Validity dates are still checked against the clock every time.
"""

_P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
_ROLES_BY_ORG_UNIT = {unit: role for role, unit in ORG_UNITS_BY_ROLE.items()}
_TOKEN_ORG_UNIT_PREFIX = "swarm-token-"
"""The start of the OU of a user's certificate that was issued for an access token. The token's ID follows.

An extension would not do: a manager that predates access tokens would ignore it, and accept the certificate as a login
that outlives the token. Such a manager rejects an unknown OU.
"""
MANAGER_SERVER_NAME = ORG_UNITS_BY_ROLE[PeerRole.MANAGER]
"""The TLS server name that clients expect from a manager. Only manager certificates contain this name, so a worker
cannot pose as a manager.
"""


class CertificateExpired(CertificateError):
    """Raised when a certificate has expired but is otherwise valid."""


@frozen
class Validity:
    """The validity period of a certificate, as Unix timestamps."""

    not_before: float
    not_after: float


def generate_key(random_bytes: bytes) -> bytes:
    """Derive a P-256 key from `KEY_RANDOM_BYTES` random bytes, and return it as unencrypted PKCS#8 PEM."""
    if len(random_bytes) != KEY_RANDOM_BYTES:
        raise ValueError(f"a key requires {KEY_RANDOM_BYTES} random bytes, got {len(random_bytes)}")
    scalar = int.from_bytes(random_bytes, "big") % (_P256_ORDER - 1) + 1
    key = ec.derive_private_key(scalar, ec.SECP256R1())
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def create_csr(key_pem: bytes) -> bytes:
    """Return a certificate signing request for the key, as PEM. Its subject is empty, because the CA would ignore it."""
    request = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    return request.sign(load_key(key_pem), hashes.SHA256(), ecdsa_deterministic=True).public_bytes(
        serialization.Encoding.PEM
    )


def create_root_certificate(key_pem: bytes, serial: bytes, now: float) -> bytes:
    """Return a self-signed root certificate for the key, as PEM, valid for 20 years.

    `serial` must be `SERIAL_RANDOM_BYTES` random bytes.
    """
    key = load_key(key_pem)
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, ROOT_COMMON_NAME)])
    builder = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(make_serial_number(serial))
        .not_valid_before(_floor_to_minute(now - CERTIFICATE_BACKDATE_S))
        .not_valid_after(_floor_to_minute(now + ROOT_VALIDITY_S))
        .add_extension(x509.BasicConstraints(ca=True, path_length=1), critical=True)
        .add_extension(build_key_usage(is_ca=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
    return sign_certificate(builder, key).public_bytes(serialization.Encoding.PEM)


class CertificateAuthority:
    """A CA that signs leaf certificates with a root's key. The key is parsed once, and a signature takes about 100 us."""

    def __init__(self, root_pem: bytes, key_pem: bytes) -> None:
        """Load the signing key. Raises `CertificateError` if it does not belong to any of the roots."""
        self._key = load_authority_key(key_pem)
        public = self._key.public_key()
        matching = [root for root in load_certificates(root_pem) if root.public_key() == public]
        if not matching:
            raise CertificateError("the signing key does not match any of the cluster's root certificates")
        self._root = matching[0]

    @property
    def expires_at(self) -> float:
        """The expiry of the root certificate, as a Unix timestamp."""
        return self._root.not_valid_after_utc.timestamp()

    def issue(
        self, request_pem: bytes, *, node_id: str, cluster_id: str, role: PeerRole, expiry_s: float, serial: bytes,
        now: float, not_before: float = 0.0, token_id: str = "",
    ) -> bytes:  # fmt: skip
        """Issue a leaf certificate for the request's public key, as PEM. The identity comes only from the arguments.

        The certificate's validity starts no earlier than `not_before`, unless that is in the future.

        `expiry_s` counts from `now` and is at least `LEAF_LIFETIME_MIN_S`. The leaf never outlives the root. Raises
        `CertificateError` if the request is corrupt, is not signed with its own key, or is not for a P-256 key.
        """
        public = load_csr_public_key(request_pem)
        unit = ORG_UNITS_BY_ROLE[role]
        names = [unit, node_id] + ([ROOT_COMMON_NAME] if role is PeerRole.MANAGER else [])
        begin = min(max(now - CERTIFICATE_BACKDATE_S, not_before), now)
        not_after = min(now + max(expiry_s, LEAF_LIFETIME_MIN_S), self.expires_at)
        builder = (
            x509.CertificateBuilder()
            .subject_name(_build_subject(node_id, format_org_unit(role, token_id), cluster_id))
            .issuer_name(self._root.subject)
            .public_key(public)
            .serial_number(make_serial_number(serial))
            # exact to the second, because it orders a node's certificates
            .not_valid_before(datetime.fromtimestamp(begin // 1, UTC))
            .not_valid_after(_floor_to_minute(not_after))
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(build_key_usage(is_ca=False), critical=True)
            .add_extension(_build_extended_key_usage(), critical=False)
            .add_extension(x509.SubjectAlternativeName([x509.DNSName(name) for name in names]), critical=False)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
            .add_extension(build_authority_key_id(self._root), critical=False)
        )
        return sign_certificate(builder, self._key).public_bytes(serialization.Encoding.PEM)


def format_org_unit(role: PeerRole, token_id: str = "") -> str:
    """Return the OU of a certificate. `token_id` names the access token that a user's certificate is issued for."""
    assert role is PeerRole.PERSON or not token_id, "only users have access tokens"
    return _TOKEN_ORG_UNIT_PREFIX + token_id if token_id else ORG_UNITS_BY_ROLE[role]


def verify_chain(chain_pem: bytes, root_pem: bytes, now: float, *, grace_s: float = 0.0) -> Peer:
    """Verify a certificate chain against the trusted roots, and return the identity in its leaf.

    `chain_pem` is the leaf, then its intermediates in order. `grace_s` accepts a leaf that expired at most that many
    seconds ago. Raises `CertificateExpired` when only the leaf's date is wrong, `CertificateError` for everything else.
    """
    chain = _verify_signatures(chain_pem, root_pem)
    for certificate in chain.authorities:
        _check_ca_validity_period(certificate, now)
    _check_leaf_validity_period(chain.leaf, now, grace_s)
    return chain.peer


@frozen
class _VerifiedChain:
    """A certificate chain that has been verified, except for its dates."""

    leaf: x509.Certificate
    authorities: tuple[x509.Certificate, ...]
    """The CA certificates on the path from the leaf, ending with the trusted root."""
    peer: Peer


@lru_cache(maxsize=CERTIFICATE_CACHE_SIZE)
def _verify_signatures(chain_pem: bytes, root_pem: bytes) -> _VerifiedChain:
    chain = load_certificates(chain_pem)
    if len(chain) > CHAIN_LENGTH_MAX:
        raise CertificateError(f"the chain has {len(chain)} certificates, more than {CHAIN_LENGTH_MAX}")
    authorities = _build_trust_path(chain, load_certificates(root_pem))
    for certificate in authorities:
        _check_is_ca_certificate(certificate)
    return _VerifiedChain(chain[0], authorities, _extract_peer(chain[0]))


@lru_cache(maxsize=CERTIFICATE_CACHE_SIZE)
def parse_peer(certificate: bytes) -> Peer:
    """Return the identity in a certificate (DER, or the first one in a PEM bundle), without verifying its chain."""
    return _extract_peer(_load_leaf(certificate))


def parse_validity(certificate: bytes) -> Validity:
    """Return the validity period of a certificate (DER, or the first one in a PEM bundle)."""
    leaf = _load_leaf(certificate)
    return Validity(leaf.not_valid_before_utc.timestamp(), leaf.not_valid_after_utc.timestamp())


def parse_serial(certificate: bytes) -> str:
    """Return the certificate's serial number in hex."""
    return f"{_load_leaf(certificate).serial_number:x}"


def hash_issuer_key(chain_pem: bytes, root_pem: bytes) -> str:
    """Return the SHA-256 digest, in hex, of the key of the trusted root that the leaf chains to.

    During a root rotation, a node has migrated once this is the new root's digest: it trusts the new root, and its
    certificate will remain valid without the old one. Raises `CertificateError` if the leaf chains to none of the
    roots.
    """
    return hash_public_key(_verify_signatures(chain_pem, root_pem).authorities[-1])


def hash_public_key(certificate: x509.Certificate) -> str:
    """Return the SHA-256 digest, in hex, of the certificate's public key."""
    public = certificate.public_key()
    encoded = public.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(encoded).hexdigest()


def load_csr_public_key(request_pem: bytes) -> ec.EllipticCurvePublicKey:
    """Return the public key of a signing request, after verifying that the request was signed with that key."""
    if len(request_pem) > PEM_SIZE_BYTES_MAX:
        raise CertificateError("the signing request is too large")
    try:
        request = x509.load_pem_x509_csr(request_pem)
        public = request.public_key()
        valid = request.is_signature_valid
    except _PARSE_ERRORS as error:
        raise CertificateError(f"the signing request cannot be read: {error}") from None
    if not valid:
        raise CertificateError("the signing request is not signed by its own key")
    return _require_p256(public)


def encode_csr_public_key(request_pem: bytes) -> bytes:
    """Return a signing request's public key in DER. Two requests for the same key give the same bytes."""
    return _encode_public_key(load_csr_public_key(request_pem))


def encode_certificate_public_key(certificate: bytes) -> bytes:
    """Return a certificate's public key in DER, for comparison with `encode_csr_public_key`."""
    return _encode_public_key(_load_leaf(certificate).public_key())


def check_key_pair(certificate: bytes, key_pem: bytes) -> None:
    """Raise `CertificateError` unless the private key belongs to the certificate."""
    if encode_certificate_public_key(certificate) != _encode_public_key(load_key(key_pem).public_key()):
        raise CertificateError("the private key does not belong to the certificate")


def load_key(key_pem: bytes) -> ec.EllipticCurvePrivateKey:
    """Parse a private key. Raises `CertificateError` if it is corrupt, encrypted, or not a P-256 key."""
    try:
        key = serialization.load_pem_private_key(key_pem, password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise CertificateError(f"the private key cannot be read: {error}") from None
    if not isinstance(key, ec.EllipticCurvePrivateKey) or not isinstance(key.curve, ec.SECP256R1):
        raise CertificateError("the private key is not an ECDSA P-256 key")
    return key


_PARSE_ERRORS = (
    ValueError, UnsupportedAlgorithm, x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType
)  # fmt: skip


def load_certificates(pem: bytes) -> list[x509.Certificate]:
    """Parse all certificates in a PEM bundle, in order. Raises `CertificateError` if there are none or one is corrupt."""
    if len(pem) > PEM_SIZE_BYTES_MAX:
        raise CertificateError("the certificate bundle is too large")
    try:
        return [_parse_lazy_fields(certificate) for certificate in x509.load_pem_x509_certificates(pem)]
    except _PARSE_ERRORS as error:
        raise CertificateError(f"the certificate cannot be read: {error}") from None


def normalize_bundle(pem: bytes) -> bytes:
    """Return the PEM bundle without headers, comments or irregular whitespace, so that equal bundles have equal bytes."""
    return b"".join(certificate.public_bytes(serialization.Encoding.PEM) for certificate in load_certificates(pem))


def _load_leaf(certificate: bytes) -> x509.Certificate:
    if b"-----BEGIN" in certificate:
        return load_certificates(certificate)[0]
    try:
        return _parse_lazy_fields(x509.load_der_x509_certificate(certificate))
    except _PARSE_ERRORS as error:
        raise CertificateError(f"the certificate cannot be read: {error}") from None


def _parse_lazy_fields(certificate: x509.Certificate) -> x509.Certificate:
    """Access the certificate's lazily parsed fields, so that any parse error is raised now, and return the certificate."""
    certificate.public_key(), certificate.subject, certificate.issuer, certificate.extensions
    return certificate


def _extract_peer(leaf: x509.Certificate) -> Peer:
    unit = _get_subject_attribute(leaf, NameOID.ORGANIZATIONAL_UNIT_NAME, "OU")
    role, credential = _ROLES_BY_ORG_UNIT.get(unit), ""
    if role is PeerRole.PERSON:
        credential = LOGIN_CREDENTIAL_PREFIX + hash_public_key(leaf)[:CREDENTIAL_ID_LENGTH]
    elif unit.startswith(_TOKEN_ORG_UNIT_PREFIX) and (token_id := unit.removeprefix(_TOKEN_ORG_UNIT_PREFIX)):
        role, credential = PeerRole.PERSON, TOKEN_CREDENTIAL_PREFIX + token_id
    if role is None:
        raise CertificateError(
            f"the certificate's role (OU) is {unit!r}, not one of {', '.join(sorted(_ROLES_BY_ORG_UNIT))}"
        )
    return Peer(
        role=role,
        node_id=_get_subject_attribute(leaf, NameOID.COMMON_NAME, "CN"),
        cluster_id=_get_subject_attribute(leaf, NameOID.ORGANIZATION_NAME, "O"),
        expires_at=leaf.not_valid_after_utc.timestamp(),
        valid_from=leaf.not_valid_before_utc.timestamp(),
        credential=credential,
    )


def _get_subject_attribute(leaf: x509.Certificate, oid: x509.ObjectIdentifier, short_name: str) -> str:
    values = leaf.subject.get_attributes_for_oid(oid)
    if len(values) != 1 or not values[0].value:
        raise CertificateError(
            f"the certificate's subject must have exactly one {short_name} attribute, but has {len(values)}"
        )
    return str(values[0].value)


def _build_trust_path(chain: list[x509.Certificate], roots: list[x509.Certificate]) -> tuple[x509.Certificate, ...]:
    """Return the trust path of a leaf certificate. As in OpenSSL, the path ends at the first certificate in the chain
    that a trusted root has signed, followed by that root.

    The rest of the chain is ignored, because it may still contain a cross-signed root after the old root has been
    removed.
    """
    for position, certificate in enumerate(chain):
        for root in roots:
            if is_signed_by(certificate, root):
                return (*chain[1 : position + 1], root)
        if position + 1 < len(chain) and not is_signed_by(certificate, chain[position + 1]):
            raise CertificateError("the chain is out of order: each certificate must be signed by the next one")
    raise CertificateError("the certificate was not signed by this cluster's root CA: it belongs to another cluster")


def is_signed_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    """Return True if the certificate was signed with the issuer's name and key."""
    try:
        certificate.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True


def _check_is_ca_certificate(certificate: x509.Certificate) -> None:
    try:
        constraints = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value
    except x509.ExtensionNotFound:
        constraints = x509.BasicConstraints(ca=False, path_length=None)
    if not constraints.ca:
        raise CertificateError("the chain contains an issuer that is not a CA certificate")


def _check_ca_validity_period(certificate: x509.Certificate, now: float) -> None:
    if not certificate.not_valid_before_utc.timestamp() <= now <= certificate.not_valid_after_utc.timestamp():
        raise CertificateError(
            f"the signing certificate is only valid from {certificate.not_valid_before_utc:%Y-%m-%d %H:%M} to "
            f"{certificate.not_valid_after_utc:%Y-%m-%d %H:%M} UTC; check this machine's clock"
        )


def _check_leaf_validity_period(leaf: x509.Certificate, now: float, grace_s: float) -> None:
    if now < leaf.not_valid_before_utc.timestamp():
        raise CertificateError(
            f"the certificate is not valid until {leaf.not_valid_before_utc:%Y-%m-%d %H:%M} UTC, which is in "
            "the future by this machine's clock; check the clocks"
        )
    if now > leaf.not_valid_after_utc.timestamp() + grace_s:
        raise CertificateExpired(f"the certificate expired on {leaf.not_valid_after_utc:%Y-%m-%d %H:%M} UTC")


def _require_p256(public_key: object) -> ec.EllipticCurvePublicKey:
    if not isinstance(public_key, ec.EllipticCurvePublicKey) or not isinstance(public_key.curve, ec.SECP256R1):
        raise CertificateError("the key is not an ECDSA P-256 key")
    return public_key


def _encode_public_key(public_key: object) -> bytes:
    return _require_p256(public_key).public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def _build_subject(node_id: str, org_unit: str, cluster_id: str) -> x509.Name:
    return x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, cluster_id),
            x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, org_unit),
            x509.NameAttribute(NameOID.COMMON_NAME, node_id),
        ]
    )


def _build_extended_key_usage() -> x509.ExtendedKeyUsage:
    return x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])


def _floor_to_minute(timestamp: float) -> datetime:
    return datetime.fromtimestamp(timestamp // 60 * 60, UTC)
