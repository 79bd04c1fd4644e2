"""Tests issuing certificates through an external CA: the request, validation of the response, and errors."""

from __future__ import annotations

import json
import ssl
import threading
import time
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest
import trio
from attrs import evolve

from swarm.ca import certificates as pki
from swarm.ca.cfssl import build_cross_sign_request, parse_cross_sign_response
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.ca.roots import cross_sign
from swarm.model.ids import ClusterId, Instant, NodeId
from swarm.model.objects import Cluster, JoinTokens, RootRotation
from swarm.model.rules.external_ca import EXTERNAL_CAS_MAX, URL_LENGTH_MAX, check_external_ca_urls
from swarm.ports.network.internet import InternetError
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire import signer
from swarm.wire.internet import SystemInternet
from swarm.wire.signer import issue_certificate, make_external_ca_post
from tests.ca.external_ca import build_success_response, handle_sign_request, issue_leaf, serve_https

NOW = Instant(time.time())  # OpenSSL uses the system clock
SERIAL = bytes(pki.SERIAL_RANDOM_BYTES)
KEY, NEW_KEY, NODE_KEY, OTHER_KEY = (pki.generate_key(bytes([n]) * pki.KEY_RANDOM_BYTES) for n in range(1, 5))
ROOT, NEW = (pki.create_root_certificate(key, SERIAL, NOW) for key in (KEY, NEW_KEY))
CSR, OTHER_CSR = pki.create_csr(NODE_KEY), pki.create_csr(OTHER_KEY)
ME = NodeId("n")
CLUSTER = Cluster(ClusterId("c"), root_certificate=ROOT, signers=("https://first", "https://second"))


async def issue_with_fake_cas(answers: dict[str, bytes | str], cluster: Cluster = CLUSTER) -> bytes:
    """Issue a manager's certificate through fake external CAs.

    `answers` maps each URL to its response body, or to a string if the CA is unreachable. With an empty body, the CA
    signs the request.
    """

    async def ask(url: str, body: bytes, root_pem: bytes) -> bytes:
        assert root_pem == cluster.signing_root
        found = answers[url]
        if isinstance(found, str):
            raise InternetError(found)
        return found or handle_sign_request(body, ROOT, KEY, NOW)

    return await issue_certificate(cluster, CSR, ME, PeerRole.MANAGER, NOW, SERIAL, ask)


async def test_next_external_ca_is_tried_when_one_fails() -> None:
    pem = await issue_with_fake_cas({"https://first": "no route", "https://second": b""})
    peer = pki.verify_chain(pem, ROOT, NOW)
    assert (peer.node_id, peer.cluster_id, peer.role) == ("n", "c", PeerRole.MANAGER)
    pki.check_key_pair(pem, NODE_KEY)


async def fail_on_ca_request(url: str, body: bytes, root_pem: bytes) -> bytes:
    raise AssertionError(url)


async def test_manager_with_root_key_signs_without_external_ca() -> None:
    own = evolve(CLUSTER, root_key=KEY, signers=())
    pem = await issue_certificate(own, CSR, ME, PeerRole.WORKER, NOW, SERIAL, fail_on_ca_request)
    peer = pki.verify_chain(pem, ROOT, NOW)
    assert (peer.node_id, peer.cluster_id, peer.role) == ("n", "c", PeerRole.WORKER)


async def test_certificate_issued_during_root_rotation_is_valid_under_both_roots() -> None:
    link = cross_sign(NEW, ROOT, KEY, SERIAL)
    rotation = RootRotation(NEW, NEW_KEY, link, JoinTokens("w", "m"), NOW, 3600.0)
    own = evolve(CLUSTER, root_key=KEY, signers=(), rotation=rotation)
    pem = await issue_certificate(own, CSR, ME, PeerRole.WORKER, NOW, SERIAL, fail_on_ca_request)
    for root in (ROOT, NEW):
        assert pki.verify_chain(pem, root, NOW).node_id == "n"


def make_mismatched_response(
    node: str = "n", cluster: str = "c", role: PeerRole = PeerRole.MANAGER, csr: bytes = CSR
) -> bytes:
    return build_success_response(issue_leaf(csr, node, cluster, role, ROOT, KEY, NOW))


@pytest.mark.parametrize(
    ("answer", "why"),
    [
        (make_mismatched_response(node="other"), "node, cluster or role differs"),
        (make_mismatched_response(cluster="other"), "node, cluster or role differs"),
        (make_mismatched_response(role=PeerRole.WORKER), "role"),
        (make_mismatched_response(csr=OTHER_CSR), "public key differs"),
        (build_success_response(issue_leaf(CSR, "n", "c", PeerRole.MANAGER, NEW, NEW_KEY, NOW)), "another cluster"),
        (build_success_response(ROOT), "OU"),
        (build_success_response(b"junk"), "cannot be read"),
        (
            json.dumps({"success": False, "errors": [{"code": 5, "message": "policy"}]}).encode(),
            "the CA refused the request: policy",
        ),
        (b"<html>", "not a CFSSL response"),
        (b"[" * 100_000, "not a CFSSL response"),
        (b"{}", "not a CFSSL response"),
        ("no answer within 5 s", "within 5 s"),
    ],
)
async def test_invalid_ca_response_is_rejected_with_reason(answer: bytes | str, why: str) -> None:
    with pytest.raises(SwarmError, match=why) as error:
        await issue_with_fake_cas({"https://first": answer}, evolve(CLUSTER, signers=("https://first",)))
    assert error.value.code is ErrorCode.UNAVAILABLE
    assert "https://first" in error.value.text


def test_external_ca_cross_signs_new_root() -> None:
    answer = handle_sign_request(build_cross_sign_request(NEW, NEW_KEY), ROOT, KEY, NOW)
    link = parse_cross_sign_response(answer, NEW, ROOT)
    moved = issue_leaf(CSR, "n", "c", PeerRole.WORKER, NEW, NEW_KEY, NOW) + link
    assert pki.verify_chain(moved, ROOT, NOW).node_id == "n"
    third = pki.create_root_certificate(OTHER_KEY, SERIAL, NOW)
    for certificate, why in (
        (ROOT, "subject and public key"),
        (NEW, "current root"),
        (cross_sign(NEW, third, OTHER_KEY, SERIAL), "current root"),
    ):
        with pytest.raises(pki.CertificateError, match=why):
            parse_cross_sign_response(build_success_response(certificate), NEW, ROOT)


async def test_external_ca_request_to_real_tls_server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    hangs, ask = threading.Event(), make_external_ca_post(SystemInternet(), lambda: Credentials(b"", b"", b""))
    answers = [
        lambda body: handle_sign_request(body, ROOT, KEY, NOW),
        lambda body: b"x" * (signer.RESPONSE_BYTES_MAX + 1),
    ]

    def answer(body: bytes) -> bytes:
        if answers:
            return answers.pop(0)(body)
        hangs.wait(60)
        return b""

    with serve_https(tmp_path, ROOT, KEY, NOW, answer) as url:
        cluster = evolve(CLUSTER, signers=(url,))
        assert await issue_certificate(cluster, CSR, ME, PeerRole.WORKER, NOW, SERIAL, ask)
        with pytest.raises(SwarmError, match="longer than"):
            await issue_certificate(cluster, CSR, ME, PeerRole.WORKER, NOW, SERIAL, ask)
        with pytest.raises(SwarmError, match="its TLS certificate is not trusted"):
            await issue_certificate(evolve(cluster, root_certificate=NEW), CSR, ME, PeerRole.WORKER, NOW, SERIAL, ask)
        monkeypatch.setattr(signer, "REQUEST_TIMEOUT_S", 0.3)
        with pytest.raises(SwarmError, match=r"did not respond within 0.3 s"):
            await issue_certificate(cluster, CSR, ME, PeerRole.WORKER, NOW, SERIAL, ask)
        hangs.set()
    with pytest.raises(SwarmError, match="localhost"):
        await issue_certificate(cluster, CSR, ME, PeerRole.WORKER, NOW, SERIAL, ask)


async def test_manager_presents_its_certificate_and_verifies_the_host_name(tmp_path: Path) -> None:
    leaf = issue_leaf(CSR, "n", "c", PeerRole.MANAGER, ROOT, KEY, NOW)
    post = make_external_ca_post(SystemInternet(), lambda: Credentials(leaf, NODE_KEY, NEW))
    with serve_https(tmp_path, ROOT, KEY, NOW, lambda body: body, verifies_clients=True) as url:
        assert await post(url, b"{}", ROOT) == b"{}"
        with pytest.raises(InternetError, match="it is for another host"):
            await post(url.replace("localhost", "127.0.0.1"), b"{}", ROOT)


async def test_rejected_client_certificate_is_explained(tmp_path: Path) -> None:
    (tmp_path / "server.pem").write_bytes(NODE_KEY + issue_leaf(CSR, "localhost", "c", PeerRole.WORKER, ROOT, KEY, NOW))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server.pem")
    context.verify_mode = ssl.CERT_REQUIRED

    async def send_alert(connection: trio.SocketStream) -> None:
        """Keep the connection open after the alert, so that no reset can overtake it."""
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        session = context.wrap_bio(incoming, outgoing, server_side=True)
        with suppress(trio.BrokenResourceError):
            async for data in connection:
                incoming.write(data)
                with suppress(ssl.SSLError):
                    session.do_handshake()
                await connection.send_all(outgoing.read())

    post = make_external_ca_post(SystemInternet(), lambda: Credentials(b"", b"", b""))
    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, send_alert, 0, host="127.0.0.1"))
        with pytest.raises(InternetError, match=r"handshake failed .*CERTIFICATE_REQUIRED"):
            await post(f"https://localhost:{listener.socket.getsockname()[1]}", b"{}", ROOT)
        nursery.cancel_scope.cancel()


USABLE = "https://ca.example:8888/sign"


@pytest.mark.parametrize(
    "url",
    [
        "",
        "ca.example",
        "http://ca.example",
        "https://",
        "https://ca..example",
        "https://ca.example:99999",
        "https://ca.example/a b",
        "https://ca.example/\n",
        "https://cä.example",
        f"https://ca.example/{'a' * URL_LENGTH_MAX}",
    ],
)
def test_invalid_ca_url_is_rejected(url: str) -> None:
    check_external_ca_urls([USABLE])
    with pytest.raises(SwarmError, match=r"is not a URL that begins with https://"):
        check_external_ca_urls([USABLE, url])


def test_too_many_external_cas_are_rejected() -> None:
    check_external_ca_urls([USABLE] * EXTERNAL_CAS_MAX)
    with pytest.raises(SwarmError, match=rf"at most {EXTERNAL_CAS_MAX} times"):
        check_external_ca_urls([USABLE] * (EXTERNAL_CAS_MAX + 1))
