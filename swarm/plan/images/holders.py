"""Finds the nodes that have an image, and explains why a task cannot fetch it. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from swarm.model.backups.targets import IMAGES_REPOSITORY, build_repository_id
from swarm.model.image import format_image_name
from swarm.model.objects import Node
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.states import NodeState
from swarm.model.store.view import StoreView

IMAGE_HOLDERS_MAX = 3
"""The maximum number of image holders (nodes that have the image) suggested to a node that needs the image. Each holder
can refer the node to further holders, so a few are enough to tolerate a failure.
"""


def find_image_holders(view: StoreView, digest: str) -> list[tuple[Node, bool]]:
    """Return up to `IMAGE_HOLDERS_MAX` nodes that have the image, each with whether it is ready. Ready nodes come first."""
    holders = [
        (node, node.status.state is NodeState.READY)
        for node in view.nodes()
        if any(image.digest == digest for image in node.description.images)
    ]
    return sorted(holders, key=lambda holder: not holder[1])[:IMAGE_HOLDERS_MAX]


def has_cluster_image(view: StoreView, spec: ServiceSpec) -> bool:
    """Return True if the spec runs an image that some node offers to the other nodes."""
    runtime = spec.task.runtime
    return isinstance(runtime, ContainerSpec) and _is_image_hosted(view, runtime.image)


def is_image_lost(view: StoreView, image: str) -> bool:
    """Return True if the image was distributed by the nodes, and neither a node nor a backup target has it anymore.

    The reference alone does not show whether a registry has the image, so the answer relies on the stored revisions.
    """
    if _is_image_hosted(view, image) or _has_image_backup(view, image):
        return False
    return any(
        revision.has_cluster_image
        and isinstance(revision.spec.task.runtime, ContainerSpec)
        and revision.spec.task.runtime.image == image
        for service in view.services()
        for revision in view.revisions_of(service.id)
    )


def _has_image_backup(view: StoreView, image: str) -> bool:
    digest = image.partition("@")[2]
    repositories = [build_repository_id(target.name, IMAGES_REPOSITORY) for target in view.backups.list_targets()]
    return any(digest in backup.images for id in repositories for backup in view.backups.list_backups(id))


def _is_image_hosted(view: StoreView, image: str) -> bool:
    digest = image.partition("@")[2]
    return bool(digest) and any(held.digest == digest for node in view.nodes() for held in node.description.images)


def join_with_and(names: Sequence[str]) -> str:
    """Join names as in `m1`, `m1 and m2`, or `m1, m2 and m3`."""
    return " and ".join(filter(None, (", ".join(names[:-1]), *names[-1:])))


def explain_unreachable_holders(
    image: str, ready_holders: Sequence[str], unreachable_holders: Sequence[str], port: int
) -> str:
    """Explain why a task is waiting when none of the nodes that have its image accepts connections.

    `ready_holders` names the nodes with the image that the managers can reach. `unreachable_holders` names the nodes
    with the image that they cannot reach.
    """
    prefix = f"waiting for image {format_image_name(image)}: "
    if ready_holders:
        have = "have" if ready_holders[1:] else "has"
        problem = f"TCP port {port} is not reachable; see docs/install.md"
        return f"{prefix}{join_with_and(ready_holders)} {have} the image, but {problem}"
    only = ", the only node that has the image, does" if not unreachable_holders[1:] else ", which have the image, do"
    return f"{prefix}{join_with_and(unreachable_holders)}{only} not respond"
