"""Writes a shared image to a directory for a backup, and imports such a directory into the engine.

The directory is an OCI image layout. It also has the `manifest.json` of `docker save`, so any engine loads it with
`tar -C DIRECTORY -c . | docker load`. `swarm.json` records what the cluster knows about the image.

An engine may be unable to reproduce the layers of the image's original manifest, because it compresses differently. The
layout then holds the engine's own manifest and layers, and the original manifest only proves that both describe the same
image. Nodes exchange such images in the same way; see `docs/design/images.md`.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

import cattrs
import trio
from attrs import asdict

from swarm.classes import frozen
from swarm.model.specs import SharedName
from swarm.ports import threads
from swarm.ports.storage import disk
from swarm.ports.storage.image_blobs import READ_CHUNK_BYTES, BlobError, BlobStore, is_digest
from swarm.transfer.images.catalog import CatalogEntry, ImageCatalog
from swarm.transfer.images.image_transfer import ImageNotFound, ImageTransfer, collect_config_digests, map_blob_sizes
from swarm.transfer.images.oci_archive import build_layout_documents, format_blob_path
from swarm.transfer.messages import ExportImage, ImportImage

RECORD_FILE = "swarm.json"
DOCKER_MANIFEST_FILE = "manifest.json"
DOCUMENT_BYTES_MAX = 4 * 1024 * 1024
"""The maximum size of a manifest, as in the OCI distribution specification. It also limits `RECORD_FILE`."""
MANIFEST_ATTEMPTS_MAX = 3
"""The number of manifests that an export tries: the original, the engine's earlier one, and the engine's current one."""


@frozen
class ImageRecord:
    """The content of `RECORD_FILE`. It is a stored format, so fields are only added, with defaults."""

    name: str
    digest: str
    """The digest by which services refer to the image."""
    stored_digest: str
    """The digest of the manifest whose layers are in the layout."""
    names: tuple[SharedName, ...] = ()


class ImageLayouts:
    """Handles `ExportImage` and `ImportImage`."""

    def __init__(self, images: ImageTransfer, blobs: BlobStore, catalog: ImageCatalog) -> None:
        self._images = images
        self._blobs = blobs
        self._catalog = catalog

    async def export_image(self, request: ExportImage) -> None:
        """Write an image to a directory. Raises `ImageNotFound` or `BlobError`."""
        stored_digest = request.digest
        for _ in range(MANIFEST_ATTEMPTS_MAX):
            entry = self._require_entry(request.digest)
            manifests = _select_manifests(entry.manifests, stored_digest)
            contents = [*map_blob_sizes(manifests)]
            with self._blobs.pin(contents):
                await self._regenerate_blobs(stored_digest, contents)
                if contents and all(map(self._is_cached, contents)):
                    await self._write_layout(request, entry, stored_digest, manifests)
                    return
            local_digest = self._require_entry(request.digest).local_digest
            if local_digest in ("", stored_digest):
                break
            stored_digest = local_digest
        raise BlobError("this node's engine cannot provide all layers of the image")

    def _require_entry(self, digest: str) -> CatalogEntry:
        entry = self._catalog.entries.get(digest)
        if entry is None:
            raise ImageNotFound("this node no longer has the image")
        return entry

    def _is_cached(self, digest: str) -> bool:
        blob = self._blobs.find(digest)
        return blob is not None and blob.is_whole

    async def _regenerate_blobs(self, image: str, digests: list[str]) -> None:
        """Have the engine push the blobs that are not cached, as far as it can reproduce them."""

        async def regenerate(digest: str) -> None:
            # `regenerate_blob` also returns True while the push is still running.
            while self._blobs.find(digest) is None and await self._images.regenerate_blob(image, digest) is True:
                pass
            if blob := self._blobs.find(digest):
                with suppress(BlobError):
                    await blob.wait_until_complete()

        async with trio.open_nursery() as nursery:
            for digest in digests:
                nursery.start_soon(regenerate, digest)

    async def _write_layout(
        self, request: ExportImage, entry: CatalogEntry, stored_digest: str, manifests: Mapping[str, str]
    ) -> None:
        record = ImageRecord(entry.name, entry.digest, stored_digest, (*entry.names, *request.names))
        documents = {
            **build_layout_documents(entry.immutable_name, stored_digest, manifests),
            **{format_blob_path(key): text for key, text in _select_manifests(entry.manifests, entry.digest).items()},
            DOCKER_MANIFEST_FILE: _format_docker_manifest(entry.immutable_name, manifests),
            RECORD_FILE: json.dumps(asdict(record)),
        }
        # Cached blobs never change, so hard links are enough, and they outlast the eviction of the blobs.
        links = {format_blob_path(digest): self._blobs.get_blob_path(digest) for digest in map_blob_sizes(manifests)}
        try:
            await threads.run_sync(_write_directory, Path(request.directory), documents, links)
        except OSError as error:
            raise BlobError(f"cannot write the image to {request.directory}: {error.strerror}") from None

    async def import_image(self, request: ImportImage) -> CatalogEntry:
        """Import the image in a directory, moving its layers into the cache. Return its catalog entry. Raises
        `BlobError` or `EngineError`.
        """
        directory = Path(request.directory)
        try:
            record = cattrs.structure(json.loads(_read_document(directory / RECORD_FILE)), ImageRecord)
            original = self._read_manifests(directory, request.digest)
            stored = self._read_manifests(directory, record.stored_digest)
            layers = map_blob_sizes(stored)
            # Only the digest from the service's spec is trusted, not the backup's own record.
            if not collect_config_digests(stored) & collect_config_digests(original):
                raise BlobError("the backup does not contain the requested image")
            with self._blobs.pin([*stored, *layers]):
                for text in stored.values():
                    self._blobs.add(text.encode())
                for digest, size in layers.items():
                    await self._cache_blob(directory, digest, size)
                image = f"{record.name}@{request.digest}"
                await self._images.install(image, record.stored_digest, original | stored, layers, record.names)
            return self._require_entry(request.digest)
        except OSError as error:
            raise BlobError(f"cannot read the downloaded image: {error.strerror}") from None
        except (ValueError, TypeError, LookupError, AttributeError, cattrs.BaseValidationError):
            raise BlobError("the backup of the image is malformed") from None

    def _read_manifests(self, directory: Path, digest: str) -> dict[str, str]:
        """Return a manifest and those of its children that the layout has, verified against their digests."""
        data = _read_document(_locate_blob(directory, digest))
        if f"sha256:{sha256(data).hexdigest()}" != digest:
            raise BlobError("the backup of the image does not match its digest")
        manifests = {digest: data.decode()}
        for child in json.loads(data).get("manifests") or ():
            if _locate_blob(directory, child["digest"]).exists():
                manifests |= self._read_manifests(directory, child["digest"])
        return manifests

    async def _cache_blob(self, directory: Path, digest: str, size: int) -> None:
        """Move a blob from the layout into the cache, verifying its digest."""
        path = _locate_blob(directory, digest)
        if self._blobs.find(digest) is None:
            blob = self._blobs.new(digest)
            try:
                blob.start_receiving(size, 0)
                while blob.have < size and (data := disk.read_at(str(path), blob.have, READ_CHUNK_BYTES)):
                    blob.write(data)
                    await trio.lowlevel.checkpoint()
                blob.finish()
            finally:
                if not blob.is_whole:
                    blob.fail(BlobError("the import of the image has failed"))
        path.unlink()


def _locate_blob(directory: Path, digest: str) -> Path:
    if not is_digest(digest):  # it comes from the backup, and becomes a file name
        raise ValueError(digest)
    return directory / format_blob_path(digest)


def _read_document(path: Path) -> bytes:
    return disk.read_at(str(path), 0, DOCUMENT_BYTES_MAX)


def _select_manifests(manifests: Mapping[str, str], digest: str) -> dict[str, str]:
    """Return the manifest with this digest and its children, leaving out any that are not in `manifests`."""
    if digest not in manifests:
        return {}
    selected = {digest: manifests[digest]}
    for child in json.loads(manifests[digest]).get("manifests") or ():
        selected |= _select_manifests(manifests, str(child["digest"]))
    return selected


def _format_docker_manifest(name: str, manifests: Mapping[str, str]) -> str:
    """Return the file that the legacy image store reads. It describes the first image, which precedes its attestations."""
    image = next(manifest for manifest in map(json.loads, manifests.values()) if "config" in manifest)
    layers = [format_blob_path(layer["digest"]) for layer in image.get("layers") or ()]
    return json.dumps([{"Config": format_blob_path(image["config"]["digest"]), "RepoTags": [name], "Layers": layers}])


def _write_directory(directory: Path, documents: Mapping[str, str], links: Mapping[str, Path]) -> None:
    disk.remove_tree(str(directory))
    (directory / "blobs" / "sha256").mkdir(mode=0o700, parents=True)
    for name, text in documents.items():
        disk.write_bytes(str(directory / name), text.encode())
    for name, source in links.items():
        os.link(source, directory / name)
