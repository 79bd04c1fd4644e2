"""Validates the certificate chain and key of a routed host, whether they come from an admin or from an ACME server. Pure.

The result is serialized anew from the parsed objects. No comment or other text around the PEM blocks can therefore
reach the proxy's runtime API.
"""

from __future__ import annotations

from datetime import UTC, datetime

from attrs import field
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import NameOID

from swarm.ca.signing import RSA_BITS_MIN, AuthorityKey, CertificateError, load_authority_key
from swarm.classes import frozen

INPUT_BYTES_MAX = 64 * 1024
"""The maximum size of a chain or a key before it is parsed."""
SERVED_BYTES_MAX = 12 * 1024
"""The maximum size of the chain and key together, in PEM format. They must fit in one buffer of HAProxy's runtime API."""
RSA_BITS_MAX = 8192
"""The size of the largest RSA key that browsers accept."""
START_TOLERANCE_S = 300.0
"""Seconds by which a certificate's validity may begin in the future, because clocks differ."""
LISTED_NAMES_MAX = 3
_PARSE_ERRORS = (
    ValueError, UnsupportedAlgorithm, x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType
)  # fmt: skip


@frozen
class ValidCertificate:
    """A chain and its key in canonical PEM format, with the issuer's name and the leaf's validity as Unix timestamps."""

    chain: str
    key: str = field(repr=False)
    issuer: str
    not_before: float
    not_after: float


def validate_server_certificate(host: str, chain_pem: bytes, key_pem: bytes, now: float) -> ValidCertificate:
    """Return the chain and key in canonical form. Raises `CertificateError` unless a proxy can serve `host` with them."""
    if max(len(chain_pem), len(key_pem)) > INPUT_BYTES_MAX:
        raise CertificateError(f"the certificate or the key has more than {INPUT_BYTES_MAX} bytes")
    key = _load_key(key_pem)
    try:
        chain = x509.load_pem_x509_certificates(chain_pem)
        _check_chain(chain, key)
        _check_host(chain[0], host)
        issuer = _format_issuer(chain[0])
        starts, ends = chain[0].not_valid_before_utc, chain[0].not_valid_after_utc
    except _PARSE_ERRORS as error:
        if isinstance(error, CertificateError):
            raise
        raise CertificateError("the certificate cannot be read: provide the chain in PEM format") from None
    if ends.timestamp() <= now:
        raise CertificateError(f"the certificate expired on {_format_date(ends)}")
    if starts.timestamp() > now + START_TOLERANCE_S:
        raise CertificateError(f"the certificate is not valid before {_format_date(starts)}")
    pem = serialization.Encoding.PEM
    chain_text = b"".join(certificate.public_bytes(pem) for certificate in chain).decode()
    key_text = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode()
    if (size_bytes := len(chain_text) + len(key_text)) > SERVED_BYTES_MAX:
        raise CertificateError(
            f"the chain and key have {size_bytes} bytes, and the proxy accepts at most {SERVED_BYTES_MAX}: "
            "leave out the root certificate"
        )
    return ValidCertificate(chain_text, key_text, issuer, starts.timestamp(), ends.timestamp())


def _load_key(key_pem: bytes) -> AuthorityKey:
    if b"PRIVATE KEY-----" not in key_pem:
        raise CertificateError("the private key cannot be read: provide it in PEM format")
    key = load_authority_key(key_pem)
    if isinstance(key, rsa.RSAPrivateKey) and key.key_size > RSA_BITS_MAX:
        raise CertificateError(f"the RSA key has {key.key_size} bits; at most {RSA_BITS_MAX} are supported")
    return key


def _check_chain(chain: list[x509.Certificate], key: AuthorityKey) -> None:
    owners = [certificate for certificate in chain if certificate.public_key() == key.public_key()]
    if not owners:
        raise CertificateError("the key does not belong to the certificate")
    if owners[0] is not chain[0]:
        raise CertificateError("the chain must begin with the host's certificate, followed by that of its issuer")
    # OpenSSL's default security level makes HAProxy refuse weak keys and signatures anywhere in the chain.
    for certificate in chain:
        public = certificate.public_key()
        if (isinstance(public, rsa.RSAPublicKey) and public.key_size < RSA_BITS_MIN) or (
            isinstance(public, ec.EllipticCurvePublicKey) and public.key_size < ec.SECP256R1.key_size
        ):
            raise CertificateError("a certificate in the chain has a key that is too short")
        is_root = certificate.issuer == certificate.subject
        if not is_root and isinstance(certificate.signature_hash_algorithm, hashes.SHA1 | hashes.MD5):
            raise CertificateError("a certificate in the chain is signed with SHA-1 or MD5, which clients refuse")


def list_certificate_names(chain_pem: bytes) -> list[str]:
    """Return the hosts and wildcards for which a chain is valid, or an empty list if it cannot be read."""
    try:
        return _list_names(x509.load_pem_x509_certificates(chain_pem)[0])
    except _PARSE_ERRORS:
        return []


def _list_names(leaf: x509.Certificate) -> list[str]:
    try:
        alternatives = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return []
    return [name.lower() for name in alternatives.get_values_for_type(x509.DNSName)]


def _check_host(leaf: x509.Certificate, host: str) -> None:
    names = _list_names(leaf)
    if not names:
        raise CertificateError(
            "the certificate has no DNS name in its subject alternative names, which clients require"
        )
    if host not in names and "*." + host.partition(".")[2] not in names:
        listed = ", ".join(ascii(name[:253])[1:-1] for name in names[:LISTED_NAMES_MAX])
        others = " and others" if len(names) > LISTED_NAMES_MAX else ""
        raise CertificateError(f"the certificate does not cover {host}: it is for {listed}{others}")


def _format_issuer(leaf: x509.Certificate) -> str:
    """Return the issuer's organization and common name, such as `Let's Encrypt E7`."""
    oids = (NameOID.ORGANIZATION_NAME, NameOID.COMMON_NAME)
    organization, name = (" ".join(str(each.value) for each in leaf.issuer.get_attributes_for_oid(oid)) for oid in oids)
    return name if name.startswith(organization) else f"{organization} {name}".strip()


def _format_date(date: datetime) -> str:
    return f"{date.astimezone(UTC):%Y-%m-%d at %H:%M} UTC"
