"""The images of the cluster as operators name and read them. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from attrs import frozen

from swarm.model.image import with_tag
from swarm.model.objects import Node
from swarm.model.specs import HeldImage
from swarm.model.store.view import StoreView
from swarm.plan.images.needs import Need, copies_of, needs_of


@frozen
class ClusterImage:
    """An image with the nodes that have it and the revisions that need it."""

    image: HeldImage
    nodes: tuple[Node, ...]
    needs: tuple[Need, ...]

    @property
    def services(self) -> tuple[str, ...]:
        """The services that need it, each with its revisions, newest first: `web 3, 2`."""
        revisions: dict[str, list[int]] = defaultdict(list)
        for need in self.needs:
            revisions[need.service].append(need.revision)
        return tuple([f"{name} {', '.join(map(str, sorted(of, reverse=True)))}" for name, of in revisions.items()])


def images_of(view: StoreView) -> list[ClusterImage]:
    """All images that a node can give to others, by name and digest."""
    images: dict[str, HeldImage] = {}
    for node in view.nodes():
        for image in node.description.images:
            images.setdefault(image.digest, image)
    needs, nodes = needs_of(view), copies_of(view)
    found = [
        ClusterImage(image, tuple(nodes[digest]), tuple(needs.get(digest, ()))) for digest, image in images.items()
    ]
    return sorted(found, key=lambda one: (one.image.name, one.image.digest))


def named(images: list[ClusterImage], text: str) -> Iterator[ClusterImage]:
    """Those that a user means by a name, such as `app` or `app:2`, or by the beginning of a digest."""
    wanted = text.removeprefix("sha256:")
    for one in images:
        digest = one.image.digest.removeprefix("sha256:")
        if one.image.name == with_tag(text) or (len(wanted) >= DIGITS_MIN and digest.startswith(wanted)):
            yield one


DIGITS_MIN = 4
"""A shorter beginning of a digest may just as well be a name."""
