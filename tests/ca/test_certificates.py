"""Tests for certificates: what the CA signs, what it rejects, and the identity in a peer's certificate."""

from __future__ import annotations

import ssl
import time
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import NameOID

from swarm.ca import certificates as pki
from swarm.ca.identity import PeerRole

NOW = 1_800_000_000.0
DAY = 86400.0


def make_key(number: int) -> bytes:
    return pki.generate_key(bytes([number]) * pki.KEY_RANDOM_BYTES)


SERIAL = bytes(range(pki.SERIAL_RANDOM_BYTES))
ROOT_KEY, NODE_KEY = make_key(1), make_key(2)
ROOT = pki.create_root_certificate(ROOT_KEY, SERIAL, NOW)


def issue_leaf(
    role: PeerRole = PeerRole.WORKER,
    *,
    root: bytes = ROOT,
    root_key: bytes = ROOT_KEY,
    expiry_s: float = 90 * DAY,
    now: float = NOW,
) -> bytes:
    return pki.CertificateAuthority(root, root_key).issue(
        pki.create_csr(NODE_KEY), node_id="node1", cluster_id="cluster1", role=role, expiry_s=expiry_s,
        serial=SERIAL, now=now,
    )  # fmt: skip


def test_the_same_random_bytes_give_the_same_key() -> None:
    assert make_key(3) == make_key(3) != make_key(4)
    with pytest.raises(ValueError, match="40 random bytes"):
        pki.generate_key(b"short")


def test_signatures_are_deterministic() -> None:
    """Random signatures vary in length, which would make the same seed produce different schedules."""
    assert {pki.create_root_certificate(ROOT_KEY, SERIAL, NOW) for _ in range(8)} == {ROOT}
    assert len({pki.create_csr(NODE_KEY) for _ in range(8)}) == len({issue_leaf() for _ in range(8)}) == 1


@pytest.mark.parametrize("role", [PeerRole.WORKER, PeerRole.MANAGER])
def test_leaf_identifies_its_role_node_and_cluster(role: PeerRole) -> None:
    peer = pki.verify_chain(issue_leaf(role), ROOT, NOW)
    assert (peer.role, peer.node_id, peer.cluster_id) == (role, "node1", "cluster1")
    assert peer.expires_at == pytest.approx(NOW + 90 * DAY, abs=60)
    der = ssl.PEM_cert_to_DER_cert(issue_leaf(role).decode())
    assert pki.parse_peer(der) == pki.parse_peer(issue_leaf(role)) == peer


def test_leaf_allows_digital_signature_but_not_key_encipherment() -> None:
    """RFC 8813 forbids key encipherment for elliptic curve keys."""
    usage = x509.load_pem_x509_certificate(issue_leaf()).extensions.get_extension_for_class(x509.KeyUsage).value
    assert (usage.digital_signature, usage.key_encipherment) == (True, False)


def test_a_leaf_is_backdated_by_an_hour() -> None:
    window = pki.parse_validity(issue_leaf())
    assert window.not_before == pytest.approx(NOW - 3600, abs=60)
    pki.verify_chain(issue_leaf(), ROOT, NOW - 3000)
    with pytest.raises(pki.CertificateError, match="clock"):
        pki.verify_chain(issue_leaf(), ROOT, NOW - 3601)


def test_leaf_sans_are_the_role_the_node_and_for_managers_the_ca() -> None:
    def names(pem: bytes) -> list[str]:
        certificate = x509.load_pem_x509_certificate(pem)
        return certificate.extensions.get_extension_for_class(
            x509.SubjectAlternativeName
        ).value.get_values_for_type(x509.DNSName)  # fmt: skip

    assert names(issue_leaf(PeerRole.WORKER)) == ["swarm-worker", "node1"]
    assert names(issue_leaf(PeerRole.MANAGER)) == ["swarm-manager", "node1", "swarm-ca"]


def test_only_the_public_key_of_a_malicious_csr_is_used() -> None:
    node_key = pki.load_key(NODE_KEY)
    request = (
        x509.CertificateSigningRequestBuilder()
        .subject_name(x509.Name([x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, "swarm-manager")]))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName("swarm-manager")]), critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(node_key, hashes.SHA256())
        .public_bytes(serialization.Encoding.PEM)
    )
    signed = pki.CertificateAuthority(ROOT, ROOT_KEY).issue(
        request, node_id="n", cluster_id="c", role=PeerRole.WORKER, expiry_s=DAY, serial=SERIAL, now=NOW
    )
    certificate = x509.load_pem_x509_certificate(signed)
    assert pki.parse_peer(signed).role is PeerRole.WORKER
    assert not certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert "swarm-manager" not in names.get_values_for_type(x509.DNSName)


def test_csr_with_an_unsupported_key_or_corrupt_data_is_rejected() -> None:
    def request(private: rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey) -> bytes:
        builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
        return builder.sign(private, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)

    for bad in (request(ec.generate_private_key(ec.SECP384R1())), request(rsa.generate_private_key(65537, 2048))):
        with pytest.raises(pki.CertificateError, match="P-256"):
            pki.load_csr_public_key(bad)
    for bad in (b"", b"nonsense", b"x" * 100_000, issue_leaf()):
        with pytest.raises(pki.CertificateError):
            pki.load_csr_public_key(bad)


def test_a_request_signed_by_another_key_is_refused() -> None:
    der = bytearray(x509.load_pem_x509_csr(pki.create_csr(NODE_KEY)).public_bytes(serialization.Encoding.DER))
    der[-1] ^= 1
    forged = x509.load_der_x509_csr(bytes(der)).public_bytes(serialization.Encoding.PEM)
    with pytest.raises(pki.CertificateError, match="not signed by its own key"):
        pki.load_csr_public_key(forged)


def test_expiry_has_a_minimum_and_never_outlives_the_root() -> None:
    assert pki.parse_validity(issue_leaf(expiry_s=1.0)).not_after == pytest.approx(NOW + 3600, abs=60)
    century = pki.parse_validity(issue_leaf(expiry_s=100 * 365 * DAY))
    assert century.not_after == pki.parse_validity(ROOT).not_after


def test_expired_leaf_is_distinguished_from_a_foreign_one_and_has_a_grace_period() -> None:
    later = NOW + 91 * DAY
    with pytest.raises(pki.CertificateExpired, match="expired on"):
        pki.verify_chain(issue_leaf(), ROOT, later)
    assert pki.verify_chain(issue_leaf(), ROOT, later, grace_s=2 * DAY).node_id == "node1"
    other = pki.create_root_certificate(make_key(9), SERIAL, NOW)
    with pytest.raises(pki.CertificateError, match="another cluster") as caught:
        pki.verify_chain(issue_leaf(), other, later, grace_s=2 * DAY)
    assert not isinstance(caught.value, pki.CertificateExpired)


def test_previously_verified_chain_is_rechecked_for_expiry() -> None:
    worker = issue_leaf()
    assert pki.verify_chain(worker, ROOT, NOW) == pki.verify_chain(worker, ROOT, NOW + DAY)
    with pytest.raises(pki.CertificateExpired):
        pki.verify_chain(worker, ROOT, NOW + 91 * DAY)
    with pytest.raises(pki.CertificateError, match="the signing certificate is only valid"):
        pki.verify_chain(worker, ROOT, NOW + pki.ROOT_VALIDITY_S + DAY)


def test_appending_the_root_to_a_foreign_leaf_does_not_validate_it() -> None:
    """The root certificate is public, so anyone can append it to their own leaf."""
    other_key = make_key(9)
    forged = issue_leaf(PeerRole.MANAGER, root=pki.create_root_certificate(other_key, SERIAL, NOW), root_key=other_key)
    with pytest.raises(pki.CertificateError, match="out of order"):
        pki.verify_chain(forged + ROOT, ROOT, NOW)
    assert pki.verify_chain(issue_leaf() + ROOT, ROOT, NOW).node_id == "node1"


def test_error_points_to_the_clock_if_it_is_far_behind_or_ahead() -> None:
    with pytest.raises(pki.CertificateError, match="in the future by this machine's clock"):
        pki.verify_chain(issue_leaf(now=NOW + DAY), ROOT, NOW)
    for now in (NOW - DAY, NOW + pki.ROOT_VALIDITY_S + DAY):
        with pytest.raises(pki.CertificateError, match=r"the signing certificate is only valid from .* check this"):
            pki.verify_chain(issue_leaf(), ROOT, now, grace_s=30 * 365 * DAY)


def test_leaf_cannot_sign_certificates() -> None:
    with pytest.raises(pki.CertificateError, match="does not match any of the cluster's root"):
        pki.CertificateAuthority(ROOT, NODE_KEY)
    forged = pki.CertificateAuthority(issue_leaf(), NODE_KEY).issue(
        pki.create_csr(make_key(5)), node_id="evil", cluster_id="cluster1", role=PeerRole.MANAGER, expiry_s=DAY,
        serial=SERIAL, now=NOW,
    )  # fmt: skip
    with pytest.raises(pki.CertificateError, match="is not a CA certificate"):
        pki.verify_chain(forged + issue_leaf(), ROOT, NOW)


def test_certificate_without_the_required_subject_fields_is_rejected() -> None:
    with pytest.raises(pki.CertificateError, match="OU"):
        pki.parse_peer(ROOT)
    with pytest.raises(pki.CertificateError):
        pki.parse_peer(b"\x30\x03junk")


def test_bundle_accepts_any_of_its_roots_and_is_normalized() -> None:
    second_key = make_key(7)
    second = pki.create_root_certificate(second_key, SERIAL, NOW)
    both = b"# a comment\n" + ROOT + b"\n\n" + second
    assert pki.verify_chain(issue_leaf(root=second, root_key=second_key), both, NOW).node_id == "node1"
    assert pki.verify_chain(issue_leaf(), both, NOW).node_id == "node1"
    assert pki.normalize_bundle(both) == ROOT + second
    assert pki.hash_issuer_key(issue_leaf(), both) != pki.hash_issuer_key(
        issue_leaf(root=second, root_key=second_key), both
    )
    too_long = issue_leaf() + ROOT * 4
    with pytest.raises(pki.CertificateError, match="more than 4"):
        pki.verify_chain(too_long, ROOT, NOW)


def test_openssl_accepts_the_chain_strictly(tmp_path: Path) -> None:
    """Checks the TLS library's own result: a manager's certificate matches the name that clients expect, and a worker's
    does not.
    """
    now = time.time()  # OpenSSL uses the system clock.
    root = pki.create_root_certificate(ROOT_KEY, SERIAL, now)
    for role, accepted in ((PeerRole.MANAGER, True), (PeerRole.WORKER, False)):
        (tmp_path / "node.pem").write_bytes(NODE_KEY + issue_leaf(role, root=root, now=now))
        server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.load_cert_chain(tmp_path / "node.pem")
        client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        client.load_verify_locations(cadata=root.decode())
        client.verify_flags |= ssl.VERIFY_X509_STRICT
        if accepted:
            handshake(client, server)
        else:
            with pytest.raises(ssl.SSLCertVerificationError, match=r"[Hh]ostname"):
                handshake(client, server)


def handshake(client: ssl.SSLContext, server: ssl.SSLContext, name: str = pki.MANAGER_SERVER_NAME) -> None:
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    near = client.wrap_bio(to_client, to_server, server_hostname=name)
    far = server.wrap_bio(to_server, to_client, server_side=True)
    for _ in range(6):
        for side in (near, far):
            try:
                side.do_handshake()
            except ssl.SSLWantReadError:
                pass
    assert near.getpeercert() is not None
