"""Decides which images the services' revisions need, and therefore which image replicas must be kept. Pure.

A revision needs its image for as long as it is stored, because `swarm svc rollback --to` may return to it. So does a
stack's release. Nodes ask before they delete an image that came from another node, and are refused if too few replicas
would remain elsewhere. A replica counts only if its node is ready and not drained, and has not just been allowed to
delete it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator

from swarm.classes import frozen
from swarm.model.ids import NodeId, RevisionNumber
from swarm.model.image import is_immutable_reference, to_familiar_name
from swarm.model.objects import Node
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.stacks import Release
from swarm.model.states import Availability, NodeState
from swarm.model.store.view import StoreView

IMAGE_REPLICAS_MIN = 2
"""The minimum number of replicas of a needed image, chosen so that it survives the loss of one node."""

IMAGE_DELETION_GRANT_TTL_S = 30.0
"""Seconds for which a permission to delete an image is valid, measured from the node's request."""
IMAGE_DELETION_SETTLE_S = 120.0
"""Seconds for which the leader treats an image replica as deleted after permitting its deletion. This is
`IMAGE_DELETION_GRANT_TTL_S` plus the time that the node needs to report its images.
"""


@frozen
class ImageConsumer:
    """A service revision that runs an image."""

    service: str
    revision: RevisionNumber
    is_recent: bool
    """Whether this is the service's current or previous revision."""
    release: int = 0
    """The number of the stack release that needs the image, if no revision does. `revision` is 0 in that case."""


@frozen
class PlannedImageReplica:
    """An image replica to be created on a node."""

    node_id: NodeId
    image: str
    """The image reference, including its digest."""


def extract_digest(image: str) -> str:
    """Return the digest in an image reference, or an empty string if it has none."""
    return image.partition("@")[2]


def normalize_image_reference(image: str) -> str:
    """Return the canonical form by which an engine identifies an image: a digest, an id, or a name with its tag."""
    if digest := extract_digest(image):
        return digest
    return f"sha256:{image.removeprefix('sha256:')}" if is_immutable_reference(image) else to_familiar_name(image)


def filter_needed_references(view: StoreView, references: Collection[str]) -> set[str]:
    """Return the image references that a stored revision uses, including those of registry images."""
    runtimes = [revision.spec.task.runtime for service in view.services() for revision in view.revisions_of(service.id)]
    runtimes += [spec.task.runtime for _, spec in iter_release_specs(view)]
    return {normalize_image_reference(runtime.image) for runtime in runtimes if isinstance(runtime, ContainerSpec)} & {
        *references
    }


def find_image_consumers(
    view: StoreView, identify: Callable[[str], str] = extract_digest
) -> dict[str, list[ImageConsumer]]:
    """Return the revisions that need each image, by image digest. Services are in order of creation.

    `identify` maps an image reference to another key, or to an empty string in order to skip it.
    """
    consumers: dict[str, list[ImageConsumer]] = defaultdict(list)
    for service in view.services():
        recent = (service.revision, service.previous)
        for revision in view.revisions_of(service.id):
            runtime = revision.spec.task.runtime
            if isinstance(runtime, ContainerSpec) and (digest := identify(runtime.image)):
                consumers[digest].append(ImageConsumer(service.spec.name, revision.number, revision.number in recent))
    for release, spec in iter_release_specs(view):
        runtime = spec.task.runtime
        digest = identify(runtime.image) if isinstance(runtime, ContainerSpec) else ""
        if digest and all(need.service != spec.name for need in consumers[digest]):
            consumers[digest].append(ImageConsumer(spec.name, RevisionNumber(0), release.is_running, release.number))
    return consumers


def iter_release_specs(view: StoreView) -> Iterator[tuple[Release, ServiceSpec]]:
    """Yield each spec that a running release will deploy or that a stack rollback may restore, with its newest release."""
    for stack in view.stacks.all():
        releases = {id: release for release in view.stacks.list_releases(stack.name) for id in release.parts}
        for part in reversed([*view.stacks.list_parts(stack.name)]):
            if part.id in releases:
                yield from ((releases[part.id], spec) for spec in part.content.services)


def find_image_replicas(view: StoreView) -> dict[str, list[Node]]:
    """Return the nodes that have each image, by image digest."""
    replicas: dict[str, list[Node]] = defaultdict(list)
    for node in view.nodes():
        for image in node.description.images:
            replicas[image.digest].append(node)
    return replicas


class ImageDeletionGrants:
    """Tracks the image deletions that a leader has permitted.

    A replica that may be deleted is treated as gone for `IMAGE_DELETION_SETTLE_S`, by which time its node has reported
    its images. A new leader does not know what its predecessor permitted, so for the same period it permits no deletion
    of a needed image.
    """

    def __init__(self, leader_since: float) -> None:
        """Create a tracker for a leadership that started at the monotonic time `leader_since`. The `now` argument of
        the other methods uses the same clock.
        """
        self._settled_at = leader_since + IMAGE_DELETION_SETTLE_S
        self._pending_deletions: dict[tuple[str, NodeId], float] = {}
        """The time until which each image replica is treated as deleted because its deletion was permitted, keyed by
        digest and node ID.
        """

    def find_deletable_images(self, view: StoreView, node_id: NodeId, unused: Collection[str], now: float) -> list[str]:
        """Return the node's unused images that it could delete now, without granting the permission.

        The image of a current or previous revision is kept on every node, because the next task or a rollback may start
        there.
        """
        self._pending_deletions = {copy: until for copy, until in self._pending_deletions.items() if until > now}
        needs, copies = find_image_consumers(view), find_image_replicas(view)
        deletable = []
        for digest in unused:
            needed = needs.get(digest, ())
            other_holders = [
                node for node in copies.get(digest, ()) if node.id != node_id and self._is_replica_counted(digest, node)
            ]
            if not needed or (
                now >= self._settled_at
                and len(other_holders) >= IMAGE_REPLICAS_MIN
                and not any(need.is_recent for need in needed)
            ):
                deletable.append(digest)
        return deletable

    def allow(self, view: StoreView, node_id: NodeId, unused: Collection[str], now: float) -> list[str]:
        """Permit the node to delete the deletable images among `unused` within `IMAGE_DELETION_GRANT_TTL_S`, and return them."""
        digests = self.find_deletable_images(view, node_id, unused, now)
        self._pending_deletions.update(
            dict.fromkeys([(digest, node_id) for digest in digests], now + IMAGE_DELETION_SETTLE_S)
        )
        return digests

    def _is_replica_counted(self, digest: str, node: Node) -> bool:
        return _is_reliable_holder(node) and (digest, node.id) not in self._pending_deletions


def _is_reliable_holder(node: Node) -> bool:
    """Return True if the node is ready and not drained, so that its images count as replicas. A drained node is
    excluded because it may be about to be removed.
    """
    return node.status.state is NodeState.READY and node.spec.availability is not Availability.DRAIN


def plan_image_replicas(
    view: StoreView, in_progress: Collection[PlannedImageReplica] = ()
) -> Iterator[PlannedImageReplica]:
    """Yield the image replicas that must be created to replace missing ones. A replica is missing if its node was lost
    or drained, or deleted the image.

    `in_progress` lists the replicas that are already being transferred.
    """
    copies = find_image_replicas(view)
    ready = {node.id for node in view.nodes() if node.status.state is NodeState.READY}
    under_way = {(copy.node_id, extract_digest(copy.image)) for copy in in_progress if copy.node_id in ready}
    # A transfer that has completed is counted through its holder instead.
    under_way -= {(node.id, digest) for digest, holders in copies.items() for node in holders}
    load = {node.id: len(node.description.images) for node in view.nodes()}
    for digest in find_image_consumers(view):
        holders = [node for node in copies.get(digest, ()) if node.status.state is NodeState.READY]
        if not holders:
            continue  # the image is in a registry, or nowhere
        platform = holders[0].description.platform
        have = {node.id for node in copies[digest]} | {id for id, coming in under_way if coming == digest}
        missing = (
            IMAGE_REPLICAS_MIN
            - sum(map(_is_reliable_holder, holders))
            - sum(coming == digest for _, coming in under_way)
        )
        if missing <= 0:
            continue
        candidates = [
            node
            for node in view.nodes()
            if node.id not in have
            and node.status.state is NodeState.READY
            and node.spec.availability is Availability.ACTIVE
            and node.description.platform == platform
            and "docker" in node.description.executors
        ]
        name = next(image.name for image in holders[0].description.images if image.digest == digest)
        for node in sorted(candidates, key=lambda node: (load[node.id], node.id))[:missing]:
            load[node.id] += 1
            yield PlannedImageReplica(node.id, f"{name}@{digest}")
