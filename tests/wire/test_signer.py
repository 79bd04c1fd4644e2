"""Certificates from an external CA: the request, the checks of the answer, and the errors."""

from __future__ import annotations

import json
import threading
import time
from pathlib import Path

import pytest
from attrs import evolve

import swarm.wire.https as https
from swarm.ca import certificates as pki
from swarm.ca.cfssl import cross_request, read_cross
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.ca.roots import cross_sign
from swarm.model.ids import ClusterId, Instant, NodeId
from swarm.model.objects import Cluster, JoinTokens, RootRotation
from swarm.model.rules.external_ca import SIGNERS_MAX, URL_LENGTH_MAX, check_urls
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.https import HttpsError
from swarm.wire.signer import asks_as, issue
from tests.ca.external_ca import answered, leaf, served, signed

NOW = Instant(time.time())  # OpenSSL reads the machine's clock
SERIAL = bytes(pki.SERIAL_RANDOM_BYTES)
KEY, NEW_KEY, NODE_KEY, OTHER_KEY = (pki.new_key(bytes([n]) * pki.KEY_RANDOM_BYTES) for n in range(1, 5))
ROOT, NEW = (pki.create_root(key, SERIAL, NOW) for key in (KEY, NEW_KEY))
CSR, OTHER_CSR = pki.make_request(NODE_KEY), pki.make_request(OTHER_KEY)
ME = NodeId("n")
CLUSTER = Cluster(ClusterId("c"), root_certificate=ROOT, signers=("https://first", "https://second"))


async def asked(answers: dict[str, bytes | str], cluster: Cluster = CLUSTER) -> bytes:
    """A manager's certificate, where these URLs give these answers, or cannot be reached."""

    async def ask(url: str, body: bytes, root_pem: bytes) -> bytes:
        assert root_pem == cluster.signing_root
        found = answers[url]
        if isinstance(found, str):
            raise HttpsError(found)
        return found or signed(body, ROOT, KEY, NOW)

    return await issue(cluster, CSR, ME, PeerRole.MANAGER, NOW, SERIAL, ask)


async def test_the_next_authority_is_asked_when_one_fails() -> None:
    pem = await asked({"https://first": "no route", "https://second": b""})
    peer = pki.verify_chain(pem, ROOT, NOW)
    assert (peer.node_id, peer.cluster_id, peer.role) == ("n", "c", PeerRole.MANAGER)
    pki.check_pair(pem, NODE_KEY)


async def unasked(url: str, body: bytes, root_pem: bytes) -> bytes:
    raise AssertionError(url)


async def test_managers_that_have_the_key_sign_and_ask_nobody() -> None:
    own = evolve(CLUSTER, root_key=KEY, signers=())
    pem = await issue(own, CSR, ME, PeerRole.WORKER, NOW, SERIAL, unasked)
    peer = pki.verify_chain(pem, ROOT, NOW)
    assert (peer.node_id, peer.cluster_id, peer.role) == ("n", "c", PeerRole.WORKER)


async def test_while_the_root_is_replaced_nodes_with_either_root_accept_what_is_signed() -> None:
    link = cross_sign(NEW, ROOT, KEY, SERIAL)
    rotation = RootRotation(NEW, NEW_KEY, link, JoinTokens("w", "m"), NOW, 3600.0)
    own = evolve(CLUSTER, root_key=KEY, signers=(), rotation=rotation)
    pem = await issue(own, CSR, ME, PeerRole.WORKER, NOW, SERIAL, unasked)
    for root in (ROOT, NEW):
        assert pki.verify_chain(pem, root, NOW).node_id == "n"


def wrong(node: str = "n", cluster: str = "c", role: PeerRole = PeerRole.MANAGER, csr: bytes = CSR) -> bytes:
    return answered(leaf(csr, node, cluster, role, ROOT, KEY, NOW))


@pytest.mark.parametrize(
    ("answer", "why"),
    [
        (wrong(node="other"), "another node"),
        (wrong(cluster="other"), "another node, cluster"),
        (wrong(role=PeerRole.WORKER), "role"),
        (wrong(csr=OTHER_CSR), "another key"),
        (answered(leaf(CSR, "n", "c", PeerRole.MANAGER, NEW, NEW_KEY, NOW)), "another cluster"),
        (answered(ROOT), "OU"),
        (answered(b"junk"), "cannot be read"),
        (json.dumps({"success": False, "errors": [{"code": 5, "message": "policy"}]}).encode(), "it refused: policy"),
        (b"<html>", "not that of CFSSL"),
        (b"[" * 100_000, "not that of CFSSL"),
        (b"{}", "not that of CFSSL"),
        ("no answer within 5 s", "within 5 s"),
    ],
)
async def test_what_is_not_as_asked_is_refused_with_its_reason(answer: bytes | str, why: str) -> None:
    with pytest.raises(SwarmError, match=why) as error:
        await asked({"https://first": answer}, evolve(CLUSTER, signers=("https://first",)))
    assert error.value.code is ErrorCode.UNAVAILABLE
    assert "https://first" in error.value.text


def test_the_new_root_is_signed_from_outside() -> None:
    answer = signed(cross_request(NEW, NEW_KEY), ROOT, KEY, NOW)
    link = read_cross(answer, NEW, ROOT)
    moved = leaf(CSR, "n", "c", PeerRole.WORKER, NEW, NEW_KEY, NOW) + link
    assert pki.verify_chain(moved, ROOT, NOW).node_id == "n"
    third = pki.create_root(OTHER_KEY, SERIAL, NOW)
    for certificate, why in (
        (ROOT, "name and key"),
        (NEW, "present root"),
        (cross_sign(NEW, third, OTHER_KEY, SERIAL), "present root"),
    ):
        with pytest.raises(pki.CertificateError, match=why):
            read_cross(answered(certificate), NEW, ROOT)


async def test_a_real_server_is_asked_over_tls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    hangs, ask = threading.Event(), asks_as(lambda: Credentials(b"", b"", b""))
    answers = [lambda body: signed(body, ROOT, KEY, NOW), lambda body: b"x" * (https.ANSWER_BYTES_MAX + 1)]

    def answer(body: bytes) -> bytes:
        if answers:
            return answers.pop(0)(body)
        hangs.wait(60)
        return b""

    with served(tmp_path, ROOT, KEY, NOW, answer) as url:
        cluster = evolve(CLUSTER, signers=(url,))
        assert await issue(cluster, CSR, ME, PeerRole.WORKER, NOW, SERIAL, ask)
        with pytest.raises(SwarmError, match="longer than"):
            await issue(cluster, CSR, ME, PeerRole.WORKER, NOW, SERIAL, ask)
        with pytest.raises(SwarmError, match=r"certificate verify failed|self.signed"):
            await issue(evolve(cluster, root_certificate=NEW), CSR, ME, PeerRole.WORKER, NOW, SERIAL, ask)
        monkeypatch.setattr(https, "TIMEOUT_S", 0.3)
        with pytest.raises(SwarmError, match=r"no answer within 0.3 s"):
            await issue(cluster, CSR, ME, PeerRole.WORKER, NOW, SERIAL, ask)
        hangs.set()
    with pytest.raises(SwarmError, match="localhost"):
        await issue(cluster, CSR, ME, PeerRole.WORKER, NOW, SERIAL, ask)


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
def test_what_is_no_url_of_a_ca_is_refused(url: str) -> None:
    check_urls([USABLE])
    with pytest.raises(SwarmError, match=r"is not a URL that begins with https://"):
        check_urls([USABLE, url])


def test_more_cas_than_a_joining_node_can_wait_for_are_refused() -> None:
    check_urls([USABLE] * SIGNERS_MAX)
    with pytest.raises(SwarmError, match=rf"may be given {SIGNERS_MAX} times"):
        check_urls([USABLE] * (SIGNERS_MAX + 1))
