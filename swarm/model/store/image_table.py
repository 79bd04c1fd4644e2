"""Indexes the platforms of the images that nodes serve to each other, so that placement need not search all nodes."""

from __future__ import annotations

from collections import Counter

from swarm.model.objects import Node
from swarm.model.specs import Platform


class ImagePlatformTable:
    """The platforms that nodes report for each image, by digest. The store updates the table whenever a node changes."""

    __slots__ = ("_reports",)

    def __init__(self) -> None:
        self._reports: dict[str, Counter[Platform]] = {}
        """The number of nodes that report each platform, by image digest."""

    def get_platforms(self, digest: str) -> tuple[Platform, ...]:
        """Return the platforms that nodes report for an image, sorted. The result is empty if no node reports one.

        Nodes normally agree. All reports are returned so that one wrong report cannot hide the correct platform.
        """
        return tuple(sorted(self._reports.get(digest, ()), key=lambda platform: (platform.os, platform.architecture)))

    def put_node(self, before: Node | None, after: Node | None) -> None:
        """Apply the creation, update or removal of a node."""
        old = () if before is None else before.description.images
        new = () if after is None else after.description.images
        if old == new:
            return
        for image in new:
            if image.platform.architecture:
                self._reports.setdefault(image.digest, Counter())[image.platform] += 1
        for image in old:
            if image.platform.architecture:
                self._reports[image.digest] -= Counter([image.platform])
                if not self._reports[image.digest]:
                    del self._reports[image.digest]
