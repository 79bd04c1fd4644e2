"""Reads images from the Docker Engine that the `docker` command uses, for uploading them to a cluster.

The engine may run in a virtual machine, as Docker Desktop's does, so it cannot push to a port of this process. The
image is therefore exported as `docker save` does, into a temporary file, and only the missing layers are read from it.
"""

from __future__ import annotations

import gzip
import json
import os
import tarfile
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import IO, Any, cast

from swarm.classes import frozen
from swarm.executors.base import ExecutorError
from swarm.executors.docker.connection.engine import Engine, EngineRefused, apply_docker_context
from swarm.model.image import UPLOAD_CHUNK_BYTES_MAX, is_locally_built, list_registry_digests
from swarm.model.specs import Platform
from swarm.ports.network.engine_net import has_engine
from swarm.wire.messages.images import ImageOrigin

EXPORT_TIMEOUT_S = 3600
"""Seconds to wait for data from the engine. An engine with the legacy image store copies the whole image first."""
_GZIP_MAGIC = b"\x1f\x8b"
_ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"


@frozen
class LocalImage:
    """An image in this machine's engine."""

    name: str
    id: str
    layers: tuple[str, ...]
    """The digests of the uncompressed layers, lowest first."""
    platform: Platform
    origin: ImageOrigin
    has_manifest_id: bool = False
    """Whether `id` is the digest of a manifest or an index, as in the containerd store, rather than of the configuration."""


def find_local_image(name: str) -> LocalImage | None:
    """Return the image of this name, or None if the engine does not have it. Raises `ExecutorError`."""
    try:
        description: dict[str, Any] = _connect_engine().ask(lambda api: cast("Any", api).inspect_image(name))
    except EngineRefused as error:
        if error.is_missing:
            return None
        raise
    return LocalImage(
        name,
        str(description["Id"]),
        tuple((description.get("RootFS") or {}).get("Layers") or ()),
        Platform(str(description.get("Architecture") or ""), str(description.get("Os") or "")),
        ImageOrigin(is_locally_built(name, description), list_registry_digests(description)),
        "Descriptor" in description or description["Id"] in list_registry_digests(description),
    )


def is_engine_expected() -> bool:
    """Return whether an engine is installed on this machine, or selected by the environment or a Docker context."""
    try:
        return has_engine(apply_docker_context(os.environ))
    except ExecutorError:
        return True  # a context is selected, but does not exist


def _connect_engine() -> Engine:
    return Engine(apply_docker_context(os.environ))


class ImageArchive:
    """An image in one of the formats of `docker save`. All of them list the image's files in `manifest.json`."""

    def __init__(self, archive: tarfile.TarFile, layers: Sequence[str]) -> None:
        """Find the image that consists of `layers`. An archive holds several images if it covers several platforms."""
        self._archive = archive
        for entry in json.load(self._open_member("manifest.json")):
            self.config = self._open_member(entry["Config"]).read()
            if (json.loads(self.config)["rootfs"].get("diff_ids") or []) == [*layers]:
                self._paths: Mapping[str, str] = dict(zip(layers, entry["Layers"] or (), strict=True))
                return
        raise ExecutorError("the engine exported an image with other layers than it had listed")

    def get_stored_size(self, layer: str) -> int:
        """Return the size of a layer's file in the archive, which may be compressed."""
        return self._open_member(self._paths[layer]).seek(0, os.SEEK_END)

    def read_layer(self, layer: str) -> Iterator[tuple[bytes, int]]:
        """Yield the uncompressed chunks of a layer, each with the number of stored bytes that were read so far. The
        last chunk, and only the last, is shorter than `UPLOAD_CHUNK_BYTES_MAX`.
        """
        stored = self._open_member(self._paths[layer])
        magic = stored.read(len(_ZSTD_MAGIC))
        stored.seek(0)
        if magic == _ZSTD_MAGIC:
            raise ExecutorError("the image has zstd layers; build it with gzip compression, or push it to a registry")
        source = gzip.GzipFile(fileobj=stored) if magic.startswith(_GZIP_MAGIC) else stored
        while len(chunk := source.read(UPLOAD_CHUNK_BYTES_MAX)) == UPLOAD_CHUNK_BYTES_MAX:
            yield chunk, stored.tell()
        yield chunk, stored.tell()

    def _open_member(self, path: str) -> IO[bytes]:
        member = self._archive.extractfile(path)
        if member is None:
            raise KeyError(path)
        return member


@contextmanager
def export_image(image: LocalImage) -> Iterator[ImageArchive]:
    """Export an image to a temporary file, which is deleted even if the command is killed. Raises `ExecutorError`.

    The image is exported by ID, so a concurrent build cannot change what is uploaded.
    """

    def request_export(api: Any) -> Iterator[bytes]:
        api.timeout = EXPORT_TIMEOUT_S
        return iter(api.get_image(image.id))

    engine = _connect_engine()
    try:
        with tempfile.TemporaryFile(prefix="swarm-image-") as file:
            chunks = engine.ask(request_export, failing_is_final=True)
            while True:
                with engine.translate_errors(failing_is_final=True):
                    chunk = next(chunks, None)
                if chunk is None:
                    break
                file.write(chunk)
            file.seek(0)
            with tarfile.open(fileobj=file, mode="r:") as archive:
                yield ImageArchive(archive, image.layers)
    except OSError as error:
        raise ExecutorError(f"cannot export image {image.name} to {tempfile.gettempdir()}: {error}") from None
    except (tarfile.TarError, EOFError, KeyError, ValueError) as error:
        raise ExecutorError(f"the engine's export of image {image.name} is incomplete or damaged: {error}") from None
