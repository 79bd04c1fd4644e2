"""What this node knows of the images that it can give to others. One small file, written as a whole.

The engine has the images themselves, each under a name that never moves: `swarm.invalid/app:a24f78d5b400`. An image
without that name was deleted by somebody, and is no longer offered.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from attrs import asdict, evolve, field, frozen

from swarm.model.image import KEPT_HOST, kept_name, with_tag
from swarm.ports.storage import disk

KEPT_PATTERN = f"{KEPT_HOST}/*"


@frozen
class KnownImage:
    """An image that this machine's engine has whole, and that other nodes can get."""

    digest: str
    name: str
    """As a user typed it first, with its tag. The same image may have more names."""
    id: str
    """In this engine. Another engine may have another one."""
    size_bytes: int
    """Of its compressed layers."""
    layers: Mapping[str, int] = field(factory=dict)
    """Digest to size of what the engine has pushed, and will push again."""
    is_brought: bool = False
    """Swarm brought it here. Everything else on this machine belongs to people."""
    used_at: float = 0.0
    """When it came, or was last wanted, in seconds since 1970."""
    manifests: Mapping[str, str] = field(factory=dict)
    """Its own and those below it, by digest. An engine may write others for the same content."""
    made: str = ""
    """Digest of the manifest under which this engine pushes it, if it compresses layers in another way than the one that built
    the image."""

    @property
    def kept_name(self) -> str:
        """Its name that never moves."""
        return kept_name(f"{self.name}@{self.digest}")


class Record:
    """The known images by digest."""

    def __init__(self, path: Path) -> None:
        self._path = str(path)
        self._images: dict[str, KnownImage] = {}
        if path.exists():
            try:
                found = json.loads(disk.read_bytes(self._path))
                self._images = {one["digest"]: KnownImage(**one) for one in found}
            except (ValueError, TypeError, KeyError):
                self._images = {}  # it can be learned again

    @property
    def images(self) -> Mapping[str, KnownImage]:
        """All of them. A live view."""
        return self._images

    def find(self, digest: str) -> KnownImage | None:
        """The image with this digest, or pushed with it."""
        found = self._images.get(digest)
        return found or next((one for one in self._images.values() if digest and one.made == digest), None)

    def put(self, image: KnownImage) -> None:
        """Add an image, or renew what is known of it. One that a person built here stays theirs."""
        self.put_all([image])

    def put_all(self, images: Iterable[KnownImage]) -> None:
        """The same for several, with one write."""
        for image in images:
            known = self._images.get(image.digest, image)
            is_brought = known.is_brought and image.is_brought
            self._images[image.digest] = evolve(image, name=known.name, is_brought=is_brought)
        self._save()

    def drop(self, digest: str) -> None:
        if self._images.pop(digest, None) is not None:
            self._save()

    def keep_only(self, names: Mapping[str, str]) -> None:
        """Forget images that the engine no longer has. `names` are its names that never move."""
        gone = [digest for digest, image in self._images.items() if with_tag(image.kept_name) not in names]
        for digest in gone:
            del self._images[digest]
        if gone:
            self._save()

    def layer_size(self, digest: str) -> int | None:
        """The size of a layer that the engine has pushed for one of the images; None for others."""
        return next((one.layers[digest] for one in self._images.values() if digest in one.layers), None)

    def _save(self) -> None:
        written: list[dict[str, Any]] = [asdict(one) for one in self._images.values()]
        with suppress(OSError):  # a full disk: the next change writes it, and until then memory has it
            disk.replace_bytes(self._path, json.dumps(written).encode())
