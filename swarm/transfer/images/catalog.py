"""The catalog of the images that this node can serve to others. It is one small JSON file, rewritten on each change.

The images themselves are in the engine, each under an immutable name such as `swarm.invalid/app:a24f78d5b400`. If that name is
missing, somebody has deleted the image, and it is dropped from the catalog.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from attrs import asdict, evolve, field, frozen

from swarm.model.image import PINNED_IMAGE_HOST, add_default_tag, make_pinned_name
from swarm.ports.storage import disk
from swarm.transfer.messages import ImageSummary

IMMUTABLE_NAME_PATTERN = f"{PINNED_IMAGE_HOST}/*"

_JSON_KEY_BY_FIELD = {"is_fetched": "is_brought", "local_digest": "made"}
"""Maps a field name to its key in the JSON file, where the two differ. Released versions use these keys, so they must
not change.
"""
_FIELD_BY_JSON_KEY = {key: name for name, key in _JSON_KEY_BY_FIELD.items()}


@frozen
class CatalogEntry:
    """An image that is complete in the local engine, and that other nodes can fetch."""

    digest: str
    name: str
    """The name and tag under which the image was first shared. It may have other names too."""
    id: str
    """The image ID in the local engine. Another engine may assign a different one."""
    size_bytes: int
    """The total size of the compressed layers."""
    layers: Mapping[str, int] = field(factory=dict)
    """The size of each blob that the engine can regenerate by pushing the image, keyed by the blob's digest."""
    is_fetched: bool = False
    """Whether swarm fetched the image from another node. Any image that swarm did not fetch belongs to the host's users."""
    used_at: float = 0.0
    """The time at which the image arrived or was last needed, in seconds since the epoch."""
    manifests: Mapping[str, str] = field(factory=dict)
    """The image's manifest and its child manifests, by digest. They are saved because the engine may produce different
    manifests when it pushes the image again.
    """
    local_digest: str = ""
    """The manifest digest that the local engine produces for the image. Set only if the local engine compresses layers
    differently from the engine that built the image.
    """

    @property
    def immutable_name(self) -> str:
        """The `swarm.invalid/` name, which always refers to this image."""
        return make_pinned_name(f"{self.name}@{self.digest}")

    def summarize(self) -> ImageSummary:
        """Return the fields that the daemon needs."""
        # The size comes from a manifest, and msgpack cannot encode integers of more than 64 bits.
        size_bytes = max(0, min(self.size_bytes, 2**63 - 1))
        return ImageSummary(self.digest, self.name, self.id, size_bytes, self.is_fetched, self.used_at)


class ImageCatalog:
    """The catalog entries by digest, backed by a file."""

    def __init__(self, path: Path) -> None:
        self._path = str(path)
        self._entries: dict[str, CatalogEntry] = {}
        if path.exists():
            # A damaged file counts as empty: its images can be shared or fetched again.
            with suppress(ValueError, TypeError, LookupError):
                saved = json.loads(disk.read_bytes(self._path))
                entries = [
                    CatalogEntry(**{_FIELD_BY_JSON_KEY.get(key, key): fields[key] for key in fields})
                    for fields in saved
                ]
                self._entries = {entry.digest: entry for entry in entries}

    @property
    def entries(self) -> Mapping[str, CatalogEntry]:
        """A live view of all entries, by digest."""
        return self._entries

    def find(self, digest: str) -> CatalogEntry | None:
        """Return the entry whose digest or local digest matches, or None."""
        entry = self._entries.get(digest)
        return entry or next(
            (candidate for candidate in self._entries.values() if digest and candidate.local_digest == digest), None
        )

    def put(self, entry: CatalogEntry) -> None:
        """Add or update an entry. An existing entry keeps its name, and an image that belongs to a user is never marked
        as fetched.
        """
        self.put_all([entry])

    def put_all(self, entries: Iterable[CatalogEntry]) -> None:
        """Add or update several entries like `put`, with a single write."""
        for entry in entries:
            old = self._entries.get(entry.digest, entry)
            self._entries[entry.digest] = evolve(entry, name=old.name, is_fetched=old.is_fetched and entry.is_fetched)
        self._save()

    def drop(self, digest: str) -> None:
        """Remove an entry, if it exists."""
        if self._entries.pop(digest, None) is not None:
            self._save()

    def remove_missing_images(self, immutable_names: Mapping[str, str]) -> None:
        """Remove the entries for images that are no longer in the engine under their immutable name."""
        stale_digests = [
            digest
            for digest, entry in self._entries.items()
            if add_default_tag(entry.immutable_name) not in immutable_names
        ]
        for digest in stale_digests:
            del self._entries[digest]
        if stale_digests:
            self._save()

    def find_layer_size(self, digest: str) -> int | None:
        """Return the size of a layer of any cataloged image, or None if no image has that layer."""
        return next((entry.layers[digest] for entry in self._entries.values() if digest in entry.layers), None)

    def _save(self) -> None:
        saved = [
            {_JSON_KEY_BY_FIELD.get(name, name): value for name, value in asdict(entry).items()}
            for entry in self._entries.values()
        ]
        with suppress(OSError):  # on a full disk, the entries stay in memory and the next change saves them
            disk.replace_bytes(self._path, json.dumps(saved).encode())
