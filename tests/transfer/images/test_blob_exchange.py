"""Tests layer transfers between nodes: each layer is sent only once, despite failures. The nodes run in one process, on
a virtual clock.
"""

from __future__ import annotations

import hashlib
import random
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
from trio.testing import MockClock

from swarm.http.server import HttpServer
from swarm.ports.entropy import SeededEntropy
from swarm.ports.storage.image_blobs import RESERVED_DISK_BYTES, Blob, BlobDiskFull, BlobError, BlobStore
from swarm.transfer.images import blob_exchange as peers
from swarm.transfer.images.blob_exchange import BlobExchange, BlobSources, HoldersUnreachable

LAYER = bytes(range(256)) * 8192  # 2 MB: eight parts


@pytest.fixture(autouse=True)
def _every_layer_is_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peers, "SMALL_BLOB_BYTES_MAX", 0)


def digest_of(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


class Nodes:
    """An in-memory network of nodes named `0:1`, `1:1` and so on."""

    def __init__(self, folder: Path, nursery: trio.Nursery, seed: str) -> None:
        self.folder, self.nursery, self.entropy = folder, nursery, SeededEntropy(seed)
        self.nodes: dict[str, BlobExchange] = {}
        self.blobs: dict[str, BlobStore] = {}
        self.gone: set[str] = set()
        """The nodes that refuse connections."""
        self.streams: dict[str, list[trio.abc.Stream]] = {}
        self.free = 1 << 40

    def add(self, name: str) -> BlobExchange:
        blobs = self.blobs[name] = BlobStore(self.folder / name.replace(":", "-"), lambda _: self.free)

        async def make_again(image: str, digest: str) -> bool:
            return False

        self.nodes[name] = BlobExchange(blobs, self.dial, self.entropy, make_again)
        return self.nodes[name]

    async def dial(self, name: str) -> trio.abc.Stream:
        if name in self.gone:
            raise OSError("connection refused")
        ours, theirs = trio.testing.memory_stream_pair()
        self.streams.setdefault(name, []).append(theirs)
        self.nursery.start_soon(HttpServer(self.nodes[name].handle_http).serve_connection, theirs)
        return ours

    async def kill(self, name: str) -> None:
        """Kill a node abruptly."""
        self.gone.add(name)
        for stream in self.streams.get(name, ()):
            await trio.aclose_forcefully(stream)

    async def get(self, name: str, digest: str, holders: Sequence[str]) -> Blob:
        """Download a layer as an engine's pull does. A call after a failure retries the download."""
        blob = self.blobs[name].new(digest)
        await self.nodes[name].download(blob, BlobSources("sha256:image", holders, name))
        return blob


@asynccontextmanager
async def open_nodes(folder: Path, count: int, seed: str = "0") -> AsyncGenerator[Nodes, None]:
    async with trio.open_nursery() as nursery:
        found = Nodes(folder, nursery, seed)
        for number in range(count):
            found.add(f"{number}:1")
        yield found
        nursery.cancel_scope.cancel()


async def test_source_sends_layer_once_to_ten_concurrent_nodes(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with open_nodes(tmp_path, 11) as them:
        layer = them.blobs["0:1"].add(LAYER)
        async with trio.open_nursery() as nursery:
            for number in range(1, 11):
                nursery.start_soon(them.get, f"{number}:1", layer.digest, ["0:1"])
        assert all(blobs.find(layer.digest).is_whole for blobs in them.blobs.values())  # type: ignore[union-attr]
        assert them.nodes["0:1"].sent_bytes == len(LAYER)
        assert max(node.sent_bytes for node in them.nodes.values()) <= 2 * len(LAYER)


async def test_later_node_gets_layer_from_peer_instead_of_source(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with open_nodes(tmp_path, 3) as them:
        layer = them.blobs["0:1"].add(LAYER)
        assert (await them.get("1:1", layer.digest, ["0:1"])).is_whole
        assert (await them.get("2:1", layer.digest, ["0:1"])).is_whole
        assert [them.nodes[name].sent_bytes for name in ("0:1", "1:1")] == [len(LAYER)] * 2


async def test_node_behind_nat_receives_layer_without_blocking_others(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with open_nodes(tmp_path, 3) as them:
        layer = them.blobs["0:1"].add(LAYER)
        them.gone.add("1:1")  # it accepts no incoming connections
        assert (await them.get("1:1", layer.digest, ["0:1"])).is_whole
        assert (await them.get("2:1", layer.digest, ["0:1"])).is_whole


@pytest.mark.parametrize("seed", range(20))
async def test_surviving_nodes_get_layer_when_peers_die(tmp_path: Path, autojump_clock: MockClock, seed: int) -> None:
    """About half of the nodes die at random times. All others get the complete layer as long as one replica remains."""
    chance = random.Random(seed)
    async with open_nodes(tmp_path, 8, str(seed)) as them:
        layer = them.blobs["0:1"].add(LAYER)
        doomed = chance.sample(range(1, 8), 3)

        async def fall(name: str) -> None:
            for _ in range(chance.randint(0, 40)):
                await trio.lowlevel.checkpoint()
            await them.kill(name)

        async def want(name: str) -> None:
            while not (await them.get(name, layer.digest, ["0:1"])).is_whole:
                if name in them.gone:
                    return
                await trio.sleep(1)

        with trio.fail_after(600):
            async with trio.open_nursery() as nursery:
                for number in range(1, 8):
                    nursery.start_soon(want, f"{number}:1")
                for number in doomed:
                    nursery.start_soon(fall, f"{number}:1")
        living = [them.blobs[f"{number}:1"].find(layer.digest) for number in range(1, 8) if number not in doomed]
        assert all(blob is not None and blob.is_whole for blob in living)


async def test_interrupted_download_resumes_at_its_offset(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with open_nodes(tmp_path, 2) as them:
        layer = them.blobs["0:1"].add(LAYER)
        half = them.blobs["1:1"].new(layer.digest)
        half.start_receiving(len(LAYER), 1)
        half.write(LAYER[: len(LAYER) // 2])
        assert (await them.get("1:1", layer.digest, ["0:1"])).is_whole
        assert them.nodes["0:1"].sent_bytes == len(LAYER) // 2


async def _get_download_error(them: Nodes, digest: str) -> Any:
    return (await them.get("1:1", digest, ["0:1"])).error


async def _source_is_gone(them: Nodes) -> None:
    them.gone.add("0:1")


async def _disk_is_full(them: Nodes) -> None:
    them.free = RESERVED_DISK_BYTES + 1000


@pytest.mark.parametrize(
    ("fault", "kind", "text"),
    [
        (_source_is_gone, HoldersUnreachable, "cannot connect to any node that has the image"),
        (_disk_is_full, BlobDiskFull, "an image layer needs 2 MiB of disk space, but only 1000 B is free"),
    ],
)
async def test_download_error_describes_cause(
    tmp_path: Path, autojump_clock: MockClock, fault: Callable[[Nodes], Any], kind: type[Exception], text: str
) -> None:
    async with open_nodes(tmp_path, 2) as them:
        layer = them.blobs["0:1"].add(LAYER)
        await fault(them)
        error = await _get_download_error(them, layer.digest)
        assert type(error) is kind
        assert str(error) == text


async def test_corrupt_layer_is_rejected_and_discarded(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with open_nodes(tmp_path, 2) as them:
        layer = them.blobs["0:1"].add(LAYER)
        path = tmp_path / "0-1" / layer.digest.partition(":")[2]
        path.write_bytes(b"x" * len(LAYER))
        blob = await them.get("1:1", layer.digest, ["0:1"])
        assert str(blob.error) == "the received data does not match its digest"
        assert blob.have == 0


@pytest.mark.parametrize("digest", ["sha256:../victim", "sha256:{folder}/victim", "sha256:", f"md5:{'0' * 64}"])
async def test_digest_from_a_peer_cannot_choose_the_path_of_a_blob(tmp_path: Path, digest: str) -> None:
    with pytest.raises(BlobError, match="is not a SHA-256 digest"):
        BlobStore(tmp_path / "layers").new(digest.format(folder=tmp_path))


async def test_reading_a_deleted_blob_fails(tmp_path: Path) -> None:
    blobs = BlobStore(tmp_path)
    blob = blobs.add(b"layer")
    blobs.drop(blob.digest)
    with pytest.raises(BlobError, match="deleted"):
        await anext(blob.read())
