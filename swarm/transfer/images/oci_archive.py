"""Streams cached blobs as a tar archive in the OCI image layout, which `docker load` reads."""

from __future__ import annotations

import json
import tarfile
from collections.abc import AsyncGenerator, Iterable, Mapping
from contextlib import aclosing

from swarm.ports.storage.image_blobs import BlobStore
from swarm.transfer.images.registry import detect_media_type

IMAGE_NAME_ANNOTATION = "io.containerd.image.name"


async def stream_oci_archive(
    blobs: BlobStore, name: str, digest: str, manifests: Mapping[str, str], contents: Iterable[str]
) -> AsyncGenerator[bytes, None]:
    """Yield an archive that contains one image, called `name`, whose manifest or index has this `digest`.

    `manifests` maps the digests of that manifest and its children to their text. `contents` lists the digests of the
    layers and configurations. Blobs that are not cached are omitted, which the layout permits. The caller must
    pin the blobs.
    """
    for path, text in build_layout_documents(name, digest, manifests).items():
        data = text.encode()
        yield _build_header(path, len(data)) + data + _build_padding(len(data))
    for blob in map(blobs.find, contents):
        if blob is not None and blob.is_whole:
            yield _build_header(format_blob_path(blob.digest), blob.size)
            async with aclosing(blob.read()) as chunks:
                async for chunk in chunks:
                    yield chunk
            yield _build_padding(blob.size)
    yield bytes(2 * tarfile.BLOCKSIZE)


def build_layout_documents(name: str, digest: str, manifests: Mapping[str, str]) -> dict[str, str]:
    """Return the text of every file of an image layout but the layers and configurations, by path."""
    root = manifests[digest].encode()
    descriptor = {
        "mediaType": detect_media_type(json.loads(root)),
        "digest": digest,
        "size": len(root),
        "annotations": {IMAGE_NAME_ANNOTATION: name},
    }
    return {
        "oci-layout": json.dumps({"imageLayoutVersion": "1.0.0"}),
        "index.json": json.dumps({"schemaVersion": 2, "manifests": [descriptor]}),
        **{format_blob_path(key): text for key, text in manifests.items()},
    }


def format_blob_path(digest: str) -> str:
    """Return the path of a blob within an image layout."""
    return f"blobs/{digest.replace(':', '/')}"


def _build_header(path: str, size: int) -> bytes:
    member = tarfile.TarInfo(path)
    member.size = size
    return member.tobuf()


def _build_padding(size: int) -> bytes:
    return bytes(-size % tarfile.BLOCKSIZE)
