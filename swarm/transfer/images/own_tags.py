"""Distinguishes the times at which swarm has tagged an image from the times at which a user has.

A deploy asks when an image was last built or tagged, in order to recognize a leftover. The engine keeps one such time
for each image, which also changes when swarm shares, serves or fetches the image.
"""

from __future__ import annotations

import json
from contextlib import suppress
from pathlib import Path

from swarm.ports.storage import disk

IMAGES_MAX = 1000
"""The maximum number of images whose times are kept. It is more than a node's description can list."""


class OwnTags:
    """Records when swarm last tagged each image, and when a user had last tagged it before that. Stored at `path`."""

    def __init__(self, path: Path | None = None) -> None:
        self._path = path
        self._times: dict[str, tuple[float, float]] = {}
        with suppress(OSError, ValueError, TypeError, AttributeError):  # A missing or damaged file counts as empty.
            saved = json.loads(disk.read_bytes(str(path))) if path else {}
            self._times = {id: (float(own_at), float(user_at)) for id, (own_at, user_at) in saved.items()}

    def find_user_time(self, image_id: str, tagged_at: float) -> float:
        """Return when a user last tagged an image, or 0 if none has. `tagged_at` is the time that the engine reports."""
        own_at, user_at = self._times.get(image_id, (0.0, 0.0))
        return tagged_at if tagged_at > own_at else user_at

    def record(self, image_id: str, tagged_before: float, now: float) -> None:
        """Record that swarm has just tagged an image. `tagged_before` is the engine's tag time from before that."""
        times = now, self.find_user_time(image_id, tagged_before)
        others = [item for item in self._times.items() if item[0] != image_id]
        self._times = dict([*others, (image_id, times)][-IMAGES_MAX:])
        if self._path:
            with suppress(OSError):  # On a full disk, the next change saves the times.
                disk.replace_bytes(str(self._path), json.dumps(self._times).encode())
