"""A root certificate that would prevent nodes from connecting is rejected before anything changes."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest
from attrs import evolve
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from swarm.actors.control.cluster.roots_api import check_trial_certificate
from swarm.ca import certificates as pki
from swarm.ca.credentials import Credentials
from swarm.ca.roots import check_new_root, cross_sign
from swarm.ca.signing import build_key_usage
from swarm.runtime.errors import ErrorCode, SwarmError
from tests.ca.test_roots import NEW, NEW_KEY, NOW, OLD, OLD_KEY, P384, RSA, SERIAL, make_credentials

MINE = make_credentials(OLD, OLD_KEY, OLD, id="leader")
EC = ec.generate_private_key(ec.SECP256R1())
SERVERS = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])


def make_restricted_root(extension: x509.ExtensionType) -> tuple[bytes, bytes]:
    """Return an otherwise valid root certificate with an extension that restricts its usage, and its key."""
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "Example Root X1")])
    begin = datetime.fromtimestamp(NOW, UTC) - timedelta(days=1)
    builder = (
        x509.CertificateBuilder(name, name, EC.public_key(), 7, begin, begin + timedelta(days=3650))
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(extension, critical=True)
    )
    pem = EC.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return builder.sign(EC, hashes.SHA256()).public_bytes(serialization.Encoding.PEM), pem


def try_root(root: bytes, key: bytes) -> None:
    check_new_root(root, key, NOW)
    check_trial_certificate(MINE, make_credentials(root, key, root), cross_sign(root, OLD, OLD_KEY, SERIAL), OLD)


@pytest.mark.parametrize("pair", [(NEW, NEW_KEY), RSA, P384], ids=["ours", "RSA", "P-384"])
def test_usable_root_is_accepted(pair: tuple[bytes, bytes]) -> None:
    try_root(*pair)


@pytest.mark.parametrize(
    ("extension", "why"),
    [
        (build_key_usage(is_ca=False), "invalid CA certificate"),
        (SERVERS, "purpose"),
        (x509.NameConstraints([x509.DNSName("example.com")], None), "permitted subtree"),
    ],
    ids=["no certificates", "servers only", "other names"],
)
def test_root_whose_certificates_nodes_would_reject_is_refused(extension: x509.ExtensionType, why: str) -> None:
    with pytest.raises(SwarmError, match=f"nodes would reject the certificates signed by this CA: .*{why}") as error:
        try_root(*make_restricted_root(extension))
    assert error.value.code is ErrorCode.INVALID


def test_external_ca_that_issues_server_only_certificates_is_refused() -> None:
    """A CFSSL profile without `client auth` issues such certificates."""
    key = pki.generate_key(b"s" * pki.KEY_RANDOM_BYTES)
    usual = x509.load_pem_x509_certificate(make_credentials(OLD, OLD_KEY, OLD).certificate_pem)
    builder = x509.CertificateBuilder(
        usual.issuer, usual.subject, pki.load_key(key).public_key(), 7, usual.not_valid_before_utc,
        usual.not_valid_after_utc, [x509.Extension(SERVERS.oid, False, SERVERS)],
    )  # fmt: skip
    leaf = builder.sign(pki.load_key(OLD_KEY), hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
    with pytest.raises(SwarmError, match="purpose"):
        check_trial_certificate(MINE, Credentials(leaf, key, OLD), b"", OLD)


def test_validity_dates_are_checked_against_the_clock_port() -> None:
    early = pki.create_root_certificate(NEW_KEY, SERIAL, NOW + 10 * 86400)
    check_trial_certificate(MINE, make_credentials(early, NEW_KEY, early), cross_sign(early, OLD, OLD_KEY, SERIAL), OLD)


def test_second_new_root_is_checked_against_a_leader_already_on_the_first() -> None:
    first = make_credentials(NEW, NEW_KEY, OLD + NEW, cross_sign(NEW, OLD, OLD_KEY, SERIAL))
    third_key = pki.generate_key(b"3" * pki.KEY_RANDOM_BYTES)
    third = pki.create_root_certificate(third_key, SERIAL, NOW)
    check_trial_certificate(
        first, make_credentials(third, third_key, third), cross_sign(third, OLD, OLD_KEY, SERIAL), OLD
    )
    with pytest.raises(SwarmError, match="nodes would reject"):
        check_trial_certificate(evolve(first, root_pem=NEW), make_credentials(third, third_key, third), b"", OLD)
