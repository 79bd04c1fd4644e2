"""Tests the validation of the certificates that the proxies serve."""

from __future__ import annotations

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

from swarm.ca.certificates import load_key
from swarm.ca.server_certificates import validate_server_certificate
from swarm.ca.signing import CertificateError
from swarm.testing.doubles.certificate_signer import CertificateSigner, make_test_key

NOW, HOST, KEY = 1_800_000_000.0, "shop.example.com", make_test_key(1)
SIGNER = CertificateSigner(NOW)


def issue(*names: str, start: float = NOW - 60) -> str:
    return SIGNER.issue_for_key(names, KEY, start, 3600)


def serialize(key: PrivateKeyTypes, passphrase: bytes = b"") -> str:
    encryption = serialization.BestAvailableEncryption(passphrase) if passphrase else serialization.NoEncryption()
    return key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption).decode()


@pytest.mark.parametrize(("host", "name"), [(HOST, HOST.upper()), (HOST, "*.example.com"), ("*.example.com",) * 2])
def test_text_around_the_pem_blocks_is_dropped(host: str, name: str) -> None:
    chain = issue(name)
    bundle = f"comment\n\n{KEY}\n\nclear map hosts\n{chain}\n\nshutdown".replace("\n", "\r\n").encode()
    certificate = validate_server_certificate(host, bundle, bundle, NOW)
    assert (certificate.chain, certificate.key, certificate.not_after) == (chain, KEY, NOW + 3540)


REFUSALS = {
    "the key does not belong to the certificate": (issue(HOST), make_test_key(2)),
    "does not cover shop.example.com: it is for .*.com, example.com": (issue("*.com", "example.com"), KEY),
    "no DNS name": (issue(), KEY),
    "expired on 2027-01-15": (issue(HOST, start=NOW - 3600), KEY),
    "not valid before": (issue(HOST, start=NOW + 3600), KEY),
    "must begin with the host's certificate": (SIGNER.root + issue(HOST), KEY),
    "the proxy accepts at most": (issue(HOST) + SIGNER.root * 30, KEY),
    "more than 65536 bytes": ("x" * 70_000, KEY),
    "the certificate cannot be read": (KEY, KEY),
    "the private key cannot be read": (issue(HOST), issue(HOST)),
    "encrypted": (issue(HOST), serialize(load_key(KEY.encode()), b"secret")),
    "neither ECDSA": (issue(HOST), serialize(ed25519.Ed25519PrivateKey.generate())),
    "P-256, P-384": (issue(HOST), serialize(ec.generate_private_key(ec.SECP256K1()))),
    "RSA of 2048 bits": (issue(HOST), serialize(rsa.generate_private_key(65537, 1024))),
    "too short": (issue(HOST) + SIGNER.issue([], ec.generate_private_key(ec.SECP224R1()).public_key(), NOW, 1), KEY),
}


@pytest.mark.parametrize("reason", REFUSALS)
def test_unusable_certificate_is_refused(reason: str) -> None:
    chain, key = REFUSALS[reason]
    with pytest.raises(CertificateError, match=reason):
        validate_server_certificate(HOST, chain.encode(), key.encode(), NOW)
