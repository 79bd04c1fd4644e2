"""Reads images from the Docker Engine that the `docker` command uses, for uploading them to a cluster.

The engine may run in a virtual machine, as Docker Desktop's does, so it cannot push to a port of this process. The
image is therefore exported as `docker save` does, into a temporary file, and only the missing layers are read from it.
The engine has no way to export single layers, but it writes a layer only once for all images of an export.
"""

from __future__ import annotations

import gzip
import hashlib
import json
import os
import tarfile
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime
from typing import IO, Any, cast

from swarm.classes import frozen
from swarm.executors.base import ExecutorError
from swarm.executors.docker.connection.engine import Engine, EngineRefused, apply_docker_context
from swarm.executors.docker.connection.streams import InterruptibleStream
from swarm.model.image import UPLOAD_CHUNK_BYTES_MAX, is_locally_built, list_registry_digests
from swarm.model.specs import Placement, Platform
from swarm.model.tag_times import build_tag_event_query, find_tag_time
from swarm.ports.network.engine_net import has_engine
from swarm.wire.messages.images import ImageOrigin

EXPORT_TIMEOUT_S = 3600
"""Seconds to wait for data from the engine. An engine with the legacy image store copies the whole image first."""
EXPORT_CHUNK_BYTES = 2 * 1024 * 1024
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
    """Whether `id` is the digest of a manifest or an index, as in the containerd store, rather than of the configuration.

    Such an image may also have variants for other platforms. Only an export lists them.
    """
    placement: Placement = Placement()
    """The placement of the service that will run the image, which helps to choose among its variants."""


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


def find_tag_age_s(image: LocalImage) -> float | None:
    """Return the seconds since an image was last built, tagged or loaded, or None if the engine does not say.

    The age is measured on the engine's clock, which in a virtual machine can be far from this machine's. Raises
    `ExecutorError`.
    """

    def measure(api: Any) -> float | None:
        now, events = datetime.fromisoformat(api.info()["SystemTime"]).timestamp(), []
        with (
            suppress(ExecutorError),  # A proxy in front of the engine may refuse the events.
            InterruptibleStream().open_response(api, "/events", build_tag_event_query(now)) as response,
        ):
            events = [*map(json.loads, response.content.splitlines())]
        tagged_at = find_tag_time(api.inspect_image(image.id), events)
        return now - tagged_at if tagged_at else None

    return _connect_engine().ask(measure)


def is_engine_expected() -> bool:
    """Return whether an engine is installed on this machine, or selected by the environment or a Docker context."""
    try:
        return has_engine(apply_docker_context(os.environ))
    except ExecutorError:
        return True  # a context is selected, but does not exist


def _connect_engine() -> Engine:
    return Engine(apply_docker_context(os.environ))


class ImageArchive:
    """One platform's variant of an image, in one of the formats of `docker save`."""

    def __init__(
        self, archive: tarfile.TarFile, layers: Sequence[str] | None = None, entry: Mapping[str, Any] | None = None
    ) -> None:
        """Open one image in the archive.

        `entry` gives the paths of the image's configuration and layers, in the format of an entry of `manifest.json`.
        Without it, `manifest.json` is searched for the image that consists of `layers`.
        """
        self._archive = archive
        for candidate in [entry] if entry else json.load(_open_member(archive, "manifest.json")):
            self.config = _open_member(archive, candidate["Config"]).read()
            document = json.loads(self.config)
            self.layers: tuple[str, ...] = tuple(document["rootfs"].get("diff_ids") or ())
            self.platform = Platform(str(document.get("architecture") or ""), str(document.get("os") or ""))
            if layers is None or self.layers == tuple(layers):
                self._paths: Mapping[str, str] = dict(zip(self.layers, candidate["Layers"] or (), strict=True))
                return
        raise ExecutorError("the engine exported an image with other layers than it had listed")

    @property
    def config_digest(self) -> str:
        """The digest by which nodes recognize the image."""
        return f"sha256:{hashlib.sha256(self.config).hexdigest()}"

    def get_stored_size(self, layer: str) -> int:
        """Return the size of a layer's file in the archive, which may be compressed."""
        return _open_member(self._archive, self._paths[layer]).seek(0, os.SEEK_END)

    def read_layer(self, layer: str) -> Iterator[tuple[bytes, int]]:
        """Yield the uncompressed chunks of a layer, each with the number of stored bytes that were read so far. The
        last chunk, and only the last, is shorter than `UPLOAD_CHUNK_BYTES_MAX`.
        """
        stored = _open_member(self._archive, self._paths[layer])
        magic = stored.read(len(_ZSTD_MAGIC))
        stored.seek(0)
        if magic == _ZSTD_MAGIC:
            raise ExecutorError("the image has zstd layers; build it with gzip compression, or push it to a registry")
        source = gzip.GzipFile(fileobj=stored) if magic.startswith(_GZIP_MAGIC) else stored
        while len(chunk := source.read(UPLOAD_CHUNK_BYTES_MAX)) == UPLOAD_CHUNK_BYTES_MAX:
            yield chunk, stored.tell()
        yield chunk, stored.tell()


def _open_member(archive: tarfile.TarFile, path: str) -> IO[bytes]:
    member = archive.extractfile(path)
    if member is None:
        raise KeyError(path)
    return member


def list_variants(archive: tarfile.TarFile, image: LocalImage) -> list[ImageArchive]:
    """Return the variants of an image in an archive, which may hold other images too."""
    if image.has_manifest_id:
        variants = [ImageArchive(archive, entry=entry) for entry in _iter_manifest_entries(archive, image.id)]
    else:
        listed = (ImageArchive(archive, entry=entry) for entry in json.load(_open_member(archive, "manifest.json")))
        variants = [variant for variant in listed if variant.config_digest == image.id]
    # Podman rewrites the configuration when it exports an image, so its images are found by their layers.
    return variants or [ImageArchive(archive, image.layers)]


def _iter_manifest_entries(archive: tarfile.TarFile, digest: str) -> Iterator[dict[str, Any]]:
    """Yield an entry in the format of `manifest.json` for each image that a manifest or an index refers to.

    The archive's own `manifest.json` is not enough, because it lists only one platform.
    """

    def get_path(digest: str) -> str:
        return f"blobs/{digest.replace(':', '/')}"

    if get_path(digest) not in archive.getnames():
        return  # An index may list platforms that the engine does not have.
    manifest = json.load(_open_member(archive, get_path(digest)))
    for child in manifest.get("manifests") or ():
        if (child.get("platform") or {}).get("os") != "unknown":  # An attestation has the OS "unknown".
            yield from _iter_manifest_entries(archive, child["digest"])
    if "config" in manifest:
        config, *layers = (get_path(blob["digest"]) for blob in (manifest["config"], *(manifest.get("layers") or ())))
        if config in archive.getnames():
            yield {"Config": config, "Layers": layers}


@contextmanager
def export_images(images: Sequence[LocalImage]) -> Iterator[dict[str, list[ImageArchive]]]:
    """Export images to one temporary file, and yield the variants of each by its ID. Raises `ExecutorError`.

    The file is deleted even if the command is killed. The images are exported by ID, so a concurrent build cannot change
    what is uploaded.
    """
    names = ", ".join(image.name for image in images)

    def save(api: Any) -> None:
        url, query = (
            f"{api.base_url}/v{api.api_version}/images/get",
            {"names": [*dict.fromkeys(it.id for it in images)]},
        )
        with api.get(url, params=query, stream=True, timeout=EXPORT_TIMEOUT_S) as response:
            if not response.ok:
                raise ExecutorError(f"the Docker Engine refused to export image {names}: {response.text.strip()}")
            for chunk in response.iter_content(EXPORT_CHUNK_BYTES):
                with explain_export_errors(names):  # Do not report a full disk as a failure of the engine.
                    file.write(chunk)

    with ExitStack() as stack:
        with explain_export_errors(names):
            file = stack.enter_context(tempfile.TemporaryFile(prefix="swarm-image-"))
            _connect_engine().ask(save, failing_is_final=True)
            file.seek(0)
            archive = stack.enter_context(tarfile.open(fileobj=file, mode="r:"))
            variants = {image.id: list_variants(archive, image) for image in images}
        yield variants


@contextmanager
def export_image(image: LocalImage) -> Iterator[ImageArchive]:
    """Export the first variant of one image, as `export_images` does."""
    with export_images([image]) as variants:
        yield variants[image.id][0]


@contextmanager
def explain_export_errors(names: str) -> Iterator[None]:
    """Turn the errors of writing or reading an archive into `ExecutorError`."""
    try:
        yield
    except OSError as error:
        raise ExecutorError(f"cannot export image {names} to {tempfile.gettempdir()}: {error}") from None
    except (tarfile.TarError, EOFError, KeyError, ValueError) as error:
        raise ExecutorError(f"the engine's export of image {names} is incomplete or damaged: {error}") from None
