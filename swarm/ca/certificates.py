"""Certificates: creates the root and the leaves that identify nodes, and verifies the certificates of peers.

A leaf's subject is the identity (CN node ID, OU role, O cluster ID), and only the cluster's own authority sets it:
nothing but the public key is taken from a request. All functions are pure: the time, the random bytes of keys and the
serial numbers are arguments. This module reads no files, and does not decide who may have a certificate.
"""

from __future__ import annotations

import hashlib
from datetime import UTC, datetime
from functools import lru_cache

from attrs import frozen
from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from swarm.ca.identity import Peer, PeerRole
from swarm.ca.signing import SERIAL_RANDOM_BYTES as SERIAL_RANDOM_BYTES
from swarm.ca.signing import CertificateError as CertificateError
from swarm.ca.signing import authority_key_id, key_usage, load_authority_key, serial_number, sign_certificate

ROOT_NAME = "swarm-ca"
ROOT_VALIDITY_S = 20 * 365 * 86400.0
BACKDATE_S = 3600.0
"""Seconds by which not-before lies in the past, so that machines whose clocks are slow accept a new certificate."""
LEAF_EXPIRY_S_MIN = 3600.0
KEY_RANDOM_BYTES = 40
"""Enough for a P-256 scalar and 64 extra bits, so that the reduction has no measurable bias (FIPS 186-5, A.2.1)."""
CHAIN_LENGTH_MAX = 4
"""A leaf and a cross-signed root, with room to spare. Longer chains are refused."""
PEM_SIZE_BYTES_MAX = 64 * 1024
CERTIFICATES_KEPT = 256
"""Parsed and checked certificates that are cached, since a node describes itself and meets the same peers again and
again. Dates are compared with the clock each time."""

_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
ROLE_UNITS = {PeerRole.WORKER: "swarm-worker", PeerRole.MANAGER: "swarm-manager", PeerRole.PERSON: "swarm-person"}
_UNIT_ROLES = {unit: role for role, unit in ROLE_UNITS.items()}
MANAGER_NAME = ROLE_UNITS[PeerRole.MANAGER]
"""The server name that a dialler expects. Only managers' certificates have it, so no worker can pose as a manager."""


class CertificateExpired(CertificateError):
    """The certificate is valid except that it has expired."""


@frozen
class Validity:
    """The period in which a certificate is valid, in seconds since 1970."""

    not_before: float
    not_after: float


def new_key(random_bytes: bytes) -> bytes:
    """The P-256 key derived from `KEY_RANDOM_BYTES` random bytes, as PEM (PKCS#8, not encrypted)."""
    if len(random_bytes) != KEY_RANDOM_BYTES:
        raise ValueError(f"a key is made from {KEY_RANDOM_BYTES} random bytes, not {len(random_bytes)}")
    scalar = int.from_bytes(random_bytes, "big") % (_ORDER - 1) + 1
    key = ec.derive_private_key(scalar, ec.SECP256R1())
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def make_request(key_pem: bytes) -> bytes:
    """A signing request for the key, as PEM. Its subject is empty, since the authority would ignore it."""
    request = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    return request.sign(load_key(key_pem), hashes.SHA256(), ecdsa_deterministic=True).public_bytes(
        serialization.Encoding.PEM
    )


def create_root(key_pem: bytes, serial: bytes, now: float) -> bytes:
    """A self-signed root certificate for the key, as PEM, valid for 20 years. `serial` is `SERIAL_RANDOM_BYTES` random
    bytes."""
    key = load_key(key_pem)
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, ROOT_NAME)])
    builder = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(serial_number(serial))
        .not_valid_before(_minute(now - BACKDATE_S))
        .not_valid_after(_minute(now + ROOT_VALIDITY_S))
        .add_extension(x509.BasicConstraints(ca=True, path_length=1), critical=True)
        .add_extension(key_usage(authority=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
    return sign_certificate(builder, key).public_bytes(serialization.Encoding.PEM)


class Authority:
    """Signs leaves with a root's key. A signature takes about 100 us; the key is parsed once."""

    def __init__(self, root_pem: bytes, key_pem: bytes) -> None:
        """Raises `CertificateError` when the key is not that of one of the roots."""
        self._key = load_authority_key(key_pem)
        public = self._key.public_key()
        matching = [root for root in load_certificates(root_pem) if root.public_key() == public]
        if not matching:
            raise CertificateError("the signing key belongs to none of the cluster's root certificates")
        self._root = matching[0]

    @property
    def expires_at(self) -> float:
        """When the root itself expires, in seconds since 1970."""
        return self._root.not_valid_after_utc.timestamp()

    def issue(
        self, request_pem: bytes, *, node_id: str, cluster_id: str, role: PeerRole, expiry_s: float, serial: bytes,
        now: float, not_before: float = 0.0,
    ) -> bytes:  # fmt: skip
        """A leaf for the request's public key, as PEM. The identity comes from the arguments alone.

        Its validity begins at `not_before` or later, unless that is in the future.

        `expiry_s` counts from `now` and is at least `LEAF_EXPIRY_S_MIN`. The leaf never outlives the root. Raises
        `CertificateError` for a request that is damaged, not signed with its own key, or not for a P-256 key.
        """
        public = public_key_of_request(request_pem)
        unit = ROLE_UNITS[role]
        names = [unit, node_id] + ([ROOT_NAME] if role is PeerRole.MANAGER else [])
        begin = min(max(now - BACKDATE_S, not_before), now)
        not_after = min(now + max(expiry_s, LEAF_EXPIRY_S_MIN), self.expires_at)
        builder = (
            x509.CertificateBuilder()
            .subject_name(_subject(node_id, unit, cluster_id))
            .issuer_name(self._root.subject)
            .public_key(public)
            .serial_number(serial_number(serial))
            .not_valid_before(datetime.fromtimestamp(begin // 1, UTC))  # orders a node's certificates
            .not_valid_after(_minute(not_after))
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(key_usage(authority=False), critical=True)
            .add_extension(_both_sides(), critical=False)
            .add_extension(x509.SubjectAlternativeName([x509.DNSName(name) for name in names]), critical=False)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
            .add_extension(authority_key_id(self._root), critical=False)
        )
        return sign_certificate(builder, self._key).public_bytes(serialization.Encoding.PEM)


def verify_chain(chain_pem: bytes, root_pem: bytes, now: float, *, grace_s: float = 0.0) -> Peer:
    """The identity in the chain's leaf, after checking the chain up to one of the roots.

    `chain_pem` is the leaf, then its intermediates in order. `grace_s` accepts a leaf that expired at most that many
    seconds ago. Raises `CertificateExpired` when only the leaf's date is wrong, `CertificateError` for everything else.
    """
    chain = _read_chain(chain_pem, root_pem)
    for certificate in chain.authorities:
        _check_authority_dates(certificate, now)
    _check_dates(chain.leaf, now, grace_s)
    return chain.peer


@frozen
class _Chain:
    """A chain that is valid apart from dates, which are not checked here."""

    leaf: x509.Certificate
    authorities: tuple[x509.Certificate, ...]
    """The certificates above the leaf that it needs, the trusted root last."""
    peer: Peer


@lru_cache(maxsize=CERTIFICATES_KEPT)
def _read_chain(chain_pem: bytes, root_pem: bytes) -> _Chain:
    chain = load_certificates(chain_pem)
    if len(chain) > CHAIN_LENGTH_MAX:
        raise CertificateError(f"the chain has {len(chain)} certificates, more than {CHAIN_LENGTH_MAX}")
    authorities = _path(chain, load_certificates(root_pem))
    for certificate in authorities:
        _check_authority(certificate)
    return _Chain(chain[0], authorities, _peer(chain[0]))


@lru_cache(maxsize=CERTIFICATES_KEPT)
def peer_of(certificate: bytes) -> Peer:
    """The identity in a certificate (DER, or the first one in PEM). Its chain is not checked here."""
    return _peer(_load_leaf(certificate))


def validity_of(certificate: bytes) -> Validity:
    """The validity period of a certificate (DER, or the first one in PEM)."""
    leaf = _load_leaf(certificate)
    return Validity(leaf.not_valid_before_utc.timestamp(), leaf.not_valid_after_utc.timestamp())


def serial_of(certificate: bytes) -> str:
    """The certificate's serial number in hex."""
    return f"{_load_leaf(certificate).serial_number:x}"


def issuer_key_hash(chain_pem: bytes, root_pem: bytes) -> str:
    """SHA-256, in hex, of the key of the trusted root that the leaf's chain leads to.

    While a root is replaced, a node has moved once this is the new root's: the node trusts it, and has a certificate
    that will be valid without the old one. Raises `CertificateError` when it leads to none of the roots.
    """
    return key_hash(_read_chain(chain_pem, root_pem).authorities[-1])


def key_hash(certificate: x509.Certificate) -> str:
    """SHA-256, in hex, of the certificate's public key."""
    public = certificate.public_key()
    encoded = public.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(encoded).hexdigest()


def public_key_of_request(request_pem: bytes) -> ec.EllipticCurvePublicKey:
    """The public key of a signing request, after checking that the request was signed with it."""
    if len(request_pem) > PEM_SIZE_BYTES_MAX:
        raise CertificateError("the signing request is too large")
    try:
        request = x509.load_pem_x509_csr(request_pem)
        public = request.public_key()
        valid = request.is_signature_valid
    except _UNREADABLE as error:
        raise CertificateError(f"the signing request cannot be read: {error}") from None
    if not valid:
        raise CertificateError("the signing request is not signed by its own key")
    return _require_p256(public)


def request_key_bytes(request_pem: bytes) -> bytes:
    """The request's public key in DER. Two requests for one key give the same bytes."""
    return _public_bytes(public_key_of_request(request_pem))


def certificate_key_bytes(certificate: bytes) -> bytes:
    """The certificate's public key in DER, for comparison with `request_key_bytes`."""
    return _public_bytes(_load_leaf(certificate).public_key())


def check_pair(certificate: bytes, key_pem: bytes) -> None:
    """Raise `CertificateError` unless the private key belongs to the certificate."""
    if certificate_key_bytes(certificate) != _public_bytes(load_key(key_pem).public_key()):
        raise CertificateError("the private key does not belong to the certificate")


def load_key(key_pem: bytes) -> ec.EllipticCurvePrivateKey:
    """The private key. `CertificateError` when it is damaged, encrypted, or not P-256."""
    try:
        key = serialization.load_pem_private_key(key_pem, password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise CertificateError(f"the private key cannot be read: {error}") from None
    if not isinstance(key, ec.EllipticCurvePrivateKey) or not isinstance(key.curve, ec.SECP256R1):
        raise CertificateError("the private key is not an ECDSA P-256 key")
    return key


_UNREADABLE = (
    ValueError, UnsupportedAlgorithm, x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType
)  # fmt: skip


def load_certificates(pem: bytes) -> list[x509.Certificate]:
    """All certificates of a PEM bundle, in order. `CertificateError` when there is none or one is damaged."""
    if len(pem) > PEM_SIZE_BYTES_MAX:
        raise CertificateError("the certificate bundle is too large")
    try:
        return [_readable(found) for found in x509.load_pem_x509_certificates(pem)]
    except _UNREADABLE as error:
        raise CertificateError(f"the certificate cannot be read: {error}") from None


def normalise_bundle(pem: bytes) -> bytes:
    """The bundle without headers, comments and irregular spacing, so that equal bundles have equal bytes."""
    return b"".join(certificate.public_bytes(serialization.Encoding.PEM) for certificate in load_certificates(pem))


def _load_leaf(certificate: bytes) -> x509.Certificate:
    if b"-----BEGIN" in certificate:
        return load_certificates(certificate)[0]
    try:
        return _readable(x509.load_der_x509_certificate(certificate))
    except _UNREADABLE as error:
        raise CertificateError(f"the certificate cannot be read: {error}") from None


def _readable(certificate: x509.Certificate) -> x509.Certificate:
    """The certificate, after a look at the parts that are parsed only when they are asked for, and raise then."""
    certificate.public_key(), certificate.subject, certificate.issuer, certificate.extensions
    return certificate


def _peer(leaf: x509.Certificate) -> Peer:
    unit = _name_part(leaf, NameOID.ORGANIZATIONAL_UNIT_NAME, "OU")
    role = _UNIT_ROLES.get(unit)
    if role is None:
        raise CertificateError(f"the certificate's role (OU) is {unit!r}, not one of {', '.join(sorted(_UNIT_ROLES))}")
    return Peer(
        role=role,
        node_id=_name_part(leaf, NameOID.COMMON_NAME, "CN"),
        cluster_id=_name_part(leaf, NameOID.ORGANIZATION_NAME, "O"),
        expires_at=leaf.not_valid_after_utc.timestamp(),
        valid_from=leaf.not_valid_before_utc.timestamp(),
    )


def _name_part(leaf: x509.Certificate, oid: x509.ObjectIdentifier, short: str) -> str:
    values = leaf.subject.get_attributes_for_oid(oid)
    if len(values) != 1 or not values[0].value:
        raise CertificateError(f"the certificate's subject has {len(values)} {short} parts instead of one")
    return str(values[0].value)


def _path(chain: list[x509.Certificate], roots: list[x509.Certificate]) -> tuple[x509.Certificate, ...]:
    """The certificates that lead from the leaf to the first root that signed one of them, as OpenSSL finds them.

    What follows in the chain is not needed: a cross-signed root stays there when the old root is gone.
    """
    for position, certificate in enumerate(chain):
        for root in roots:
            if is_signed_by(certificate, root):
                return (*chain[1 : position + 1], root)
        if position + 1 < len(chain) and not is_signed_by(certificate, chain[position + 1]):
            raise CertificateError("the chain is out of order: a certificate was not signed by the one after it")
    raise CertificateError("the certificate was not signed by this cluster's root: it belongs to another cluster")


def is_signed_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    """Whether the issuer's name and key are those that signed the certificate."""
    try:
        certificate.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True


def _check_authority(certificate: x509.Certificate) -> None:
    try:
        constraints = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value
    except x509.ExtensionNotFound:
        constraints = x509.BasicConstraints(ca=False, path_length=None)
    if not constraints.ca:
        raise CertificateError("the chain holds a certificate that may not sign others")


def _check_authority_dates(certificate: x509.Certificate, now: float) -> None:
    if not certificate.not_valid_before_utc.timestamp() <= now <= certificate.not_valid_after_utc.timestamp():
        raise CertificateError(
            f"the signing certificate is valid from {certificate.not_valid_before_utc:%Y-%m-%d %H:%M} to "
            f"{certificate.not_valid_after_utc:%Y-%m-%d %H:%M} UTC only; check this machine's clock"
        )


def _check_dates(leaf: x509.Certificate, now: float, grace_s: float) -> None:
    if now < leaf.not_valid_before_utc.timestamp():
        raise CertificateError(
            f"the certificate is valid from {leaf.not_valid_before_utc:%Y-%m-%d %H:%M} UTC on, which is still to come by "
            "this machine's clock; check the clocks"
        )
    if now > leaf.not_valid_after_utc.timestamp() + grace_s:
        raise CertificateExpired(f"the certificate expired on {leaf.not_valid_after_utc:%Y-%m-%d %H:%M} UTC")


def _require_p256(public: object) -> ec.EllipticCurvePublicKey:
    if not isinstance(public, ec.EllipticCurvePublicKey) or not isinstance(public.curve, ec.SECP256R1):
        raise CertificateError("the key is not an ECDSA P-256 key")
    return public


def _public_bytes(public: object) -> bytes:
    return _require_p256(public).public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def _subject(node_id: str, unit: str, cluster_id: str) -> x509.Name:
    return x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, cluster_id),
            x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, unit),
            x509.NameAttribute(NameOID.COMMON_NAME, node_id),
        ]
    )


def _both_sides() -> x509.ExtendedKeyUsage:
    return x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])


def _minute(at: float) -> datetime:
    return datetime.fromtimestamp(at // 60 * 60, UTC)
