"""Signs server certificates for tests and for the fake ACME server. The same sequence of calls always produces the same
certificates.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from cryptography.x509.oid import NameOID

from swarm.ca.certificates import KEY_RANDOM_BYTES, create_root_certificate, generate_key, load_key
from swarm.ca.signing import SERIAL_RANDOM_BYTES, build_authority_key_id, load_authority_key, sign_certificate


def make_test_key(number: int) -> str:
    """Return a P-256 key in PEM format that depends only on `number`."""
    return generate_key(number.to_bytes(KEY_RANDOM_BYTES)).decode()


class CertificateSigner:
    """A root certificate and its key."""

    def __init__(self, now: float) -> None:
        key = make_test_key(1 << 200).encode()
        self.root = create_root_certificate(key, bytes(SERIAL_RANDOM_BYTES), now).decode()
        self._key, self._root = load_key(key), x509.load_pem_x509_certificate(self.root.encode())
        self._serial = 0x7E  # start near 0x80, so that tests cover serial numbers with a leading zero byte in DER

    def issue(self, names: Sequence[str], key: CertificatePublicKeyTypes, start: float, lifetime_s: float) -> str:
        """Return a chain of a new leaf certificate and the root, in PEM format."""
        self._serial += 1
        builder = (
            x509.CertificateBuilder()
            .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "server")]))
            .issuer_name(self._root.subject)
            .public_key(key)
            .serial_number(self._serial)
            .not_valid_before(datetime.fromtimestamp(start, UTC))
            .not_valid_after(datetime.fromtimestamp(start + lifetime_s, UTC))
            .add_extension(build_authority_key_id(self._root), critical=False)
        )
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(map(x509.DNSName, names)), critical=False)
        return sign_certificate(builder, self._key).public_bytes(serialization.Encoding.PEM).decode() + self.root

    def issue_for_key(self, names: Sequence[str], key_pem: str, start: float, lifetime_s: float) -> str:
        return self.issue(names, load_authority_key(key_pem.encode()).public_key(), start, lifetime_s)
