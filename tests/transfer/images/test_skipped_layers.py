"""Tests that a node can share an image although its engine skipped a layer in the pull, as the containerd store does."""

from __future__ import annotations

import io
import json
import tarfile
from unittest.mock import AsyncMock

import pytest
import trio

from swarm.http.docker_client import EngineError
from swarm.transfer.engine import LocalEngine
from tests.transfer.images.test_recompression import OCI, Engine, Node, digest_of

CONTENT = b"base layer" * 1000


class SkippingEngine(Engine):
    """A fake containerd store that has already unpacked the layer from another blob, and so does not download it."""

    def __init__(self, can_load=True):
        super().__init__(1, OCI)
        self.can_load = can_load
        self.stored = {}
        self.manifest_digest = ""

    def is_complete(self):
        return all(layer["digest"] in self.stored for layer in json.loads(self.stored[self.manifest_digest])["layers"])

    async def pull(self, repository, digest, login):
        self.manifest_digest, self.stored[digest] = digest, await self.read(digest)
        id = json.loads(self.stored[digest])["config"]["digest"]
        self.stored[id] = await self.read(id)
        self.images[id], self.tags[f"{repository}@{digest}"] = (self.stored[id], CONTENT), id
        yield {"status": "Already exists"}

    async def is_image_complete(self, image):
        self.blobs.drop_unused_blobs(0)  # as on a nearly full disk
        return self.is_complete()

    async def load(self, archive):
        if not self.can_load:
            raise EngineError("no space left on device")
        self.blobs.drop_unused_blobs(0)
        with tarfile.open(fileobj=io.BytesIO(b"".join([chunk async for chunk in archive]))) as tar:
            files = {member.name: tar.extractfile(member).read() for member in tar}
        assert json.loads(files.pop("oci-layout")) == {"imageLayoutVersion": "1.0.0"}
        (image,) = json.loads(files.pop("index.json"))["manifests"]
        assert image["digest"] == self.manifest_digest and image["mediaType"] == OCI
        assert image["annotations"]["io.containerd.image.name"] in self.tags, "a new name would keep the image forever"
        for path, data in files.items():
            assert path == f"blobs/{digest_of(data).replace(':', '/')}"
            self.stored[digest_of(data)] = data

    async def push(self, repository, tag, login):
        if not self.is_complete():
            raise EngineError("content digest not found")
        for data in self.stored.values():
            self.blobs.add(data)
        yield {"aux": {"Digest": self.manifest_digest}}


async def share_from_builder(tmp_path, network, nursery):
    """Return a node that has built and shared an image, and the image's digest."""
    builder = Node(tmp_path, network, "builder", nursery, Engine(9, OCI))
    builder.engine.build("app:latest", CONTENT)
    return builder, (await builder.transfer.share("app", lambda text: None)).digest


async def test_node_that_skipped_a_layer_can_serve_the_image_alone(tmp_path, autojump_clock):
    network = {}
    async with trio.open_nursery() as nursery:
        builder, digest = await share_from_builder(tmp_path, network, nursery)
        holder = Node(tmp_path, network, "holder", nursery, SkippingEngine())
        await holder.bring(f"app:latest@{digest}", "builder")
        del network["builder"]
        holder.start()
        fresh = Node(tmp_path, network, "fresh", nursery, Engine(9, OCI))
        await fresh.bring(f"app:latest@{digest}", "holder")
        assert fresh.engine.images == builder.engine.images
        nursery.cancel_scope.cancel()


async def test_imported_upload_is_complete_although_the_engine_skipped_a_layer(tmp_path, autojump_clock):
    network = {}
    async with trio.open_nursery() as nursery:
        builder, digest = await share_from_builder(tmp_path, network, nursery)
        receiver = Node(tmp_path, network, "receiver", nursery, SkippingEngine())
        for path in builder.folder.iterdir():
            receiver.engine.blobs.add(path.read_bytes())
        await receiver.transfer.import_image(digest, "pending:1")
        assert (await receiver.transfer.share("pending:1", lambda text: None)).digest == digest
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("failure", ["load", "download"])
async def test_image_is_fetched_even_if_the_skipped_layer_cannot_be_added(tmp_path, autojump_clock, failure):
    network = {}
    async with trio.open_nursery() as nursery:
        builder, digest = await share_from_builder(tmp_path, network, nursery)
        if failure == "download":
            (layer,) = json.loads(await builder.engine.read(digest))["layers"]
            builder.engine.blobs.drop(layer["digest"])
            builder.transfer._catalog.drop(digest)  # so that the layer is not regenerated
        node = Node(tmp_path, network, "node", nursery, SkippingEngine(can_load=failure != "load"))
        assert await node.bring(f"app:latest@{digest}", "builder") == digest
        assert not node.engine.is_complete()
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("manifests", "is_complete"),
    [
        (None, True),
        ([("image", True), ("image", False), ("attestation", False)], True),
        ([("image", False)], False),
        ([("image", False), ("attestation", True)], False),
    ],
    ids=["legacy store", "one of two platforms", "skipped layer", "only the attestation"],
)
async def test_image_is_complete_if_the_engine_has_all_blobs_of_one_platform(manifests, is_complete):
    engine = LocalEngine("unused")
    listed = manifests and [{"Kind": kind, "Available": is_available} for kind, is_available in manifests]
    engine._call_engine = AsyncMock(return_value={"Manifests": listed} if listed else {"Id": "id"})
    assert await engine.is_image_complete("app") is is_complete
