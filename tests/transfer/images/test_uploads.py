"""Tests how a node verifies uploaded layers, limits uploads, and imports them into its engine."""

from __future__ import annotations

import bz2
import gzip
import hashlib
import json
import lzma
import os
import zlib
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.commands.services.image_archive import LocalImage, export_image, find_local_image
from swarm.executors.docker.connection.engine import Engine
from swarm.model.image import UPLOAD_CHUNK_BYTES_MAX
from swarm.model.specs import Platform, SharedName
from swarm.ports.network.free_ports import free_port
from swarm.ports.storage.image_blobs import EVICTED_BLOB_BYTES_MIN, BlobDiskFull, BlobStore
from swarm.transfer import messages as transfer
from swarm.transfer.client import TransferProcess
from swarm.transfer.images import uploads
from swarm.transfer.images.catalog import NAMES_PER_IMAGE_MAX, CatalogEntry, ImageCatalog
from swarm.transfer.images.uploads import ImageUploads, UploadRejected
from tests.transfer.images.test_image_transfer import build_image, engine, name, run_transfer_process  # noqa: F401
from tests.transfer.outcomes import expect_success
from tests.wire.certs import TestCluster

DATA = b"layer"
LAYER = f"sha256:{hashlib.sha256(DATA).hexdigest()}"
BEGIN = transfer.BeginUpload("u", "shop-web:latest", "sha256:id", (LAYER,), Platform("amd64", "linux"))
CONFIG = json.dumps({"architecture": "amd64", "os": "linux", "rootfs": {"type": "layers", "diff_ids": [LAYER]}})


def make_uploads(folder: Path, free_bytes: int = 2**40) -> ImageUploads:
    """Return a receiver without an engine, which suffices until an image is imported."""

    async def find_image_directories() -> tuple[str, ...]:
        return (str(folder),)

    images: Any = SimpleNamespace(find_image_directories=find_image_directories)
    blobs, catalog = BlobStore(folder / "layers"), ImageCatalog(folder / "images.json")
    return ImageUploads(images, images, blobs, catalog, images, lambda _: free_bytes)


@pytest.mark.parametrize(
    ("layer", "data", "text"),
    [
        (LAYER, zlib.compress(b"forged"), "does not match its digest"),
        (f"sha256:{'0' * 64}", zlib.compress(DATA), "not requested"),
        (LAYER, b"plain", "damaged"),
        (LAYER, zlib.compress(DATA)[:-2], "truncated"),
        (LAYER, zlib.compress(bytes(UPLOAD_CHUNK_BYTES_MAX + 1)), "too large"),
    ],
    ids=["forged", "unrequested", "damaged", "truncated", "oversized"],
)
async def test_bad_chunk_ends_the_upload_and_leaves_no_file(tmp_path: Path, layer: str, data: bytes, text: str) -> None:
    receiver = make_uploads(tmp_path)
    await receiver.begin(BEGIN)
    await receiver.write(transfer.WriteUpload("u", LAYER, zlib.compress(b"")))
    with pytest.raises(UploadRejected, match=text):
        await receiver.write(transfer.WriteUpload("u", layer, data, is_last=True))
    assert not receiver.has_work and not [*(tmp_path / "layers").iterdir()]


@pytest.mark.parametrize(
    "data",
    [gzip.compress(DATA), bz2.compress(DATA), lzma.compress(DATA), b"\x28\xb5\x2f\xfd...", b"\x5a\x2a\x4d\x18..."],
    ids=["gzip", "bzip2", "xz", "zstd", "skippable zstd frame"],
)
async def test_compressed_layer_is_rejected_because_its_size_is_unknown(tmp_path: Path, data: bytes) -> None:
    receiver, layer = make_uploads(tmp_path), f"sha256:{hashlib.sha256(data).hexdigest()}"
    await receiver.begin(evolve(BEGIN, layers=(layer,)))
    await receiver.write(transfer.WriteUpload("u", layer, zlib.compress(data[:1])))
    with pytest.raises(UploadRejected, match="is compressed"):
        await receiver.write(transfer.WriteUpload("u", layer, zlib.compress(data[1:]), is_last=True))


async def test_upload_has_only_one_open_file(tmp_path: Path) -> None:
    receiver, other = make_uploads(tmp_path), f"sha256:{'0' * 64}"
    await receiver.begin(evolve(BEGIN, layers=(LAYER, other)))
    await receiver.write(transfer.WriteUpload("u", LAYER, zlib.compress(DATA)))
    with pytest.raises(UploadRejected, match="before the previous one was complete"):
        await receiver.write(transfer.WriteUpload("u", other, zlib.compress(DATA)))


async def test_layer_that_another_upload_has_sent_must_be_sent_again(tmp_path: Path) -> None:
    receiver = make_uploads(tmp_path)
    await receiver.begin(BEGIN)
    await receiver.write(transfer.WriteUpload("u", LAYER, zlib.compress(DATA), is_last=True))
    other = transfer.BeginUpload("v", "blog-web:latest", BEGIN.image_id, BEGIN.layers, BEGIN.platform)
    assert await receiver.begin(other) == ((LAYER,), "")
    with pytest.raises(UploadRejected, match="before all layers had arrived"):
        await receiver.finish(transfer.FinishUpload("v", CONFIG.encode()))
    receiver.abort_all()
    assert not [*(tmp_path / "layers").iterdir()]


async def test_size_disk_space_and_concurrency_are_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    chunk = transfer.WriteUpload("u", LAYER, zlib.compress(DATA))
    receiver = make_uploads(tmp_path, uploads.UPLOAD_RESERVED_DISK_BYTES + 3 * len(DATA))
    await receiver.begin(BEGIN)
    await receiver.write(chunk)
    with pytest.raises(BlobDiskFull):
        await receiver.write(chunk)
    monkeypatch.setattr(uploads, "UPLOAD_BYTES_MAX", len(DATA) - 1)
    monkeypatch.setattr(uploads, "UPLOADS_MAX", 1)
    receiver = make_uploads(tmp_path)
    await receiver.begin(BEGIN)
    with pytest.raises(UploadRejected, match="already in progress"):
        await receiver.begin(transfer.BeginUpload("v", "blog:1", "", (), Platform()))
    with pytest.raises(UploadRejected, match="exceed the limit"):
        await receiver.write(chunk)


async def test_abort_that_overtakes_begin_leaves_no_upload(tmp_path: Path) -> None:
    receiver = make_uploads(tmp_path)
    receiver.abort("u")
    with pytest.raises(UploadRejected):
        await receiver.begin(BEGIN)
    assert not receiver.has_work


@pytest.mark.parametrize(
    "config",
    [
        CONFIG.replace(LAYER, f"sha256:{'0' * 64}"),
        CONFIG.replace("amd64", "arm64"),
        CONFIG[:-1] + ', "RootFS": {"diff_ids": ["other"]}}',
        CONFIG[:-1] + ', "rootf\\u017f": {"diff_ids": ["other"]}}',
        CONFIG[:-2] + ', "DIFF_IDS": ["other"]}}',
        CONFIG.replace('"type"', '"diff_ids": ["other"], "type"'),
        "[]",
        "7",
        "{",
    ],
)
def test_configuration_must_name_exactly_the_verified_layers(config: str) -> None:
    uploads.validate_config(CONFIG.encode(), BEGIN)
    with pytest.raises(UploadRejected):
        uploads.validate_config(config.encode(), BEGIN)


def test_catalog_keeps_first_and_newest_names_across_restarts(tmp_path: Path) -> None:
    catalog, first = ImageCatalog(tmp_path / "images.json"), SharedName("shop:0", 1.0, is_uploaded=True)
    catalog.put(CatalogEntry("sha256:a", first.name, "id", 1, platform=BEGIN.platform, names=(first,)))
    for number in range(2, 20):
        entry = catalog.add_name("sha256:a", SharedName(f"shop:{number}", float(number), is_uploaded=True))
    assert len(entry.names) == NAMES_PER_IMAGE_MAX and {first.name, "shop:19"} <= {one.name for one in entry.names}
    assert ImageCatalog(tmp_path / "images.json").find("sha256:a") == entry


async def upload(node: TransferProcess, image: LocalImage, upload_id: str, *reusable: str) -> tuple[int, str]:
    """Upload an image under a new name. Return the number of layers that were sent, and the image's digest."""
    with export_image(image) as archive:
        image_id = archive.config_digest
        assert image.has_manifest_id or image_id == image.id
        begin = transfer.BeginUpload(upload_id, f"{image.name}-up", image_id, image.layers, image.platform, reusable)
        missing = expect_success(await node.ask(begin)).layers
        for layer in missing:
            for chunk, _ in archive.read_layer(layer):
                is_last = len(chunk) < UPLOAD_CHUNK_BYTES_MAX
                expect_success(await node.ask(transfer.WriteUpload(upload_id, layer, zlib.compress(chunk), is_last)))
        imported = expect_success(await node.ask(transfer.FinishUpload(upload_id, archive.config)))
    await node.ask(transfer.AbortUpload(upload_id))
    # In the containerd store, the ID is the digest of the manifest, which the node has written itself.
    stored = find_local_image(f"swarm.invalid/{image.name.partition(':')[0]}:{imported.digest[7:19]}")
    assert (imported.id, imported.platform) == (stored.id, image.platform)
    assert image.has_manifest_id or imported.id == image.id
    return len(missing), imported.digest


@pytest.mark.needs("engine")
async def test_only_layers_of_reusable_images_are_skipped(tmp_path: Path, engine: Engine, name: str) -> None:  # noqa: F811
    base, images = os.urandom(UPLOAD_CHUNK_BYTES_MAX), []
    for change in (b"one", b"two"):
        await trio.to_thread.run_sync(build_image, engine, name, base, change)
        image = await trio.to_thread.run_sync(find_local_image, name)
        assert image is not None
        images.append(image)
    async with run_transfer_process(tmp_path, TestCluster(), "a" * 25, free_port()) as node:
        count, first = await upload(node, images[0], "u1")
        assert count == 2
        count, second = await upload(node, images[1], "u2", first)
        assert count == 1
        assert await upload(node, images[1], "u3", first, second) == (0, second)
        assert await upload(node, images[1], "u4") == (2, second)
    immutable_name = f"swarm.invalid/{name.partition(':')[0]}:{first[7:19]}"
    stored = await engine.inspect("image", immutable_name)
    assert stored["RootFS"]["Layers"] == list(images[0].layers)
    assert stored["RepoTags"] == [immutable_name], "an upload gets only its immutable name"


async def test_upload_needs_room_on_every_disk_of_the_image_store(tmp_path: Path) -> None:
    async def find_image_directories() -> tuple[str, ...]:
        return "/blobs", "/layers"

    images: Any = SimpleNamespace(find_image_directories=find_image_directories)
    blobs, catalog = BlobStore(tmp_path / "layers"), ImageCatalog(tmp_path / "images.json")
    receiver = ImageUploads(
        images, images, blobs, catalog, images, lambda path: 0 if path == Path("/layers") else 2**40
    )
    await receiver.begin(BEGIN)
    with pytest.raises(BlobDiskFull):
        await receiver.write(transfer.WriteUpload("u", LAYER, zlib.compress(DATA)))


async def test_layer_cache_gives_way_to_an_upload_and_to_a_download(tmp_path: Path) -> None:
    async def find_image_directories() -> tuple[str, ...]:
        return ()

    def measure_free_bytes(directory: Path) -> int:
        return 0 if cached.exists() else 2**40

    images: Any = SimpleNamespace(find_image_directories=find_image_directories)
    layer = bytes(EVICTED_BLOB_BYTES_MIN)
    cached = tmp_path / "layers" / hashlib.sha256(layer).hexdigest()
    blobs = BlobStore(tmp_path / "layers", measure_free_bytes)
    manifest = blobs.add(b"{}")
    blobs.add(layer)
    receiver = ImageUploads(images, images, blobs, ImageCatalog(tmp_path / "images.json"), images, measure_free_bytes)
    await receiver.begin(BEGIN)
    await receiver.write(transfer.WriteUpload("u", LAYER, zlib.compress(DATA), is_last=True))
    assert not cached.exists() and blobs.find(manifest.digest) is manifest
    with blobs.pin([blobs.add(layer).digest]), pytest.raises(BlobDiskFull):
        blobs.add(b"download")
    assert blobs.add(b"another download").is_whole and not cached.exists()
