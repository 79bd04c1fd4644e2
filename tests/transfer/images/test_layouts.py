"""Tests the export of images for backups, and their import on a node that has never seen them."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from swarm.executors.docker.connection.engine import Engine as RealEngine
from swarm.model.image import make_pinned_name
from swarm.model.specs import SharedName
from swarm.ports.network.free_ports import free_port
from swarm.ports.storage.image_blobs import BlobError
from swarm.transfer import messages as transfer
from swarm.transfer.images.image_transfer import ImageNotFound
from swarm.transfer.images.layouts import RECORD_FILE, ImageLayouts
from tests.transfer.images.test_image_transfer import build_image, run_transfer_process
from tests.transfer.images.test_recompression import DOCKER, OCI, Engine, Node
from tests.transfer.outcomes import expect_success
from tests.wire.certs import TestCluster

UPLOADED = SharedName("shop-app:1", 5.0, is_uploaded=True, deployer="anna")


def get_layouts(node: Node) -> ImageLayouts:
    return ImageLayouts(node.transfer, node.engine.blobs, node.transfer._catalog)


async def share(node: Node, name: str, content: bytes) -> str:
    node.engine.build(name, content)
    return (await node.transfer.share(name, lambda text: None)).digest


async def test_recompressed_image_keeps_its_digest_and_names(tmp_path: Path) -> None:
    network: dict[str, Node] = {}
    directory = str(tmp_path / "image")
    async with trio.open_nursery() as nursery:
        builder = Node(tmp_path, network, "builder", nursery, Engine(1, OCI, keeps_all=True))
        holder = Node(tmp_path, network, "holder", nursery, Engine(9, DOCKER))
        digest = await share(builder, "app:latest", b"content " * 1000)
        await holder.bring(f"app:latest@{digest}", "builder")
        holder.start()  # the original layer is gone, and the holder's engine cannot reproduce it
        await get_layouts(holder).export_image(transfer.ExportImage(digest, directory, (UPLOADED,)))
        network.clear()

        new = Node(tmp_path, network, "new", nursery, Engine(5, DOCKER))
        entry = await get_layouts(new).import_image(transfer.ImportImage(digest, directory))
        assert (entry.digest, entry.name, entry.names) == (digest, "app:latest", (UPLOADED,))
        assert new.engine.images == builder.engine.images
        assert "app:latest" not in new.engine.tags
        new.start()
        other = Node(tmp_path, network, "other", nursery, Engine(9, DOCKER))
        await other.bring(f"app:latest@{digest}", "new")
        assert other.engine.images == builder.engine.images
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("damage", ["layer", "manifest", "record", "path", "substitute"])
async def test_damaged_backup_is_not_imported(tmp_path: Path, damage: str) -> None:
    directory = tmp_path / "image"
    async with trio.open_nursery() as nursery:
        holder, new = (Node(tmp_path, {}, name, nursery, Engine(9, DOCKER)) for name in ("holder", "new"))
        digest, other = await share(holder, "app:latest", b"content"), await share(holder, "other:latest", b"other")
        await get_layouts(holder).export_image(transfer.ExportImage(digest, str(directory)))
        record = json.loads((directory / RECORD_FILE).read_text())
        layer = json.loads((directory / "manifest.json").read_text())[0]["Layers"][0]
        manifest = holder.transfer._catalog.entries[other].manifests[other]
        (directory / "blobs" / other.replace(":", "/")).write_text(manifest)
        path, text = {
            "layer": (layer, "x"),
            "manifest": (f"blobs/{digest.replace(':', '/')}", manifest),
            "record": (RECORD_FILE, "[]"),
            "path": (RECORD_FILE, json.dumps({**record, "stored_digest": "../swarm.json"})),
            "substitute": (RECORD_FILE, json.dumps({**record, "stored_digest": other})),
        }[damage]
        (directory / path).write_text(text)
        with pytest.raises(BlobError):
            await get_layouts(new).import_image(transfer.ImportImage(digest, str(directory)))
        assert not new.engine.images and not await new.transfer.list_images()


async def test_export_of_an_unknown_image_fails(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        node = Node(tmp_path, {}, "node", nursery, Engine(9, DOCKER))
        with pytest.raises(ImageNotFound):
            await get_layouts(node).export_image(transfer.ExportImage("sha256:a", str(tmp_path / "image")))


@pytest.mark.needs("engine", "docker")
async def test_exported_image_is_loaded_by_swarm_and_by_docker(tmp_path: Path) -> None:
    engine, name, directory = RealEngine(os.environ), f"swarm-test-{os.getpid()}:1", str(tmp_path / "image")
    image_id = await trio.to_thread.run_sync(build_image, engine, name, os.urandom(600_000), os.urandom(10))

    def remove_image() -> None:
        engine.api.remove_image(image_id, force=True)

    try:
        async with run_transfer_process(tmp_path / "old", TestCluster(), "a" * 25, free_port()) as old:
            digest = expect_success(await old.ask(transfer.ShareImage(name))).digest
        # A restart empties the layer cache, so the engine must push the layers again.
        async with run_transfer_process(tmp_path / "old", TestCluster(), "a" * 25, free_port()) as old:
            expect_success(await old.ask(transfer.ExportImage(digest, directory, (UPLOADED,))))
        remove_image()
        archive = await trio.run_process(["tar", "-C", directory, "-c", "."], capture_stdout=True)
        await trio.run_process(["docker", "load"], stdin=archive.stdout, stdout=subprocess.DEVNULL)
        assert engine.api.inspect_image(make_pinned_name(f"{name}@{digest}"))["Id"] == image_id  # type: ignore[no-untyped-call]
        remove_image()

        async with run_transfer_process(tmp_path / "new", TestCluster(), "b" * 25, free_port()) as new:
            image = expect_success(await new.ask(transfer.ImportImage(digest, directory)))
            assert (image.digest, image.name, image.id) == (digest, name, image_id)
            assert {shared.name for shared in image.names} == {name, UPLOADED.name} and UPLOADED in image.names
            assert expect_success(await new.ask(transfer.GetImageInventory())).images == (image,)
    finally:
        if image_id in engine.api.images(quiet=True):
            remove_image()
