"""Decides which images swarm has pulled from a registry, and which of them may be deleted. Pure.

1. An image is swarm's only if a pull for a task brought it into the engine.
2. It becomes the user's for good once it has a name that no such pull gave it.
3. It is kept, on every node, while a stored revision or release refers to it. Its registry may be gone by the time of
   a rollback. Only an operator can give it up sooner (`old_versions.py`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from attrs import evolve

from swarm.classes import frozen
from swarm.model.image import get_repository, to_familiar_name
from swarm.model.objects import Node
from swarm.model.specs import HostedImage, PulledImage
from swarm.model.store.view import StoreView
from swarm.plan.images.needs import extract_digest, find_image_consumers, normalize_image_reference
from swarm.plan.images.views import ClusterImage


@frozen
class EngineImage:
    """An image as the engine lists it."""

    id: str
    names: tuple[str, ...]
    """The image's tags and digest references."""
    size_bytes: int


@frozen
class PullRecord:
    """A node's record of an image that it has pulled for tasks."""

    image: EngineImage
    pulled: tuple[str, ...]
    """The references by which the image was pulled, oldest first."""
    needed_at: float = 0.0
    """The Unix time at which a revision last needed the image, or 0 until the first cleanup after the pull."""

    @property
    def references(self) -> tuple[str, ...]:
        """The normalized references by which a revision can refer to the image. A tag that has moved is not among them."""
        pinned = filter(extract_digest, self.pulled)
        return tuple(dict.fromkeys([*map(normalize_image_reference, (*pinned, *self.image.names)), self.image.id]))

    def describe(self) -> PulledImage:
        """Return what the managers learn about the image."""
        digest = next(filter(None, map(extract_digest, (*self.pulled, *self.image.names))), self.image.id)
        aliases = tuple([reference for reference in self.references if reference not in (digest, self.image.id)])
        return PulledImage(digest, to_familiar_name(self.pulled[0].partition("@")[0]), self.image.size_bytes, aliases)


def record_pull(old: PullRecord | None, reference: str, image: EngineImage, *, is_new: bool) -> PullRecord | None:
    """Return an image's record after a pull of `reference`, or None if the image is the user's.

    `is_new` is whether the engine lacked the image before the pull, under any name.
    """
    if old is None and not is_new:
        return None
    pulled = tuple(dict.fromkeys([*(() if old is None else old.pulled), reference]))
    return update_record(PullRecord(image, pulled), image)


def update_record(record: PullRecord, image: EngineImage | None) -> PullRecord | None:
    """Return the record with the image's current names, or None if the image is gone or has become the user's."""
    if image is None:
        return None
    tags = {to_familiar_name(reference) for reference in record.pulled if not extract_digest(reference)}
    repositories = set(map(get_repository, record.pulled))
    for name in image.names:
        if not (get_repository(name) in repositories if extract_digest(name) else to_familiar_name(name) in tags):
            return None
    return evolve(record, image=image)


def list_expired_records(records: Iterable[PullRecord], needed: Collection[str], before: float) -> list[PullRecord]:
    """Return the images that no `needed` reference names and that were last needed by `before`, oldest first."""
    free = [record for record in records if not any(reference in needed for reference in record.references)]
    return sorted((it for it in free if it.needed_at <= before), key=lambda it: (it.needed_at, it.image.id))


def list_pulled_images(view: StoreView) -> list[ClusterImage]:
    """Return the images that nodes have pulled for tasks, each with the revisions that need it."""
    found: dict[str, list[tuple[Node, PulledImage]]] = {}
    for node in view.nodes():
        for image in node.description.pulled_images:
            found.setdefault(image.digest, []).append((node, image))
    consumers = find_image_consumers(view, normalize_image_reference)
    images = []
    for digest, copies in found.items():
        references = dict.fromkeys([digest, *(alias for _, image in copies for alias in image.aliases)])
        needs = tuple([need for reference in references for need in consumers.get(reference, ())])
        first, nodes = copies[0][1], tuple([node for node, _ in copies])
        images.append(ClusterImage(HostedImage(digest, first.name, first.size_bytes), nodes, needs, is_pulled=True))
    return images


def find_prunable_pulled_images(
    view: StoreView, kept: Collection[str] | None = None
) -> Iterator[tuple[Node, PulledImage]]:
    """Yield each pulled image, with its node, that has none of the `kept` references. By default, these are the
    references that a revision or release needs.
    """
    kept = find_image_consumers(view, normalize_image_reference) if kept is None else kept
    for node in view.nodes():
        for image in node.description.pulled_images:
            if not any(reference in kept for reference in (image.digest, *image.aliases)):
                yield node, image
