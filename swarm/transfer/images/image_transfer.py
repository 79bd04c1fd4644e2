"""Shares the local engine's images with other nodes, and fetches theirs into it.

Each engine pushes to and pulls from the loopback registry of its own node, and the nodes exchange blobs. The engine knows which
layers it already has, so only missing layers are transferred, and nothing here reads the engine's files.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import Any
from weakref import WeakValueDictionary

import trio
from attrs import evolve

from swarm.http.docker_client import EngineError
from swarm.model.image import (
    add_default_tag,
    is_imported_name,
    is_locally_built,
    is_no_space_error,
    list_registry_digests,
)
from swarm.model.specs import Platform, SharedName
from swarm.model.tag_times import find_tag_time
from swarm.model.text.quantities import format_size
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.ports.storage.image_blobs import Blob, BlobError, BlobStore
from swarm.runtime.scope import run_shielded
from swarm.transfer.engine import LocalEngine, LoopbackRegistryLogin
from swarm.transfer.images.blob_exchange import BLOB_WAIT_TIMEOUT_S, BlobExchange, BlobSources, ImageRecompressed
from swarm.transfer.images.catalog import IMMUTABLE_NAME_PATTERN, CatalogEntry, ImageCatalog
from swarm.transfer.images.oci_archive import stream_oci_archive
from swarm.transfer.images.own_tags import OwnTags
from swarm.transfer.messages import FetchImage, ImageProvenance, UnusedImage
from swarm.transfer.service import OnProgress, ignore_progress

LOOPBACK_REPOSITORY = "images"
"""The repository of every image in the loopback registry. An engine tracks pushed layers per repository, so a single repository
lets images share layers."""
PUSH_TAG_BYTES = 8


class ImageNotFound(Exception):
    """The local engine does not have the image."""


class ImageTransfer:
    """Moves images between the local engine and other nodes. Background work runs in `nursery`."""

    def __init__(
        self,
        engine: LocalEngine,
        blobs: BlobStore,
        catalog: ImageCatalog,
        login: LoopbackRegistryLogin,
        clock: Clock,
        entropy: Entropy,
        nursery: trio.Nursery,
        own_tags: OwnTags | None = None,
    ) -> None:
        self._engine = engine
        self._blobs = blobs
        self._catalog = catalog
        self._login = login
        self._repository = f"{login.address}/{LOOPBACK_REPOSITORY}"
        self._clock = clock
        self._entropy = entropy
        self._nursery = nursery
        self._own_tags = own_tags or OwnTags()
        self.exchange: BlobExchange
        """The blob exchange with other nodes, which must be assigned before first use. It is not a constructor
        parameter because it calls back into `regenerate_blob`.
        """
        self.pushed_digests: dict[str, str] = {}
        """Maps the tag of a push to its manifest digest. The loopback registry fills it in."""
        self._sources: dict[str, BlobSources] = {}
        """Maps the digest of each blob that an image pull may request to the nodes that have the blob."""
        self._regenerating: dict[str, trio.Event] = {}
        """The blobs that the engine is regenerating for other nodes, by digest. Each blob's event is set when the
        engine's push has ended.
        """
        self._push_lock = trio.Lock()
        self._pull_locks: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()
        self._image_directories: tuple[str, ...] = ()

    @property
    def has_work(self) -> bool:
        """Whether a push is running or any blobs are cached."""
        return self._push_lock.locked() or not self._blobs.is_empty

    # --- sending ---------------------------------------------------------------------------------------------------
    async def share(self, name: str, on_progress: OnProgress, image_id: str = "") -> CatalogEntry:
        """Make a local image available to other nodes: the one with `image_id`, or else the one with this name. Raises
        `ImageNotFound` or `EngineError`.
        """
        description = await self._inspect_image(image_id or name)
        id, shared_name = str(description["Id"]), SharedName(add_default_tag(name), self._clock.now())
        if not image_id or description.get("RepoTags"):
            return await self.share_image(id, shared_name, on_progress)
        # The engine refuses to remove an image's last tag while a container uses the image, so the tag of the push must
        # not be the only one until the image has its immutable name.
        tag = f"held-{id.rpartition(':')[2]}"
        await self._tag(id, self._repository, tag)
        entry = await self.share_image(id, shared_name, on_progress)
        await self._engine.untag(f"{self._repository}:{tag}")
        return entry

    async def share_image(
        self, image_id: str, name: SharedName, on_progress: OnProgress = ignore_progress
    ) -> CatalogEntry:
        """Make the image with this ID available to other nodes under `name`. Raises `EngineError`."""
        entry = await self._find_shared_image(image_id)
        if entry is None:  # images are immutable, so there is nothing to push for a known one
            digest = await self._push_image(image_id, on_progress)
            manifests = await self._read_manifests(digest)
            layers, platform = map_blob_sizes(manifests), await self._find_platform(image_id, manifests)
            entry = CatalogEntry(
                digest, name.name, image_id, sum(layers.values()), layers, manifests=manifests, platform=platform
            )
            await self._assign_immutable_name(entry)
            self._catalog.put(evolve(entry, names=(name,)))
        elif not name.is_uploaded and name.name != entry.name and not is_imported_name(entry.name):
            return entry  # another tag in the engine does not rename the image
        return self._catalog.add_name(entry.digest, name)

    async def import_image(self, digest: str, tag: str) -> str:
        """Pull an image whose manifest is cached, and give it `tag` as its only new name. Return the image's ID."""
        async with self._get_pull_lock(digest):
            try:
                image_id = await self._pull_image(digest, {}, ignore_progress)
                await self._tag(image_id, *tag.rsplit(":", 1))
            finally:
                await run_shielded(partial(self._engine.untag, f"{self._repository}@{digest}"))
        return image_id

    def _get_pull_lock(self, digest: str) -> trio.Lock:
        """Return the lock that serializes pulls of this image. They share a temporary name, which each removes at its end."""
        return self._pull_locks.setdefault(digest, trio.Lock())

    async def _tag(self, image_id: str, repository: str, tag: str) -> None:
        description = await self._engine.inspect_image(image_id)
        await self._engine.tag(image_id, repository, tag)
        self._own_tags.record(image_id, find_tag_time(description) if description else 0.0, self._clock.now())

    async def _assign_immutable_name(self, entry: CatalogEntry) -> None:
        """Tag an image with its immutable name. That name holds only a part of the digest, so a crafted image could
        collide with another one. Raise `EngineError` rather than move the name.
        """
        for other in self._catalog.entries.values():
            if other.digest != entry.digest and other.immutable_name == entry.immutable_name:
                raise EngineError(f"the name {entry.immutable_name} already belongs to another image")
        await self._tag(entry.id, *entry.immutable_name.rsplit(":", 1))

    async def _find_platform(self, image_id: str, manifests: Mapping[str, str]) -> Platform:
        """Return the platform of an image, or an empty platform if its index lists several."""
        children = [child for text in manifests.values() for child in json.loads(text).get("manifests") or ()]
        if sum(child.get("platform", {}).get("os") != "unknown" for child in children) > 1:
            return Platform()
        description = await self._engine.inspect_image(image_id) or {}
        return Platform(str(description.get("Architecture") or ""), str(description.get("Os") or ""))

    async def _inspect_image(self, name: str) -> dict[str, Any]:
        description = await self._engine.inspect_image(name)
        if description is None:
            raise ImageNotFound(f"this machine's engine has no image {name}")
        return description

    async def _find_shared_image(self, image_id: str) -> CatalogEntry | None:
        """Return the entry for an image ID if other nodes can already fetch that image, or else None."""
        names = await self._engine.list_image_names(IMMUTABLE_NAME_PATTERN)
        for entry in self._catalog.entries.values():
            if entry.id == image_id and names.get(entry.immutable_name) == image_id:
                return entry
        return None

    async def find_provenance(self, name: str) -> ImageProvenance:
        """Return where a local image came from. Raises `ImageNotFound` or `EngineError`."""
        description = await self._inspect_image(name)
        shared = await self._find_shared_image(str(description["Id"]))
        tagged_at = find_tag_time(description, await self._engine.list_tag_events(self._clock.now()))
        user_at = self._own_tags.find_user_time(str(description["Id"]), tagged_at)
        return ImageProvenance(
            is_locally_built(name, description),
            list_registry_digests(description),
            shared.digest if shared else "",
            self._clock.now() - user_at if user_at else None,
        )

    async def _push_image(self, image_id: str, on_progress: OnProgress) -> str:
        """Push an image to the loopback registry, and return its manifest digest.

        The temporary tag is unique to this push and is set by image ID, so a concurrent build cannot change what is pushed.
        """
        tag = self._entropy.bytes(PUSH_TAG_BYTES).hex()
        async with self._push_lock:
            await self._tag(image_id, self._repository, tag)
            reported_digest = ""
            progress: dict[str, tuple[int, int]] = {}
            try:
                async with aclosing(self._engine.push(self._repository, tag, self._login)) as messages:
                    async for message in messages:
                        reported_digest = str((message.get("aux") or {}).get("Digest") or reported_digest)
                        _report_progress(message, progress, on_progress, "reading")
            finally:
                await run_shielded(partial(self._engine.untag, f"{self._repository}:{tag}"))
        # If an index is incomplete, the engine pushes one platform without the tag, and only reports its digest.
        return self.pushed_digests.pop(tag, "") or reported_digest

    async def _read_manifests(self, digest: str) -> dict[str, str]:
        """Return a manifest and its child manifests by digest, leaving out any that are not cached."""
        blob = self._blobs.find(digest)
        if blob is None:
            return {}
        text = (await blob.read_all()).decode()
        manifests = {digest: text}
        for child in json.loads(text).get("manifests") or ():
            manifests.update(await self._read_manifests(str(child["digest"])))
        return manifests

    def find_skippable_layer(self, digest: str) -> int | None:
        """Return the size of a layer that the engine does not need to push, because the layer can be regenerated on
        demand. Return None for any other layer.
        """
        return None if digest in self._regenerating else self._catalog.find_layer_size(digest)

    async def regenerate_blob(self, image: str, digest: str) -> bool | str:
        """Make the engine push a blob again after it was evicted from the cache. See `RegenerateBlob` for the result."""
        entry = self._catalog.find(image)
        if entry is None:
            return False
        if digest in entry.manifests:
            self._blobs.add(entry.manifests[digest].encode())
            return True
        finished = self._regenerating.get(digest)
        if finished is None:
            finished = self._regenerating[digest] = trio.Event()
            self._nursery.start_soon(self._push_to_regenerate_blob, entry, digest, finished)
        with trio.move_on_after(BLOB_WAIT_TIMEOUT_S):
            await finished.wait()
        if digest in self._regenerating or self._blobs.find(digest) is not None:
            return True
        # The push ended without producing the blob, but it may have recorded another manifest for the image.
        entry = self._catalog.find(image)
        return entry.local_digest if entry is not None and entry.local_digest != image else False

    async def _push_to_regenerate_blob(self, entry: CatalogEntry, digest: str, finished: trio.Event) -> None:
        try:
            local_digest = await self._push_image(entry.id, ignore_progress)
            if self._blobs.find(digest) is None:
                # The engine compressed the layers differently. The result is usable only if it is still the same image.
                manifests = await self._read_manifests(local_digest)
                if collect_config_digests(manifests) & collect_config_digests(entry.manifests):
                    merged = {**entry.manifests, **manifests}
                    self._catalog.put(evolve(entry, local_digest=local_digest, manifests=merged))
                else:
                    self._catalog.drop(entry.digest)
        except EngineError:
            if await self._is_image_deleted(entry):
                self._catalog.drop(entry.digest)
        finally:
            del self._regenerating[digest]
            finished.set()

    async def _is_image_deleted(self, entry: CatalogEntry) -> bool:
        try:
            return await self._engine.inspect_image(entry.immutable_name) is None
        except EngineError:
            return False

    # --- receiving -------------------------------------------------------------------------------------------------
    async def fetch(self, request: FetchImage, on_progress: OnProgress) -> CatalogEntry:
        """Fetch an image from other nodes into the local engine. Raises `BlobError`, which is retryable, or `EngineError`."""
        async with self._get_pull_lock(request.image.partition("@")[2]):
            return await self._fetch_if_missing(request, on_progress)

    async def _fetch_if_missing(self, request: FetchImage, on_progress: OnProgress) -> CatalogEntry:
        name, _, digest = request.image.partition("@")
        entry = self._catalog.find(digest)
        if entry is not None and await self._engine.inspect_image(entry.immutable_name) is not None:
            if request.assigns_name:
                await self._tag_with_user_name(entry.id, add_default_tag(name))
            return entry
        sources, local_digest = BlobSources(digest, request.holders, request.own_address), ""
        layers = await self._fetch_manifests(digest, sources)
        manifests = await self._read_manifests(digest)
        try:
            id = await self._pull_image(digest, layers, on_progress)
        except ImageRecompressed as redirect:
            # The holder is not trusted: its manifest must share a configuration with the one that was requested.
            local_digest = redirect.digest
            layers = await self._fetch_manifests(local_digest, evolve(sources, image=local_digest))
            substitutes = await self._read_manifests(local_digest)
            if not collect_config_digests(substitutes) & collect_config_digests(manifests):
                raise BlobError(
                    f"the substitute {local_digest} offered by another node does not match the requested image"
                ) from None
            manifests |= substitutes
            id = await self._pull_image(local_digest, layers, on_progress)
        return await self._record_pulled_image(request, id, local_digest, manifests, layers)

    async def install(
        self,
        image: str,
        cached_digest: str,
        manifests: Mapping[str, str],
        layers: Mapping[str, int],
        names: tuple[SharedName, ...],
    ) -> None:
        """Pull the manifest `cached_digest`, whose blobs are all cached, and serve it as `image`, which is `NAME@DIGEST`.

        The engine does not get NAME as a tag, because only the leader knows whether that is allowed. Raises `EngineError`.
        """
        local_digest = "" if image.endswith(cached_digest) else cached_digest
        request = FetchImage(image, (), "", assigns_name=False, names=names)
        async with self._get_pull_lock(image.partition("@")[2]):
            id = await self._pull_image(cached_digest, layers, ignore_progress)
            await self._record_pulled_image(request, id, local_digest, manifests, layers)

    async def _record_pulled_image(
        self, request: FetchImage, id: str, local_digest: str, manifests: Mapping[str, str], layers: Mapping[str, int]
    ) -> CatalogEntry:
        """Name an image that the engine has pulled from the loopback registry, and add it to the catalog."""
        name, _, digest = request.image.partition("@")
        size, now = sum(layers.values()), self._clock.now()
        entry = CatalogEntry(digest, add_default_tag(name), id, size, layers, True, now, manifests, local_digest)
        entry = evolve(entry, platform=await self._find_platform(id, manifests), names=request.names)
        await self._assign_immutable_name(entry)
        if request.assigns_name:
            await self._tag_with_user_name(id, entry.name)
        await self._engine.untag(f"{self._repository}@{local_digest or digest}")
        self._catalog.put(entry)
        return entry

    async def _pull_image(self, digest: str, layers: Mapping[str, int], on_progress: OnProgress) -> str:
        """Pull an image from the loopback registry, and return its image ID. The image's manifest must already be cached."""
        progress: dict[str, tuple[int, int]] = {}
        name, manifests = f"{self._repository}@{digest}", await self._read_manifests(digest)
        with self._blobs.pin([*manifests, *map_blob_sizes(manifests)]):
            try:
                async with aclosing(self._engine.pull(self._repository, digest, self._login)) as messages:
                    async for message in messages:
                        _report_progress(message, progress, on_progress, "fetching")
            except EngineError as error:
                self._raise_download_error(layers)
                if is_no_space_error(str(error)) and self._blobs.make_room():
                    return await self._pull_image(digest, layers, on_progress)  # ends once nothing more can be freed
                raise
            # An image that lacks blobs still runs, so a failure to add them must not keep a task from starting.
            with suppress(EngineError, BlobError):
                if digest in manifests and not await self._engine.is_image_complete(name):
                    on_progress("fetching the base layers")
                    await self._load_skipped_layers(digest, manifests, layers)
        description = await self._engine.inspect_image(name)
        if description is None:
            raise EngineError("the image was removed from the engine during the pull")
        # The containerd store counts a pull as a tag.
        self._own_tags.record(str(description["Id"]), 0.0, self._clock.now())
        return str(description["Id"])

    async def _load_skipped_layers(self, digest: str, manifests: Mapping[str, str], layers: Iterable[str]) -> None:
        """Give the engine the blobs that it skipped in a pull. `layers` lists the blobs that other nodes can provide.

        The containerd store skips a layer that it has already unpacked, even from a blob with another digest. The
        image then runs, but cannot be pushed, so this node could not share it. A load stores every blob. Raises
        `EngineError` or `BlobError`.
        """

        async def download(layer: str) -> None:
            with suppress(BlobError):
                if blob := await self.get_blob(layer):
                    await blob.wait_until_complete()

        async with trio.open_nursery() as nursery:
            for layer in layers:
                nursery.start_soon(download, layer)
        name, contents = f"{self._repository}@{digest}", map_blob_sizes(manifests)
        async with aclosing(stream_oci_archive(self._blobs, name, digest, manifests, contents)) as archive:
            await self._engine.load(archive)

    async def _fetch_manifests(self, digest: str, sources: BlobSources) -> dict[str, int]:
        """Fetch a manifest and its children, and record where their blobs can be found. Return the blob sizes by digest."""
        self._sources[digest] = sources
        blob = await self.get_blob(digest)
        assert blob is not None, "the manifest must have recorded sources"
        manifest = json.loads(await blob.read_all())
        sizes = {str(descriptor["digest"]): int(descriptor["size"]) for descriptor in _list_descriptors(manifest)}
        self._sources.update(dict.fromkeys(sizes, sources))
        for child in manifest.get("manifests") or ():
            with suppress(BlobError):  # an index may list platforms that the holder does not have either
                sizes.update(await self._fetch_manifests(str(child["digest"]), sources))
        return sizes

    async def get_blob(self, digest: str) -> Blob | None:
        """Return a cached blob, or start its download and return it once its size is known.

        Return None if the blob is neither cached nor part of an image being fetched. Raises `BlobError`.
        """
        blob = self._blobs.find(digest)
        if blob is None:
            sources = self._sources.get(digest)
            if sources is None:
                return None
            blob = self._blobs.new(digest)
            self._nursery.start_soon(self.exchange.download, blob, sources)
        await blob.wait_for_size()
        return blob

    def _raise_download_error(self, layers: Mapping[str, int]) -> None:
        """Raise the error of a failed layer download, if there is one. It is more specific than the engine's pull error."""
        for digest in layers:
            error = self._blobs.get_error(digest)
            if isinstance(error, ImageRecompressed):
                raise error
            if error is not None:
                received = sum(self._blobs.get_received_bytes(layer) for layer in layers)
                prefix = (
                    f"received {format_size(received)} of {format_size(sum(layers.values()))}; " if received else ""
                )
                raise type(error)(f"{prefix}{error}")

    async def _tag_with_user_name(self, image_id: str, name: str) -> None:
        """Tag a fetched image with the name that the user gave it. Do nothing if the name already belongs to an image
        that was built, loaded or pulled on this host.
        """
        current = await self._engine.inspect_image(name)
        if current is not None:
            # An immutable name proves nothing: an image that was built here also gets one when it is shared.
            entries = [entry for entry in self._catalog.entries.values() if entry.id == current["Id"]]
            if not entries or not all(entry.is_fetched for entry in entries):
                return
        await self._tag(image_id, *name.rsplit(":", 1))

    # --- listing and garbage collection ----------------------------------------------------------------------------
    async def list_images(self) -> list[CatalogEntry]:
        """Drop the entries of images that the engine no longer has, and return the rest. Raises `EngineError`."""
        # The listing can take seconds, and need not include an image that is shared or fetched in the meantime.
        if digests := {entry.digest for entry in self._catalog.entries.values()}:
            self._catalog.remove_missing_images(await self._engine.list_image_names(IMMUTABLE_NAME_PATTERN), digests)
        return [*self._catalog.entries.values()]

    async def release(self, digest: str) -> bool:
        """Stop serving an image. Return False if a container needs it.

        A fetched image is removed. An image that was built here loses only its immutable name, so it is removed only if it has
        no other name.
        """
        entry = self._catalog.find(digest)
        if entry is None:
            return True
        if await self._engine.is_image_used(entry.id):
            return False
        if entry.is_fetched:
            image = await self._engine.inspect_image(entry.name)
            if image is not None and image["Id"] == entry.id:
                await self._engine.remove_image(entry.name)
        if not await self._engine.remove_image(entry.immutable_name):
            return False
        self._catalog.drop(digest)
        return True

    def mark_images_used(self, digests: Sequence[str]) -> None:
        """Record that these images are needed now."""
        now = self._clock.now()
        self._catalog.put_all(
            [evolve(entry, used_at=now) for entry in map(self._catalog.find, digests) if entry is not None]
        )

    async def list_unused_local_images(self) -> list[UnusedImage]:
        """Return all local images that no container uses and that are not being pushed."""
        return await self._engine.list_unused_images(self._login.address)

    async def find_image_directories(self) -> tuple[str, ...]:
        """Return the directories in which the engine stores its images. The answer is cached."""
        if not self._image_directories:
            self._image_directories = await self._engine.find_image_directories()
        return self._image_directories


def map_blob_sizes(manifests: Mapping[str, str]) -> dict[str, int]:
    """Return the sizes of all layers and configurations, by digest."""
    descriptors = [descriptor for text in manifests.values() for descriptor in _list_descriptors(json.loads(text))]
    return {str(descriptor["digest"]): int(descriptor["size"]) for descriptor in descriptors}


def collect_config_digests(manifests: Mapping[str, str]) -> set[str]:
    """Return the digests of the image configurations.

    A configuration lists the digests of the uncompressed layers, so two manifests with the same configuration describe
    the same image.
    """
    return {str(config["digest"]) for text in manifests.values() if (config := json.loads(text).get("config"))}


def _list_descriptors(manifest: dict[str, Any]) -> list[dict[str, Any]]:
    config = manifest.get("config")
    return [*(manifest.get("layers") or ()), *([config] if config else [])]


def _report_progress(
    message: dict[str, Any], progress: dict[str, tuple[int, int]], on_progress: OnProgress, verb: str
) -> None:
    """Update the per-layer `progress` from one of the engine's progress messages, and report the total, such as
    `fetching: 12 MiB of 30 MiB`.
    """
    detail = message.get("progressDetail") or {}
    if message.get("status") in ("Pushing", "Downloading") and detail.get("total"):
        progress[str(message.get("id"))] = int(detail.get("current") or 0), int(detail["total"])
        done, total = sum(done for done, _ in progress.values()), sum(total for _, total in progress.values())
        on_progress(f"{verb}: {format_size(min(done, total))} of {format_size(total)}")
