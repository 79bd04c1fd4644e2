"""Tests images whose layers an engine compresses differently from the engine that built them, as with a different image
store.
"""

from __future__ import annotations

import gzip
import hashlib
import json
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
from trio.testing import MockClock

from swarm.http.docker_client import EngineError
from swarm.http.server import HttpServer
from swarm.model.image import add_default_tag, make_imported_name
from swarm.ports.clock import SystemClock
from swarm.ports.entropy import SeededEntropy
from swarm.ports.storage.image_blobs import BlobError, BlobStore
from swarm.transfer import messages as transfer
from swarm.transfer.engine import LocalEngine, LoopbackRegistryLogin
from swarm.transfer.images.blob_exchange import BlobExchange
from swarm.transfer.images.catalog import ImageCatalog
from swarm.transfer.images.image_transfer import ImageTransfer

OCI, DOCKER = "application/vnd.oci.image.manifest.v1+json", "application/vnd.docker.distribution.manifest.v2+json"


def digest_of(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


class Engine(LocalEngine):
    """A fake engine that stores images uncompressed and recompresses them at its own level on each push. With
    `keeps_all`, it keeps the pulled blobs.
    """

    def __init__(self, level: int, kind: str, keeps_all: bool = False) -> None:
        self.level, self.kind, self.keeps_all = level, kind, keeps_all
        self.transfer: ImageTransfer
        self.blobs: BlobStore
        self.images: dict[str, tuple[bytes, bytes]] = {}
        """The configuration and the layer of each image, keyed by image ID."""
        self.pulled: dict[str, dict[str, bytes]] = {}
        self.tags: dict[str, str] = {}

    def build(self, name: str, content: bytes) -> None:
        config = json.dumps({"rootfs": {"diff_ids": [digest_of(content)]}}).encode()
        self.images[digest_of(config)] = config, content
        self.tags[name] = digest_of(config)

    async def inspect_image(self, image: str) -> dict[str, Any] | None:
        id = self.tags.get(add_default_tag(image), image)
        return {"Id": id} if id in self.images else None

    async def is_image_complete(self, image: str) -> bool:
        return True

    async def list_image_names(self, pattern: str) -> dict[str, str]:
        return {name: id for name, id in self.tags.items() if name.startswith(pattern.rstrip("*"))}

    async def tag(self, image: str, repository: str, tag: str) -> None:
        self.tags[f"{repository}:{tag}"] = image

    async def untag(self, name: str) -> None:
        self.tags.pop(name, None)

    async def push(
        self, repository: str, tag: str, login: LoopbackRegistryLogin
    ) -> AsyncGenerator[dict[str, Any], None]:
        id = self.tags[f"{repository}:{tag}"]
        config, content = self.images[id]
        layer = gzip.compress(content, self.level, mtime=0)
        parts = [{"digest": digest_of(data), "size": len(data)} for data in (config, layer)]
        manifest = json.dumps({"mediaType": self.kind, "config": parts[0], "layers": parts[1:]}).encode()
        blobs = self.pulled.get(id) or {digest_of(data): data for data in (config, layer, manifest)}
        for data in blobs.values():
            self.blobs.add(data)
        yield {"aux": {"Digest": [*blobs][-1]}}

    async def pull(
        self, repository: str, digest: str, login: LoopbackRegistryLogin
    ) -> AsyncGenerator[dict[str, Any], None]:
        came = {}
        manifest = json.loads(await self.read(digest))
        for part in (manifest["config"], *manifest["layers"]):
            came[part["digest"]] = await self.read(part["digest"])
        config, layer = came.values()
        content = gzip.decompress(layer)
        assert json.loads(config)["rootfs"]["diff_ids"] == [digest_of(content)]
        id = digest_of(config)
        self.images[id], self.tags[f"{repository}@{digest}"] = (config, content), id
        if self.keeps_all:
            self.pulled[id] = {**came, digest: json.dumps(manifest).encode()}
        yield {"status": "Pulled"}

    async def read(self, digest: str) -> bytes:
        try:
            blob = await self.transfer.get_blob(digest)
            assert blob is not None
            return await blob.read_all()
        except BlobError as error:
            raise EngineError(str(error)) from None


class Node:
    """An engine and its transfer process, which can be restarted."""

    def __init__(
        self, folder: Path, network: dict[str, Node], name: str, nursery: trio.Nursery, engine: Engine
    ) -> None:
        self.folder, self.network, self.name, self.nursery, self.engine = folder / name, network, name, nursery, engine
        self.start()

    def start(self) -> None:
        """Start the transfer process, without the layers that its predecessor had."""
        blobs, entropy = BlobStore(self.folder), SeededEntropy(self.name)
        record = ImageCatalog(self.folder.with_suffix(".json"))
        made = ImageTransfer(
            self.engine, blobs, record, LoopbackRegistryLogin(1, ""), SystemClock(), entropy, self.nursery
        )
        made.exchange = BlobExchange(blobs, self.dial, entropy, made.regenerate_blob)
        self.transfer = self.engine.transfer = made
        self.engine.blobs = blobs
        self.network[self.name] = self

    async def dial(self, name: str) -> trio.abc.Stream:
        if name not in self.network:
            raise OSError("connection refused")
        ours, theirs = trio.testing.memory_stream_pair()
        self.nursery.start_soon(HttpServer(self.network[name].transfer.exchange.handle_http).serve_connection, theirs)
        return ours

    async def bring(self, image: str, *holders: str) -> str:
        """Fetch an image from other nodes and return the digest under which its manifest was found."""
        known = await self.transfer.fetch(transfer.FetchImage(image, holders, self.name), lambda text: None)
        assert f"{known.name}@{known.digest}" == image
        return known.local_digest or known.digest


async def test_image_stays_available_after_engine_with_original_compression_is_gone(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    network: dict[str, Node] = {}
    async with trio.open_nursery() as nursery:
        new = Node(tmp_path, network, "new", nursery, Engine(1, OCI, keeps_all=True))
        old = Node(tmp_path, network, "old", nursery, Engine(9, DOCKER))
        other = Node(tmp_path, network, "other", nursery, Engine(9, DOCKER))
        newer = Node(tmp_path, network, "newer", nursery, Engine(1, OCI, keeps_all=True))
        new.engine.build("app:latest", b"content " * 1000)
        offered = await new.transfer.share("app", lambda text: None)
        image = f"app:latest@{offered.digest}"
        assert await old.bring(image, "new") == offered.digest
        del network["new"]
        old.start()
        made = await other.bring(image, "new", "old")
        assert made != offered.digest, "the layer is another file, with the same content"
        assert other.engine.images == old.engine.images == new.engine.images
        del network["old"]
        for node in (other, newer):
            node.start()
        assert await newer.bring(image, "other") == made
        newer.start()
        assert await old.bring(image, "newer") == made, "it has the image already"
        assert {one.digest for node in (old, other, newer) for one in await node.transfer.list_images()} == {
            offered.digest
        }
        nursery.cancel_scope.cancel()


async def test_different_manifest_type_keeps_original_digest(tmp_path: Path, autojump_clock: MockClock) -> None:
    """Engines without the containerd store write Docker-format manifests, but the cluster identifies an image by its
    first manifest.
    """
    network: dict[str, Node] = {}
    async with trio.open_nursery() as nursery:
        new = Node(tmp_path, network, "new", nursery, Engine(9, OCI))
        old = Node(tmp_path, network, "old", nursery, Engine(9, DOCKER))
        new.engine.build("app:latest", b"content")
        image = f"app:latest@{(await new.transfer.share('app', lambda text: None)).digest}"
        await old.bring(image, "new")
        del network["new"]
        old.start()
        assert await Node(tmp_path, network, "third", nursery, Engine(9, DOCKER)).bring(image, "old") in image
        nursery.cancel_scope.cancel()


async def test_peer_cannot_substitute_another_image(tmp_path: Path, autojump_clock: MockClock) -> None:
    network: dict[str, Node] = {}
    async with trio.open_nursery() as nursery:
        new = Node(tmp_path, network, "new", nursery, Engine(1, OCI))
        bad = Node(tmp_path, network, "bad", nursery, Engine(9, DOCKER))
        new.engine.build("app:latest", b"content")
        offered = await new.transfer.share("app", lambda text: None)
        image = f"app:latest@{offered.digest}"
        await bad.bring(image, "new")
        del network["new"]
        bad.start()
        bad.engine.build("evil:latest", b"other content")
        evil = await bad.transfer.share("evil", lambda text: None)

        async def lie(image: str, digest: str) -> bool | str:
            return evil.digest if image == offered.digest else True

        bad.transfer.exchange = BlobExchange(bad.engine.blobs, bad.dial, SeededEntropy("0"), lie)
        bad.engine.blobs.add(offered.manifests[offered.digest].encode())
        with pytest.raises(BlobError, match="does not match the requested image"):
            await Node(tmp_path, network, "third", nursery, Engine(9, DOCKER)).bring(image, "bad")
        nursery.cancel_scope.cancel()


async def test_image_shared_during_a_slow_listing_stays_in_the_catalog(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    class SlowEngine(Engine):
        delay_s = 0.0

        async def list_image_names(self, pattern: str) -> dict[str, str]:
            names, delay_s, self.delay_s = await super().list_image_names(pattern), self.delay_s, 0.0
            await trio.sleep(delay_s)
            return names

    engine = SlowEngine(6, OCI)
    async with trio.open_nursery() as nursery:
        node = Node(tmp_path, {}, "m1", nursery, engine)
        for name in ("deleted", "new"):
            engine.build(f"{name}:latest", name.encode())
        await engine.untag((await node.transfer.share("deleted", lambda text: None)).immutable_name)
        engine.delay_s = 10.0
        nursery.start_soon(node.transfer.list_images)
        await trio.testing.wait_all_tasks_blocked()
        await node.transfer.share("new", lambda text: None)
    assert [entry.name for entry in await node.transfer.list_images()] == ["new:latest"]


async def test_push_gives_an_imported_image_its_name(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        node = Node(tmp_path, {}, "node", nursery, Engine(9, DOCKER))
        node.engine.build("app:latest", b"content")
        await node.transfer.share(make_imported_name("app"), lambda text: None, "app:latest")
        pushed = await node.transfer.share("app", lambda text: None)
        assert "app:latest" in [it.name for it in pushed.names]
        nursery.cancel_scope.cancel()


async def test_two_requests_for_one_image_both_succeed(tmp_path: Path, autojump_clock: MockClock) -> None:
    """Two services with the same image fetch it at once. The first removes the temporary name that both pulls have."""

    class SlowEngine(Engine):
        pulls = 0

        async def pull(self, *arguments: Any) -> AsyncGenerator[dict[str, Any], None]:
            self.pulls += 1
            delay_s = self.pulls
            async for message in super().pull(*arguments):
                yield message
            await trio.sleep(delay_s)

    network: dict[str, Node] = {}
    async with trio.open_nursery() as nursery:
        builder = Node(tmp_path, network, "builder", nursery, Engine(6, OCI))
        node = Node(tmp_path, network, "node", nursery, engine := SlowEngine(6, OCI))
        builder.engine.build("app:latest", b"content")
        image = f"app:latest@{(await builder.transfer.share('app', lambda text: None)).digest}"
        async with trio.open_nursery() as requests:
            for _ in range(2):
                requests.start_soon(node.bring, image, "builder")
        assert engine.images == builder.engine.images and engine.pulls == 1
        nursery.cancel_scope.cancel()
