"""Lists the cluster's images for operators, and looks them up by name or digest. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from swarm.classes import frozen
from swarm.model.image import add_default_tag
from swarm.model.objects import Node
from swarm.model.specs import HostedImage
from swarm.model.store.view import StoreView
from swarm.plan.images.needs import ImageConsumer, find_image_consumers, find_image_replicas


@frozen
class ClusterImage:
    """An image with the nodes that have it and the revisions that need it."""

    image: HostedImage
    nodes: tuple[Node, ...]
    needs: tuple[ImageConsumer, ...]
    is_pulled: bool = False
    """Whether the nodes have pulled the image from a registry. They do not serve such an image to each other."""

    @property
    def services(self) -> tuple[str, ...]:
        """The services that need the image, each with its revisions, newest first, such as `web 3, 2`."""
        revisions: dict[str, list[int]] = defaultdict(list)
        for need in self.needs:
            if not need.release:
                revisions[need.service].append(need.revision)
        releases = [f"{need.service} in release {need.release}" for need in self.needs if need.release]
        return tuple(
            [f"{name} {', '.join(map(str, sorted(of, reverse=True)))}" for name, of in revisions.items()] + releases
        )


def list_cluster_images(view: StoreView) -> list[ClusterImage]:
    """Return all images that nodes can serve to each other, sorted by name and digest."""
    images: dict[str, HostedImage] = {}
    for node in view.nodes():
        for image in node.description.images:
            images.setdefault(image.digest, image)
    needs, nodes = find_image_consumers(view), find_image_replicas(view)
    cluster_images = [
        ClusterImage(image, tuple(nodes[digest]), tuple(needs.get(digest, ()))) for digest, image in images.items()
    ]
    return sorted(cluster_images, key=lambda entry: (entry.image.name, entry.image.digest))


def match_images(images: list[ClusterImage], text: str) -> Iterator[ClusterImage]:
    """Yield the images that match a name, such as `app` or `app:2`, or a digest prefix."""
    prefix = text.removeprefix("sha256:")
    for entry in images:
        digest = entry.image.digest.removeprefix("sha256:")
        if any(shared.name == add_default_tag(text) for shared in entry.image.all_names) or (
            len(prefix) >= DIGEST_PREFIX_LENGTH_MIN and digest.startswith(prefix)
        ):
            yield entry


DIGEST_PREFIX_LENGTH_MIN = 4
"""The minimum length of a digest prefix. A shorter string could be mistaken for an image name."""
