"""The catalog of the images that this node can serve to others. It is one small JSON file, rewritten on each change.

The images themselves are in the engine, each under an immutable name such as `swarm.invalid/app:a24f78d5b400`. If that name is
missing, somebody has deleted the image, and it is dropped from the catalog.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from attrs import asdict, evolve, field

from swarm.classes import frozen
from swarm.model.image import PINNED_IMAGE_HOST, add_default_tag, make_pinned_name
from swarm.model.specs import Platform, SharedName
from swarm.ports.storage import disk
from swarm.transfer.messages import ImageSummary

IMMUTABLE_NAME_PATTERN = f"{PINNED_IMAGE_HOST}/*"
NAMES_PER_IMAGE_MAX = 8
"""The maximum number of names that an entry keeps: its first name, and the most recent others."""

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
    platform: Platform = Platform()
    names: tuple[SharedName, ...] = ()
    """The names under which the image was shared, sorted."""

    @property
    def immutable_name(self) -> str:
        """The `swarm.invalid/` name, which always refers to this image."""
        return make_pinned_name(f"{self.name}@{self.digest}")

    def summarize(self) -> ImageSummary:
        """Return the fields that the daemon needs."""
        # The size comes from a manifest, and msgpack cannot encode integers of more than 64 bits.
        size_bytes = max(0, min(self.size_bytes, 2**63 - 1))
        return ImageSummary(
            self.digest, self.name, self.id, size_bytes, self.is_fetched, self.used_at, self.platform, self.names
        )


class ImageCatalog:
    """The catalog entries by digest, backed by a file."""

    def __init__(self, path: Path) -> None:
        self._path = str(path)
        self._entries: dict[str, CatalogEntry] = {}
        if path.exists():
            # A damaged file counts as empty: its images can be shared or fetched again.
            with suppress(ValueError, TypeError, LookupError):
                saved = json.loads(disk.read_bytes(self._path))
                self._entries = {entry.digest: entry for entry in map(_parse_entry, saved)}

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
            names = _merge_names(old.name, (*old.names, *entry.names))
            is_fetched = old.is_fetched and entry.is_fetched
            self._entries[entry.digest] = evolve(entry, name=old.name, is_fetched=is_fetched, names=names)
        self._save()

    def add_name(self, digest: str, name: SharedName) -> CatalogEntry:
        """Record that an image was shared again, under a new or an existing name. Return the updated entry."""
        entry = self._entries[digest]
        if name.is_uploaded and name.name == entry.name and not entry.names:
            name = evolve(name, is_uploaded=False)  # an earlier version recorded the name, so it came from an engine
        self.put(evolve(entry, names=(name,), used_at=name.shared_at))
        return self._entries[digest]

    def drop(self, digest: str) -> None:
        """Remove an entry, if it exists."""
        if self._entries.pop(digest, None) is not None:
            self._save()

    def remove_missing_images(self, immutable_names: Mapping[str, str], digests: Collection[str]) -> None:
        """Remove those entries among `digests` whose images are no longer in the engine under their immutable name."""
        stale_digests = [
            digest
            for digest, entry in self._entries.items()
            if digest in digests and add_default_tag(entry.immutable_name) not in immutable_names
        ]
        for digest in stale_digests:
            del self._entries[digest]
        if stale_digests:
            self._save()

    def find_layer_size(self, digest: str) -> int | None:
        """Return the size of a layer of any cataloged image, or None if no image has that layer."""
        return next((entry.layers[digest] for entry in self._entries.values() if digest in entry.layers), None)

    def _save(self) -> None:
        saved = [_format_entry(entry) for entry in self._entries.values()]
        with suppress(OSError):  # on a full disk, the entries stay in memory and the next change saves them
            disk.replace_bytes(self._path, json.dumps(saved).encode())


def _format_entry(entry: CatalogEntry) -> dict[str, Any]:
    saved = {_JSON_KEY_BY_FIELD.get(name, name): value for name, value in asdict(entry).items()}
    if not entry.names and entry.platform == Platform():
        del saved["names"], saved["platform"]  # an entry of an earlier release stays as it was
    return saved


def _parse_entry(saved: Mapping[str, Any]) -> CatalogEntry:
    fields = {_FIELD_BY_JSON_KEY.get(key, key): saved[key] for key in saved}
    fields["platform"] = Platform(**fields.get("platform", {}))
    fields["names"] = tuple([SharedName(**name) for name in fields.get("names", ())])
    return CatalogEntry(**fields)


def _merge_names(first_name: str, names: Iterable[SharedName]) -> tuple[SharedName, ...]:
    """Return the latest record of each name. A name counts as uploaded only if all its records do."""
    merged: dict[str, SharedName] = {}
    for new in names:
        old = merged.get(new.name, new)
        latest = new if new.shared_at >= old.shared_at else old
        merged[new.name] = evolve(latest, is_uploaded=old.is_uploaded and new.is_uploaded)
    kept = sorted(merged.values(), key=lambda name: (name.name != first_name, -name.shared_at))[:NAMES_PER_IMAGE_MAX]
    return tuple(sorted(kept, key=lambda name: name.name))
