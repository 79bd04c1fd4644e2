"""Tests for root rotation. Certificates from the new root must be valid for peers that trust the old root, the new
root, or both, including in OpenSSL.
"""

from __future__ import annotations

import ssl
import time
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import NameOID

from swarm.ca import certificates as pki
from swarm.ca import roots
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.wire.websocket.peer_certificates import identify_peer
from swarm.wire.websocket.tls import make_client_context, make_server_context

NOW = time.time()  # OpenSSL reads the machine's clock
SERIAL = bytes(pki.SERIAL_RANDOM_BYTES)


def make_key(number: int) -> bytes:
    return pki.generate_key(bytes([number]) * pki.KEY_RANDOM_BYTES)


def make_custom_root(
    private: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey,
    *,
    path_length: int | None = None,
    days: float = 3650,
    named: bool = True,
    may_sign: bool = True,
) -> tuple[bytes, bytes]:
    """Return a root certificate like a typical corporate one, and its key."""
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "Example Root X1")])
    now = datetime.fromtimestamp(NOW, UTC)
    builder = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(private.public_key())
        .serial_number(7)
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + timedelta(days=days))
        .add_extension(x509.BasicConstraints(ca=may_sign, path_length=path_length), critical=True)
    )
    if named:  # not derived from the key
        builder = builder.add_extension(x509.SubjectKeyIdentifier(b"a name of its own"), critical=False)
    pem = private.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return builder.sign(private, hashes.SHA256()).public_bytes(serialization.Encoding.PEM), pem


OLD_KEY, NEW_KEY = make_key(1), make_key(2)
OLD, NEW = (pki.create_root_certificate(each, SERIAL, NOW) for each in (OLD_KEY, NEW_KEY))
RSA = make_custom_root(rsa.generate_private_key(65537, 2048))
P384 = make_custom_root(ec.generate_private_key(ec.SECP384R1()), named=False)


def make_credentials(root: bytes, root_key: bytes, trusted: bytes, link: bytes = b"", id: str = "n") -> Credentials:
    """Return the credentials of a manager."""
    private = make_key(3)
    leaf = pki.CertificateAuthority(root, root_key).issue(
        pki.create_csr(private), node_id=id, cluster_id="c", role=PeerRole.MANAGER, expiry_s=86400, serial=SERIAL,
        now=NOW,
    )  # fmt: skip
    return Credentials(leaf + link, private, trusted)


def run_handshake(one: Credentials, other: Credentials, *, strictly: bool = False) -> tuple[str, str]:
    """Run a real TLS handshake, and return the peer node ID that each side saw."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    context = make_client_context(one, anonymous=False)
    if strictly:
        context.verify_flags |= ssl.VERIFY_X509_STRICT
    client = context.wrap_bio(back, there)
    server = make_server_context(other).wrap_bio(there, back, server_side=True)
    for _ in range(4):
        for side in (client, server):
            try:
                side.do_handshake()
            except ssl.SSLWantReadError:
                pass
    return identify_peer(client).node_id, identify_peer(server).node_id


def test_strict_verification_accepts_the_cross_signed_new_root() -> None:
    """Strict verification is the default in Python 3.13 and later."""
    moved = make_credentials(NEW, NEW_KEY, OLD + NEW, roots.cross_sign(NEW, OLD, OLD_KEY, SERIAL), id="moved")
    assert run_handshake(make_credentials(OLD, OLD_KEY, OLD, id="before"), moved, strictly=True) == ("moved", "before")


@pytest.mark.parametrize(("new", "new_key"), [(NEW, NEW_KEY), RSA, P384], ids=["ours", "RSA", "P-384"])
def test_nodes_of_both_roots_accept_each_other_at_every_stage(new: bytes, new_key: bytes) -> None:
    link = roots.cross_sign(new, OLD, OLD_KEY, SERIAL)
    before = make_credentials(OLD, OLD_KEY, OLD, id="before")
    told = make_credentials(OLD, OLD_KEY, OLD + new, id="told")
    moved = make_credentials(new, new_key, OLD + new, link, id="moved")
    done = make_credentials(new, new_key, new, link, id="done")
    later = make_credentials(new, new_key, new, id="later")
    stages = [before, told, moved, done, later]
    for position, one in enumerate(stages[:4]):
        for other in stages[max(0, position - 1) : position + 2]:
            assert run_handshake(one, other) == (
                pki.parse_peer(other.certificate_pem).node_id,
                pki.parse_peer(one.certificate_pem).node_id,
            )
            assert pki.verify_chain(one.certificate_pem, other.root_pem, NOW).node_id
    assert run_handshake(before, moved) == ("moved", "before")
    with pytest.raises(ssl.SSLError):
        run_handshake(before, done)
    with pytest.raises(pki.CertificateError, match="another cluster"):
        pki.verify_chain(before.certificate_pem, new, NOW)


def test_node_is_rotated_once_it_trusts_the_new_root_and_has_its_certificate() -> None:
    link, wanted = roots.cross_sign(NEW, OLD, OLD_KEY, SERIAL), roots.hash_root_key(NEW)
    leaf = make_credentials(NEW, NEW_KEY, NEW, link).certificate_pem
    assert pki.hash_issuer_key(leaf, OLD) == roots.hash_root_key(OLD) != wanted
    assert pki.hash_issuer_key(leaf, OLD + NEW) == pki.hash_issuer_key(leaf, NEW) == wanted
    assert pki.hash_issuer_key(make_credentials(OLD, OLD_KEY, OLD).certificate_pem, OLD + NEW) != wanted


def test_nodes_of_two_successive_new_roots_accept_each_other() -> None:
    third_key = make_key(9)
    third = pki.create_root_certificate(third_key, SERIAL, NOW)
    first = make_credentials(NEW, NEW_KEY, OLD + third, roots.cross_sign(NEW, OLD, OLD_KEY, SERIAL), id="first")
    second = make_credentials(third, third_key, OLD + third, roots.cross_sign(third, OLD, OLD_KEY, SERIAL), id="second")
    assert run_handshake(first, second) == ("second", "first")
    assert run_handshake(second, first) == ("first", "second")


def test_cross_signing_needs_the_key_of_the_old_root() -> None:
    with pytest.raises(pki.CertificateError, match="does not belong"):
        roots.cross_sign(NEW, OLD, NEW_KEY, SERIAL)


def test_valid_operator_supplied_roots_are_accepted() -> None:
    for pem, private in (RSA, P384, (NEW, NEW_KEY)):
        roots.check_new_root(pem, private, NOW)


P256 = ec.generate_private_key(ec.SECP256R1())


@pytest.mark.parametrize(
    ("pair", "why"),
    [
        ((NEW, OLD_KEY), "does not belong"),
        ((NEW + OLD, NEW_KEY), "2 certificates"),
        ((roots.cross_sign(NEW, OLD, OLD_KEY, SERIAL), NEW_KEY), "another authority"),
        ((NEW, b"junk"), "cannot be read"),
        ((b"junk", NEW_KEY), "cannot be read"),
        ((b"x" * 100_000, NEW_KEY), "too large"),
        (make_custom_root(P256, days=300), "at least a year"),
        (make_custom_root(P256, path_length=0), "path length"),
        (make_custom_root(P256, may_sign=False), "CA:TRUE"),
        (make_custom_root(rsa.generate_private_key(65537, 1024)), "2048"),
    ],
)
def test_invalid_root_is_rejected_with_a_reason(pair: tuple[bytes, bytes], why: str) -> None:
    with pytest.raises(pki.CertificateError, match=why):
        roots.check_new_root(*pair, NOW)


def test_an_encrypted_key_is_refused_with_the_reason() -> None:
    private = P256.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.BestAvailableEncryption(b"word")
    )
    with pytest.raises(pki.CertificateError, match="passphrase"):
        roots.check_new_root(make_custom_root(P256)[0], private, NOW)
