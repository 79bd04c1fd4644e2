"""A new cluster whose root key stays at an external CA."""

from __future__ import annotations

import pytest

from swarm.actors.identity.external_ca import new_cluster_outside
from swarm.actors.identity.join import Made, NodeSettings
from swarm.ca import certificates as pki
from swarm.ca.identity import PeerRole
from swarm.ca.roots import root_key_hash
from swarm.ports.clock import wall_seconds
from swarm.ports.entropy import SystemEntropy
from swarm.ports.storage.state_dir import StateDir
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.doubles.memory_files import MemoryFiles
from swarm.wire.https import HttpsError
from tests.actors.identity.test_authority import SetClock
from tests.ca.external_ca import signed

NOW = wall_seconds()  # OpenSSL reads the machine's clock
SERIAL = bytes(pki.SERIAL_RANDOM_BYTES)
KEY, OTHER_KEY = pki.new_key(b"r" * pki.KEY_RANDOM_BYTES), pki.new_key(b"o" * pki.KEY_RANDOM_BYTES)
ROOT = pki.create_root(KEY, SERIAL, NOW)
URLS = ("https://first/sign", "https://second/sign")


async def ask(url: str, body: bytes, root_pem: bytes) -> bytes:
    assert root_pem == ROOT
    return signed(body, ROOT, KEY, NOW)


async def found(state: StateDir, root: bytes = ROOT, urls: tuple[str, ...] = URLS, asked: object = ask) -> Made:
    settings = NodeSettings("m", "0.0.0.0:1", "10.0.0.1:1", root_certificate=root, signers=urls)
    return await new_cluster_outside(
        state, settings, clock=SetClock(NOW), entropy=SystemEntropy(), ask=asked, progress=lambda text: None,
    )  # type: ignore[arg-type]  # fmt: skip


async def test_the_manager_has_a_certificate_of_that_root_and_never_its_key() -> None:
    files = MemoryFiles()
    made = await found(StateDir(files))
    peer = pki.verify_chain(made.credentials.certificate_pem, ROOT, NOW)
    assert (peer.role, peer.node_id, peer.cluster_id) == (PeerRole.MANAGER, made.node.node_id, made.node.cluster_id)
    founding = StateDir(files).founding()
    assert founding is not None
    assert (founding.root_key, founding.signers, made.node.signers) == (b"", URLS, URLS)
    assert root_key_hash(founding.root_certificate) == root_key_hash(ROOT)


async def test_a_server_that_does_not_sign_leaves_nothing_behind() -> None:
    async def second_is_off(url: str, body: bytes, root_pem: bytes) -> bytes:
        if url == URLS[1]:
            raise HttpsError("connection refused")
        return await ask(url, body, root_pem)

    files = MemoryFiles()
    with pytest.raises(SwarmError, match="second/sign: connection refused") as caught:
        await found(StateDir(files), asked=second_is_off)
    assert caught.value.code is ErrorCode.UNAVAILABLE and not files.content


@pytest.mark.parametrize(
    ("root", "urls", "says"),
    [
        (b"junk", URLS, "cannot be the cluster's root"),
        (ROOT + pki.create_root(OTHER_KEY, SERIAL, NOW), URLS, "2 certificates"),
        (ROOT, ("http://first/sign",), "not a URL that begins with https://"),
        (ROOT, 4 * URLS[:1], "3 times, not 4"),
    ],
)
async def test_what_cannot_work_is_refused_before_a_server_is_asked(
    root: bytes, urls: tuple[str, ...], says: str
) -> None:
    async def nobody(url: str, body: bytes, root_pem: bytes) -> bytes:
        raise AssertionError(url)

    with pytest.raises(SwarmError, match=says) as caught:
        await found(StateDir(MemoryFiles()), root, urls, nobody)
    assert caught.value.code is ErrorCode.INVALID
