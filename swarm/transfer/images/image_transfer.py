"""Offers images of this machine's engine to other nodes, and brings theirs into it.

Each engine pushes to its own node and pulls from its own node. An engine knows best which layers it has, so only missing
ones travel, and nothing here reads an engine's files.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import Any

import trio
from attrs import evolve

from swarm.model.image import with_tag
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.ports.storage.blobs import Blob, BlobBroken, Blobs, megabytes
from swarm.runtime.scope import to_the_end
from swarm.transfer.engine import EngineError, LocalEngine, Login, UnusedImage
from swarm.transfer.images.blob_exchange import BEGIN_S, Peers, Remade, Wanted
from swarm.transfer.images.catalog import KEPT_PATTERN, KnownImage, Record

REPOSITORY = "images"
"""The name of every image in the loopback registry. An engine remembers by repository what it has pushed, so with one for all,
images share their layers."""
TAG_BYTES = 8
Say = Callable[[str], None]
"""Takes the progress in words."""


class NotHere(Exception):
    """This machine's engine does not have the image."""


class Transfer:
    """Moves images between this engine and the other nodes. Jobs run in `nursery`."""

    def __init__(
        self,
        engine: LocalEngine,
        blobs: Blobs,
        record: Record,
        login: Login,
        clock: Clock,
        entropy: Entropy,
        nursery: trio.Nursery,
    ) -> None:
        self._engine = engine
        self._blobs = blobs
        self.record = record
        self._login = login
        self._clock = clock
        self._entropy = entropy
        self._nursery = nursery
        self.peers: Peers
        """Set before the first call."""
        self.pushed: dict[str, str] = {}
        """Tag of a push -> digest of the manifest, as the registry got it."""
        self._wanted: dict[str, Wanted] = {}
        """Digest of a blob -> the image that needs it."""
        self._needed: dict[str, trio.Event] = {}
        """Digest of a blob that other nodes wait for -> set when the engine has been asked for it."""
        self._pushing = trio.Lock()
        self._disk = ""

    # --- giving ----------------------------------------------------------------------------------------------------
    async def offer(self, name: str, say: Say) -> KnownImage:
        """Make an image of this engine available to other nodes. Raises `NotHere` and `EngineError`."""
        found = await self._inspect(name)
        id = str(found["Id"])
        known = await self._offered(id)
        if known is not None:
            return known
        digest = await self._push(id, say)
        manifests = await self._manifests_of(digest)
        layers, now = _layers(manifests), self._clock.now()
        image = KnownImage(digest, with_tag(name), id, sum(layers.values()), layers, used_at=now, manifests=manifests)
        await self._engine.tag(id, *image.kept_name.rsplit(":", 1))
        self.record.put(image)
        return image

    async def _inspect(self, name: str) -> dict[str, Any]:
        found = await self._engine.inspect(name)
        if found is None:
            raise NotHere(f"this machine's engine has no image {name}")
        return found

    async def _offered(self, id: str) -> KnownImage | None:
        """The image with this id in the engine, if other nodes can get it already. An image never changes."""
        names = await self._engine.names(KEPT_PATTERN)
        for known in self.record.images.values():
            if known.id == id and names.get(known.kept_name) == id:
                return known
        return None

    async def origin(self, name: str) -> tuple[bool | None, tuple[str, ...], KnownImage | None]:
        """Whether an image was built on this machine, its digests in registries, and the image if it was offered already.
        None if the engine does not tell.

        Raises `NotHere`.
        """
        found = await self._inspect(name)
        digests = tuple([str(each).rpartition("@")[2] for each in found.get("RepoDigests") or ()])
        offered = await self._offered(str(found["Id"]))
        if not digests or (found.get("Identity") or {}).get("Build"):
            return True, digests, offered
        # With the containerd store, every image has a digest, and it is the id. Older engines say no more.
        is_unknown = found["Id"] in digests and "Identity" not in found
        return None if is_unknown else False, digests, offered

    async def _push(self, id: str, say: Say) -> str:
        """Have the engine push the image. Returns the digest of its manifest.

        The tag belongs to this push and names the image by its id, so a build at the same moment changes nothing.
        """
        repository, tag = f"{self._login.place}/{REPOSITORY}", self._entropy.bytes(TAG_BYTES).hex()
        async with self._pushing:
            await self._engine.tag(id, repository, tag)
            last = ""
            sent: dict[str, tuple[int, int]] = {}
            try:
                async with aclosing(self._engine.push(repository, tag, self._login)) as messages:
                    async for message in messages:
                        last = str((message.get("aux") or {}).get("Digest") or last)
                        _tell(message, sent, say, "reading")
            finally:
                await to_the_end(partial(self._engine.untag, f"{repository}:{tag}"))
        # Engines push one platform of an incomplete index without its tag, and tell the digest alone.
        return self.pushed.pop(tag, "") or last

    async def _manifests_of(self, digest: str) -> dict[str, str]:
        """A manifest and those below it by digest, as far as they are here."""
        blob = self._blobs.find(digest)
        if blob is None:
            return {}
        text = (await blob.content()).decode()
        found = {digest: text}
        for each in json.loads(text).get("manifests") or ():
            found.update(await self._manifests_of(str(each["digest"])))
        return found

    def pushed_before(self, digest: str) -> int | None:
        """The size of a layer that the engine need not push, since it can do so later; None for others."""
        return None if digest in self._needed else self.record.layer_size(digest)

    async def make_again(self, image: str, digest: str) -> bool | str:
        """Have the engine push a blob once more, since its file is gone. See `Peers`."""
        known = self.record.find(image)
        if known is None:
            return False
        if digest in known.manifests:
            self._blobs.add(known.manifests[digest].encode())
            return True
        asked = self._needed.get(digest)
        if asked is None:
            asked = self._needed[digest] = trio.Event()
            self._nursery.start_soon(self._write_again, known, digest, asked)
        with trio.move_on_after(BEGIN_S):
            await asked.wait()
        if digest in self._needed or self._blobs.find(digest) is not None:
            return True
        known = self.record.find(image)
        return known.made if known is not None and known.made != image else False

    async def _write_again(self, known: KnownImage, digest: str, asked: trio.Event) -> None:
        try:
            made = await self._push(known.id, lambda text: None)
            if self._blobs.find(digest) is None:
                manifests = await self._manifests_of(made)
                if _configs(manifests) & _configs(known.manifests):
                    self.record.put(evolve(known, made=made, manifests={**known.manifests, **manifests}))
                else:
                    self.record.drop(known.digest)
        except EngineError:
            if await self._is_gone(known):
                self.record.drop(known.digest)
        finally:
            del self._needed[digest]
            asked.set()

    async def _is_gone(self, known: KnownImage) -> bool:
        try:
            return await self._engine.inspect(known.kept_name) is None
        except EngineError:
            return False

    # --- getting ---------------------------------------------------------------------------------------------------
    async def bring(
        self, image: str, holders: Sequence[str], me: str, say: Say, *, assigns_name: bool = True
    ) -> KnownImage:
        """Bring an image, which is named with its digest, from other nodes into this engine.

        Without `assigns_name`, the engine gets only the image's kept name. Raises `BlobBroken`, when trying again
        later helps, and `EngineError`.
        """
        name, _, digest = image.partition("@")
        known = self.record.find(digest)
        if known is not None and await self._engine.inspect(known.kept_name) is not None:
            if assigns_name:
                await self._assign_name(known.id, with_tag(name))
            return known
        wanted, made = Wanted(digest, holders, me), ""
        layers = await self._prepare(digest, wanted)
        manifests = await self._manifests_of(digest)
        try:
            id = await self._pull(digest, layers, say)
        except Remade as left:
            made = left.digest
            layers = await self._prepare(made, evolve(wanted, image=made))
            others = await self._manifests_of(made)
            if not _configs(others) & _configs(manifests):
                raise BlobBroken(f"{made} is another image") from None
            manifests |= others
            id = await self._pull(made, layers, say)
        size, now = sum(layers.values()), self._clock.now()
        brought = KnownImage(digest, with_tag(name), id, size, layers, True, now, manifests, made)
        await self._engine.tag(id, *brought.kept_name.rsplit(":", 1))
        if assigns_name:
            await self._assign_name(id, brought.name)
        await self._engine.untag(f"{self._login.place}/{REPOSITORY}@{made or digest}")
        self.record.put(brought)
        return brought

    async def _pull(self, digest: str, layers: Mapping[str, int], say: Say) -> str:
        """Have the engine pull an image whose manifest is here. Returns its id there."""
        repository = f"{self._login.place}/{REPOSITORY}"
        came: dict[str, tuple[int, int]] = {}
        try:
            async with aclosing(self._engine.pull(repository, digest, self._login)) as messages:
                async for message in messages:
                    _tell(message, came, say, "fetching")
        except EngineError:
            self._blame(layers)
            raise
        found = await self._engine.inspect(f"{repository}@{digest}")
        if found is None:
            raise EngineError("the engine has lost the image while it was pulled")
        return str(found["Id"])

    async def _prepare(self, digest: str, wanted: Wanted) -> dict[str, int]:
        """Get the manifests, and note which nodes have the layers. Returns the layers' sizes."""
        self._wanted[digest] = wanted
        blob = await self.get(digest)
        assert blob is not None, "it was just noted where it is"
        manifest = json.loads(await blob.content())
        found = {str(each["digest"]): int(each["size"]) for each in _parts(manifest)}
        self._wanted.update(dict.fromkeys(found, wanted))
        for each in manifest.get("manifests") or ():
            with suppress(BlobBroken):  # of another platform, which the sender does not have either
                found.update(await self._prepare(str(each["digest"]), wanted))
        return found

    async def get(self, digest: str) -> Blob | None:
        """A blob that is here, or on its way from another node; None when no image is known that needs it. Raises
        `BlobBroken`."""
        blob = self._blobs.find(digest)
        if blob is None:
            wanted = self._wanted.get(digest)
            if wanted is None:
                return None
            blob = self._blobs.new(digest)
            self._nursery.start_soon(self.peers.fill, blob, wanted)
        await blob.begun()
        return blob

    def _blame(self, layers: Mapping[str, int]) -> None:
        """Raise what is known of a failed pull. The engine's own error says less."""
        for digest in layers:
            error = self._blobs.error_of(digest)
            if isinstance(error, Remade):
                raise error
            if error is not None:
                have = sum(self._blobs.bytes_of(each) for each in layers)
                arrived = f"{megabytes(have)} of {megabytes(sum(layers.values()))} are here; " if have else ""
                raise type(error)(f"{arrived}{error}")

    async def _assign_name(self, id: str, name: str) -> None:
        """Give an image the name that its user typed, unless an image that was built, loaded or pulled here has it."""
        holder = await self._engine.inspect(name)
        if holder is not None:
            # A kept name proves nothing: an image that was built here gets one when it is offered.
            records = [known for known in self.record.images.values() if known.id == holder["Id"]]
            if not records or not all(known.is_brought for known in records):
                return
        await self._engine.tag(id, *name.rsplit(":", 1))

    @property
    def has_work(self) -> bool:
        """Whether layers are here, or on their way."""
        return self._pushing.locked() or not self._blobs.is_empty

    # --- keeping ---------------------------------------------------------------------------------------------------
    async def held(self) -> list[KnownImage]:
        """The images that the engine still has. Raises `EngineError`."""
        if self.record.images:
            self.record.keep_only(await self._engine.names(KEPT_PATTERN))
        return [*self.record.images.values()]

    async def forget(self, digest: str) -> bool:
        """Delete an image that swarm brought here. One that was built here loses only swarm's name, and is deleted if it has
        no other. False if a container needs it."""
        known = self.record.find(digest)
        if known is None:
            return True
        if await self._engine.is_used(known.id):
            return False
        if known.is_brought:
            named = await self._engine.inspect(known.name)
            if named is not None and named["Id"] == known.id:
                await self._engine.remove(known.name)
        if not await self._engine.remove(known.kept_name):
            return False
        self.record.drop(digest)
        return True

    def used(self, digests: Sequence[str]) -> None:
        """These images are needed now."""
        now = self._clock.now()
        self.record.put_all([evolve(one, used_at=now) for one in map(self.record.find, digests) if one is not None])

    async def unused(self) -> list[UnusedImage]:
        return await self._engine.unused_images(self._login.place)

    async def disk(self) -> str:
        """The folder in which the engine keeps its images."""
        if not self._disk:
            self._disk = await self._engine.folder()
        return self._disk


def _layers(manifests: Mapping[str, str]) -> dict[str, int]:
    """The sizes of all layers and configurations, by digest."""
    parts = [part for text in manifests.values() for part in _parts(json.loads(text))]
    return {str(part["digest"]): int(part["size"]) for part in parts}


def _configs(manifests: Mapping[str, str]) -> set[str]:
    """The digests of the configurations. Each names its layers by what they unpack to, so images that share one are the same."""
    return {str(found["digest"]) for text in manifests.values() if (found := json.loads(text).get("config"))}


def _parts(manifest: dict[str, Any]) -> list[dict[str, Any]]:
    config = manifest.get("config")
    return [*(manifest.get("layers") or ()), *([config] if config else [])]


def _tell(message: dict[str, Any], parts: dict[str, tuple[int, int]], say: Say, verb: str) -> None:
    """Put the engine's progress into words: `fetching: 12 of 30 MB`."""
    detail = message.get("progressDetail") or {}
    if message.get("status") in ("Pushing", "Downloading") and detail.get("total"):
        parts[str(message.get("id"))] = int(detail.get("current") or 0), int(detail["total"])
        done, total = sum(done for done, _ in parts.values()), sum(total for _, total in parts.values())
        say(f"{verb}: {megabytes(min(done, total))} of {megabytes(total)}")
