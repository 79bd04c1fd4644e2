"""Receives images that users upload over a login, and imports them into the local engine.

An upload names its layers by their uncompressed digests, as the image configuration does. The leading layers that it
has in common with a reusable image are taken from the engine. All other layers arrive in chunks and are verified. The
engine then pulls the image from the loopback registry, and the image is shared like one that was built on this node.

An uploaded image gets only its immutable name, so an upload never moves a tag. Layers stay private to their upload
until all of them are verified, and are deleted however the upload ends.
"""

from __future__ import annotations

import hashlib
import json
import re
import zlib
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import trio
from attrs import define, field

from swarm.http.docker_client import EngineError
from swarm.model.image import PINNED_IMAGE_HOST, UPLOAD_CHUNK_BYTES_MAX
from swarm.model.specs import SharedName
from swarm.model.text.quantities import format_size
from swarm.ports.clock import Clock
from swarm.ports.storage.image_blobs import BlobDiskFull, BlobStore, BlobUpload, free_bytes
from swarm.runtime.scope import run_shielded
from swarm.transfer.engine import LocalEngine
from swarm.transfer.images.catalog import CatalogEntry, ImageCatalog
from swarm.transfer.images.image_transfer import ImageTransfer
from swarm.transfer.images.registry import MANIFEST_MEDIA_TYPE
from swarm.transfer.messages import BeginUpload, FinishUpload, WriteUpload

UPLOADS_MAX = 16
"""The maximum number of uploads in progress on one node."""
UPLOAD_BYTES_MAX = 20 * 1024**3
"""The maximum uncompressed size of the layers that one upload sends."""
UPLOAD_RESERVED_DISK_BYTES = 512 * 1024**2
"""The disk space that uploads must leave free, for the Raft log and for running containers."""
IMPORT_SPACE_FACTOR = 2
"""The disk space that importing a layer needs besides the uploaded file, as a multiple of the file's size: the engine
downloads the layer and then unpacks it.
"""
PENDING_REPOSITORY = f"{PINNED_IMAGE_HOST}/uploads/pending"
"""The repository of the temporary tag that keeps an image in the engine while it is being imported."""
CONFIG_MEDIA_TYPE = "application/vnd.oci.image.config.v1+json"
LAYER_MEDIA_TYPE = "application/vnd.oci.image.layer.v1.tar"
_COMPRESSION_MAGIC_PATTERN = re.compile(rb"\x1f\x8b\x08|BZh|\xfd7zXZ\x00|\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18")
"""Matches the start of gzip, bzip2, xz and zstd data, and of a skippable zstd frame."""
_COMPRESSION_MAGIC_BYTES_MAX = 6


class UploadRejected(Exception):
    """The upload is invalid or exceeds a limit. Sending it again would not help."""


@define(eq=False)
class _Upload:
    """An upload in progress."""

    request: BeginUpload
    existing: CatalogEntry | None = None
    """The entry of the image, if this node already has it."""
    reused: list[dict[str, Any]] = field(factory=list)
    """The manifest descriptors of the leading layers that the engine already has."""
    missing: tuple[str, ...] = ()
    files: dict[str, BlobUpload] = field(factory=dict)
    """The layers that have begun to arrive, by digest."""
    verified: set[str] = field(factory=set)
    head: bytes = field(default=b"", repr=False)
    """The first bytes of the layer that is arriving."""
    size_bytes: int = 0


class ImageUploads:
    """The uploads in progress on this node, by ID. The daemon ends each one with `abort`, also after a success."""

    def __init__(
        self,
        images: ImageTransfer,
        engine: LocalEngine,
        blobs: BlobStore,
        catalog: ImageCatalog,
        clock: Clock,
        get_free_bytes: Callable[[Path], int] = free_bytes,
    ) -> None:
        self._images = images
        self._engine = engine
        self._blobs = blobs
        self._catalog = catalog
        self._clock = clock
        self._get_free_bytes = get_free_bytes
        self._uploads: dict[str, _Upload] = {}
        self._aborted: deque[str] = deque(maxlen=UPLOADS_MAX)
        """The IDs of the most recently ended uploads. Requests run concurrently, so `abort` may overtake `begin`."""
        self._import_lock = trio.Lock()
        """Serializes imports, because two of them may put the same layer into the blob cache and take it out again."""

    @property
    def has_work(self) -> bool:
        """Whether any upload is in progress."""
        return bool(self._uploads)

    async def begin(self, request: BeginUpload) -> tuple[tuple[str, ...], str]:
        """Start an upload. Return the digests of the layers to send, and the image's digest if this node already has
        the image.
        """
        if request.upload_id in self._aborted:
            raise UploadRejected("the upload was interrupted; run the command again")
        if len(self._uploads) >= UPLOADS_MAX:
            raise UploadRejected(f"{UPLOADS_MAX} uploads are already in progress on this node; try again later")
        upload = self._uploads[request.upload_id] = _Upload(request)
        for entry in filter(None, map(self._catalog.find, request.reusable)):
            description = await self._engine.inspect_image(entry.immutable_name)
            if description is None:
                continue
            layers = tuple(description["RootFS"].get("Layers") or ())
            manifest = _find_image_manifest(entry, len(layers))
            if manifest is None:
                continue
            is_same = layers == request.layers and request.image_id in (entry.id, manifest["config"]["digest"])
            shared = count_common_layers(layers, request.layers)
            if (is_same or shared > len(upload.reused)) and await self._engine.is_image_complete(entry.immutable_name):
                if is_same:
                    upload.existing = entry
                    return (), entry.digest
                upload.reused = manifest["layers"][:shared]
        upload.missing = tuple(dict.fromkeys(request.layers[len(upload.reused) :]))
        return upload.missing, ""

    async def write(self, request: WriteUpload) -> None:
        """Append a chunk to a layer, and verify the layer after its last chunk. Any error ends the upload."""
        directories = await self._images.find_image_directories()
        upload = self._get_upload(request.upload_id)
        try:
            self._append_chunk(upload, request, directories)
        except (UploadRejected, BlobDiskFull):
            self.abort(request.upload_id)
            raise

    def _append_chunk(self, upload: _Upload, request: WriteUpload, image_directories: Sequence[str]) -> None:
        layer = request.layer
        if layer not in upload.missing or layer in upload.verified:
            raise UploadRejected("the upload sent a layer that was not requested")
        if layer not in upload.files and len(upload.files) > len(upload.verified):
            # Each incomplete layer holds a file descriptor.
            raise UploadRejected("the upload began a layer before the previous one was complete")
        data = decompress_chunk(request.data)
        # The engine detects compression by content, whatever the media type says. It would unpack such a layer before
        # it verifies the digest, far beyond the sizes that are checked here.
        upload.head = (upload.head + data[:_COMPRESSION_MAGIC_BYTES_MAX])[:_COMPRESSION_MAGIC_BYTES_MAX]
        if _COMPRESSION_MAGIC_PATTERN.match(upload.head):
            raise UploadRejected(f"layer {layer} is compressed; it must be a plain tar archive")
        upload.size_bytes += len(data)
        if upload.size_bytes > UPLOAD_BYTES_MAX:
            raise UploadRejected(f"the image's new layers exceed the limit of {UPLOAD_BYTES_MAX // 1024**3} GiB")
        self._require_disk_space(len(data), image_directories)
        try:
            if layer not in upload.files:
                name = f"{request.upload_id}-{len(upload.files)}"
                upload.files[layer] = BlobUpload(self._blobs.folder / name)
            upload.files[layer].write(data)
        except OSError as error:
            raise BlobDiskFull(f"cannot store the upload: {error.strerror}") from None
        if request.is_last:
            if upload.files[layer].finish() != layer:
                raise UploadRejected(f"the data of layer {layer} does not match its digest")
            upload.verified.add(layer)
            upload.head = b""

    def _require_disk_space(self, chunk_bytes: int, image_directories: Sequence[str]) -> None:
        """Raise `BlobDiskFull` unless all uploads in progress could be imported without using the reserved space."""
        pending = sum(upload.size_bytes for upload in self._uploads.values())
        needed = UPLOAD_RESERVED_DISK_BYTES + IMPORT_SPACE_FACTOR * pending + chunk_bytes
        free = self._measure_free_bytes(image_directories)
        if free < needed and self._blobs.make_room():
            free = self._measure_free_bytes(image_directories)
        if free < needed:
            raise BlobDiskFull(
                f"the upload needs at least {format_size(needed)} of disk space, but only {format_size(free)} is free"
            )

    def _measure_free_bytes(self, image_directories: Sequence[str]) -> int:
        """Return the least free space among the disks to which an upload is written."""
        free = self._get_free_bytes(self._blobs.folder)
        for directory in image_directories:
            with suppress(OSError):  # the engine's directories may be invisible to this process
                free = min(free, self._get_free_bytes(Path(directory)))
        return free

    async def finish(self, request: FinishUpload) -> CatalogEntry:
        """Import the uploaded image into the engine, and make it available to other nodes."""
        upload = self._get_upload(request.upload_id)
        if upload.existing is not None:
            if self._catalog.find(upload.existing.digest) is None:
                raise EngineError("the image was deleted during the upload")
            return self._catalog.add_name(upload.existing.digest, self._make_name(upload))
        if upload.verified != set(upload.missing):
            raise UploadRejected("the upload ended before all layers had arrived")
        validate_config(request.config, upload.request)
        async with self._import_lock:
            self._get_upload(request.upload_id)  # it may have been aborted while it waited for the lock
            tag = f"{PENDING_REPOSITORY}:{request.upload_id}"
            try:
                image_id = await self._pull_into_engine(upload, request.config, tag)
                return await self._images.share_image(image_id, self._make_name(upload))
            finally:
                await run_shielded(self._remove_pending_tags)

    def _make_name(self, upload: _Upload) -> SharedName:
        return SharedName(upload.request.name, self._clock.now(), is_uploaded=True, deployer=upload.request.deployer)

    async def _pull_into_engine(self, upload: _Upload, config: bytes, tag: str) -> str:
        """Have the engine pull the uploaded image and tag it with `tag`. Return the image's ID."""
        sizes = {layer: file.size for layer, file in upload.files.items()}
        manifest = build_manifest(config, upload.reused, upload.request.layers[len(upload.reused) :], sizes)
        added = [layer for layer in sizes if self._blobs.find(layer) is None]
        for layer in sizes:
            self._blobs.adopt(upload.files.pop(layer), layer)
        try:
            with self._blobs.pin(sizes):
                self._blobs.add(config)
                return await self._images.import_image(self._blobs.add(manifest).digest, tag)
        finally:
            # Without the uncompressed layers in the cache, the engine pushes its own blobs when the image is shared.
            # It can then regenerate the same blobs for other nodes at any time.
            for layer in added:
                self._blobs.drop(layer)

    async def _remove_pending_tags(self) -> None:
        """Remove all temporary tags, including those of a process that was killed during an import."""
        with suppress(EngineError):
            for name in await self._engine.list_image_names(f"{PENDING_REPOSITORY}:*"):
                if name.startswith(f"{PENDING_REPOSITORY}:"):
                    await self._engine.remove_image(name)

    def abort(self, upload_id: str) -> None:
        """End an upload and delete its files. Do nothing if it has already ended."""
        self._aborted.append(upload_id)
        upload = self._uploads.pop(upload_id, None)
        while upload is not None and upload.files:
            upload.files.popitem()[1].drop()

    def abort_all(self) -> None:
        """End all uploads, because the process is exiting."""
        for upload_id in [*self._uploads]:
            self.abort(upload_id)

    def _get_upload(self, upload_id: str) -> _Upload:
        upload = self._uploads.get(upload_id)
        if upload is None:
            raise UploadRejected("the upload was interrupted; run the command again")
        return upload


def count_common_layers(first: Sequence[str], second: Sequence[str]) -> int:
    """Return the number of leading layers that two images share. An engine reuses a layer only on the same parents."""
    pairs = enumerate(zip(first, second, strict=False))
    return next((index for index, (one, other) in pairs if one != other), min(len(first), len(second)))


def decompress_chunk(data: bytes) -> bytes:
    """Decompress one chunk of a layer. Raises `UploadRejected` if the chunk is damaged or too large."""
    decompressor = zlib.decompressobj()
    try:
        chunk = decompressor.decompress(data, UPLOAD_CHUNK_BYTES_MAX + 1)
    except zlib.error:
        raise UploadRejected("a chunk of the upload is damaged") from None
    if not decompressor.eof or len(chunk) > UPLOAD_CHUNK_BYTES_MAX:
        raise UploadRejected("a chunk of the upload is truncated or too large")
    return chunk


def validate_config(config: bytes, request: BeginUpload) -> None:
    """Raise `UploadRejected` unless the image configuration describes the layers and the platform that were announced.

    An engine trusts the configuration's layer digests when it already has those layers. Without this check, a
    configuration could name the layers of another stack's image.
    """
    expected = {
        "rootfs": {"type": "layers", "diff_ids": [*request.layers]},
        "architecture": request.platform.architecture,
        "os": request.platform.os,
    }
    try:
        document = json.loads(config.decode(), object_pairs_hook=tuple)
        # Go matches JSON keys without regard to case and merges duplicates, so each key may occur only once.
        fields = [(key.casefold(), value) for key, value in document if key.casefold() in expected]
        actual = {key: dict(value) if key == "rootfs" else value for key, value in fields}
        is_valid = isinstance(document, tuple) and len(fields) == len(expected) and actual == expected
    except (ValueError, TypeError, AttributeError, RecursionError):
        is_valid = False
    if not is_valid or len(dict(fields)["rootfs"]) != len(expected["rootfs"]):
        raise UploadRejected("the image configuration does not match the layers and the platform of the upload")


def build_manifest(
    config: bytes, reused: Sequence[dict[str, Any]], uploaded: Sequence[str], sizes: dict[str, int]
) -> bytes:
    """Build the manifest of an image from the descriptors of its reused layers and the digests of its uploaded layers."""
    config_digest = f"sha256:{hashlib.sha256(config).hexdigest()}"
    layers = [{"mediaType": LAYER_MEDIA_TYPE, "digest": layer, "size": sizes[layer]} for layer in uploaded]
    manifest = {
        "schemaVersion": 2,
        "mediaType": MANIFEST_MEDIA_TYPE,
        "config": {"mediaType": CONFIG_MEDIA_TYPE, "digest": config_digest, "size": len(config)},
        "layers": [*reused, *layers],
    }
    return json.dumps(manifest).encode()


def _find_image_manifest(entry: CatalogEntry, layer_count: int) -> dict[str, Any] | None:
    """Return the manifest that describes the entry's image in the local engine, or None if that is ambiguous."""
    manifest: dict[str, Any] = json.loads(entry.manifests.get(entry.local_digest or entry.digest, "{}"))
    # An index lists one manifest for each platform, and attestations under the platform `unknown/unknown`.
    children = [child for child in manifest.get("manifests") or () if child.get("platform", {}).get("os") != "unknown"]
    if len(children) == 1:
        manifest = json.loads(entry.manifests.get(children[0]["digest"], "{}"))
    return manifest if "config" in manifest and len(manifest.get("layers") or ()) == layer_count else None
