"""A new cluster whose root key stays at an external CA."""

from __future__ import annotations

import pytest

from swarm.actors.identity.external_ca import bootstrap_with_external_ca
from swarm.actors.identity.join import NodeIdentity, NodeSettings
from swarm.ca import certificates as pki
from swarm.ca.identity import PeerRole
from swarm.ca.roots import hash_root_key
from swarm.model.ids import ClusterId, NodeId
from swarm.model.objects import Cluster
from swarm.ports.clock import wall_seconds
from swarm.ports.entropy import SystemEntropy
from swarm.ports.network.internet import InternetError
from swarm.ports.storage.state_dir import StateDir
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.doubles.memory_files import MemoryFiles
from swarm.wire.signer import issue_certificate
from tests.actors.identity.test_authority import SetClock
from tests.ca.external_ca import handle_sign_request

NOW = wall_seconds()  # OpenSSL reads the machine's clock
SERIAL = bytes(pki.SERIAL_RANDOM_BYTES)
KEY, OTHER_KEY = pki.generate_key(b"r" * pki.KEY_RANDOM_BYTES), pki.generate_key(b"o" * pki.KEY_RANDOM_BYTES)
ROOT = pki.create_root_certificate(KEY, SERIAL, NOW)
URLS = ("https://first/sign", "https://second/sign")


async def ask(url: str, body: bytes, root_pem: bytes) -> bytes:
    assert root_pem == ROOT
    return handle_sign_request(body, ROOT, KEY, NOW)


async def bootstrap_cluster(
    state: StateDir, root: bytes = ROOT, urls: tuple[str, ...] = URLS, asked: object = ask
) -> NodeIdentity:
    settings = NodeSettings("m", "0.0.0.0:1", "10.0.0.1:1", root_certificate=root, signers=urls)
    return await bootstrap_with_external_ca(
        state, settings, clock=SetClock(NOW), entropy=SystemEntropy(), post_to_external_ca=asked, progress=lambda text: None,
    )  # type: ignore[arg-type]  # fmt: skip


async def test_manager_gets_a_certificate_from_the_external_root_but_not_its_key() -> None:
    files = MemoryFiles()
    made = await bootstrap_cluster(StateDir(files))
    peer = pki.verify_chain(made.credentials.certificate_pem, ROOT, NOW)
    assert (peer.role, peer.node_id, peer.cluster_id) == (PeerRole.MANAGER, made.node.node_id, made.node.cluster_id)
    founding = StateDir(files).load_bootstrap()
    assert founding is not None
    assert (founding.root_key, founding.signers, made.node.signers) == (b"", URLS, URLS)
    assert hash_root_key(founding.root_certificate) == hash_root_key(ROOT)


async def test_failing_external_ca_leaves_no_files_behind() -> None:
    async def second_is_off(url: str, body: bytes, root_pem: bytes) -> bytes:
        if url == URLS[1]:
            raise InternetError("connection refused")
        return await ask(url, body, root_pem)

    files = MemoryFiles()
    with pytest.raises(SwarmError, match="second/sign: connection refused") as caught:
        await bootstrap_cluster(StateDir(files), asked=second_is_off)
    assert caught.value.code is ErrorCode.UNAVAILABLE and not files.content


@pytest.mark.parametrize(
    ("root", "urls", "says"),
    [
        (b"junk", URLS, "cannot be used as the cluster's root"),
        (ROOT + pki.create_root_certificate(OTHER_KEY, SERIAL, NOW), URLS, "2 certificates"),
        (ROOT, ("http://first/sign",), "not a URL that begins with https://"),
        (ROOT, 4 * URLS[:1], "3 times, but got 4"),
    ],
)
async def test_invalid_settings_are_rejected_before_contacting_the_external_ca(
    root: bytes, urls: tuple[str, ...], says: str
) -> None:
    async def nobody(url: str, body: bytes, root_pem: bytes) -> bytes:
        raise AssertionError(url)

    with pytest.raises(SwarmError, match=says) as caught:
        await bootstrap_cluster(StateDir(MemoryFiles()), root, urls, nobody)
    assert caught.value.code is ErrorCode.INVALID


async def test_external_ca_must_bind_a_certificate_to_its_access_token() -> None:
    cluster = Cluster(ClusterId("c"), root_certificate=ROOT, signers=URLS)
    arguments = cluster, pki.create_csr(OTHER_KEY), NodeId("anna"), PeerRole.PERSON, NOW, SERIAL

    async def drop_token(url: str, body: bytes, root_pem: bytes) -> bytes:
        return await ask(url, body.replace(b"swarm-token-abc", b"swarm-person"), root_pem)

    peer = pki.verify_chain(await issue_certificate(*arguments, ask, "abc"), ROOT, NOW)
    assert (peer.role, peer.node_id, peer.credential) == (PeerRole.PERSON, "anna", "token/abc")
    with pytest.raises(SwarmError, match="differs from the request"):
        await issue_certificate(*arguments, drop_token, "abc")
