"""Decides whether an image may be uploaded over a login, which node receives it, and which layers it may reuse. Pure.

Three rules keep the stacks apart:

- A deployer uploads only under names that belong to their stacks.
- An upload reuses only layers of images that the uploader may run. Every other layer must be sent, so knowing a digest
  gives access to nothing, and the reply does not reveal what other stacks have.
- An uploaded image is never tagged in an engine (`access.may_assign_image_name`), and its name resolves only for the
  services of the stack that the name belongs to, if the uploader may deploy them (`find_image_by_name`).
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from swarm.classes import frozen
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.ids import Instant, NodeId
from swarm.model.image import find_image_problem, is_immutable_reference, to_familiar_name
from swarm.model.objects import Node
from swarm.model.specs import ContainerSpec, HostedImage, Platform, SharedName
from swarm.model.states import Availability, NodeState, TaskState
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import format_size
from swarm.model.text.quote import quote_input, truncate_input
from swarm.model.users import USER_PREFIX, User, UserRole, is_in_stack, owns_name, owns_stack
from swarm.plan.images.access import find_owner_stack, list_stacks, make_image_name_test
from swarm.plan.images.needs import find_image_consumers
from swarm.plan.images.platforms import can_run_image, make_platform_error
from swarm.plan.ownership import resolve_user

UPLOAD_NAME_LENGTH_MAX = 200
"""The maximum length of an uploaded image's name. Names are part of node descriptions, whose size is limited."""
LAYERS_MAX = 127
"""The maximum number of layers in an image. Docker Engine refuses deeper images."""
UNUSED_UPLOADS_MAX = 50
"""The maximum number of a deployer's uploads that no service needs. A stack uploads all its images before it deploys."""
UNUSED_UPLOAD_BYTES_MAX = 50 * 1024**3
"""The maximum total size of a deployer's uploads that no service needs. Shared layers count once for each image."""
UNUSED_UPLOADS_KEPT = 10
"""The number of the uploader's unneeded uploads that survive a new upload, regardless of their age."""
UNUSED_UPLOAD_GRACE_S = 3600.0
"""Seconds for which a new upload is never evicted, because a deploy may be about to use it."""
IMAGE_LIST_BYTES_MAX = 32 * 1024
"""The size of a node's image list above which the node receives no uploads: half of the limit for its description."""
_IMAGE_LIST_ENTRY_BYTES = 150
"""The approximate encoded size of an entry in a node's image list, without its names."""
_DIGEST_PATTERN = re.compile(r"sha256:[0-9a-f]{64}")


@frozen
class UploadTarget:
    """The node that receives an upload."""

    node_id: NodeId
    reusable: tuple[str, ...]
    """The digests of the node's images whose layers the upload may reuse, most promising first."""


def validate_upload(name: str, layers: Sequence[str]) -> None:
    """Raise INVALID unless `name` is a valid name for an uploaded image and `layers` are valid layer digests."""
    problem = find_image_problem(name)
    if problem is None and is_immutable_reference(name):
        problem = f"image {quote_input(name)} cannot be uploaded under a digest or an ID; give it a name and a tag"
    if problem is None and len(name) > UPLOAD_NAME_LENGTH_MAX:
        problem = f"the image name has {len(name)} characters; the maximum for an upload is {UPLOAD_NAME_LENGTH_MAX}"
    if problem is None and len(layers) > LAYERS_MAX:
        problem = f"image {name} has {len(layers)} layers; the maximum is {LAYERS_MAX}"
    if problem is None and not all(map(_DIGEST_PATTERN.fullmatch, layers)):
        problem = f"image {name} has a layer whose digest is not a SHA-256 digest"
    if problem is not None:
        raise SwarmError(ErrorCode.INVALID, problem)


def require_own_image_name(view: StoreView, deployer: User, name: str) -> None:
    """Raise DENIED unless the image name belongs to one of the deployer's stacks."""
    if make_image_name_test(view, deployer)(name):
        return
    owner = find_owner_stack(name, list_stacks(view))
    reason = f"belongs to the stack {owner}" if owner else "belongs to none of their stacks"
    hint = f"name the image after your stack, as in {deployer.stacks[0].lower()}-app" if deployer.stacks else ""
    text = f"{deployer.name} may not upload image {truncate_input(name)}: the name {reason}"
    raise SwarmError(ErrorCode.DENIED, text, {"hint": hint} if hint else None)


def find_uploading_deployer(view: StoreView, user_name: str, name: str) -> User | None:
    """Return the user whose restrictions apply to an upload, or None for an admin or, without a name, an operator.

    Raises DENIED if the user may not upload under `name`. The login's manager has checked this too, but its view of
    the cluster may be stale.
    """
    if not user_name:
        return None
    users = () if view.cluster is None else view.cluster.people
    user = next((user for user in users if user.name == user_name), None)
    if user is None or user.access < UserRole.DEPLOYER:
        raise SwarmError(ErrorCode.DENIED, f"{user_name} may no longer upload images")
    if user.access is UserRole.ADMIN:
        return None
    require_own_image_name(view, user, name)
    return user


def require_upload_support(view: StoreView) -> None:
    """Raise NOT_FOUND if a manager is too old for uploads. As the leader, it would let engines tag uploaded images."""
    if older := view.versions.list_older_managers(Feature.IMAGE_UPLOADS):
        text = f"images cannot be uploaded yet: manager {older[0]} has an older version of swarm"
        raise SwarmError(ErrorCode.NOT_FOUND, text, {"hint": "upgrade all managers, or push the image to a registry"})


def choose_upload_target(
    view: StoreView, deployer: User | None, name: str, platform: Platform, nearest: NodeId
) -> UploadTarget:
    """Choose the node that receives an upload. `deployer` is None for an admin.

    The node with the newest image of the same repository is preferred, because it probably lacks the fewest layers.
    Next comes `nearest`, the manager that the uploader is connected to. Raises NOT_FOUND if no node can receive
    uploads, and PRECONDITION if none of those nodes can run the image or has space for it.
    """
    nodes = _list_receiving_nodes(view, name, platform)
    repository = _get_repository(name)
    stacks, is_own_name = list_stacks(view), None if deployer is None else make_image_name_test(view, deployer)

    def may_reuse(image: HostedImage) -> bool:
        return is_own_name is None or any(
            is_own_name(shared.name) or not find_owner_stack(shared.name, stacks) for shared in image.all_names
        )

    def rank_image(image: HostedImage) -> float:
        times = [shared.shared_at for shared in image.all_names if _get_repository(shared.name) == repository]
        return max(times, default=-1.0)

    def rank_node(node: Node) -> tuple[bool, float, bool, str]:
        newest = max(map(rank_image, node.description.images), default=-1.0)
        return node.spec.availability is not Availability.DRAIN, newest, node.id == nearest, node.id

    target = max(nodes, key=rank_node)
    reusable = sorted(filter(may_reuse, target.description.images), key=rank_image, reverse=True)
    return UploadTarget(target.id, tuple([image.digest for image in reusable]))


def _list_receiving_nodes(view: StoreView, name: str, platform: Platform) -> list[Node]:
    engines = [
        node for node in view.nodes() if node.status.state is NodeState.READY and "docker" in node.description.executors
    ]
    if not engines:
        raise SwarmError(ErrorCode.NOT_FOUND, f"cannot upload image {name}: no ready node has a Docker Engine")
    able = [node for node in engines if can_run_image(node.description.platform, platform)]
    if not able:
        raise make_platform_error(name, platform, engines)
    current = [node for node in able if node.description.version >= Feature.IMAGE_UPLOADS]
    if not current:
        text = f"cannot upload image {name}: all nodes that can run it have an older version of swarm"
        raise SwarmError(ErrorCode.NOT_FOUND, text, {"hint": "upgrade one of them, or push the image to a registry"})
    with_space = [node for node in current if _estimate_image_list_bytes(node) < IMAGE_LIST_BYTES_MAX]
    if not with_space:
        text = f"cannot upload image {name}: the nodes already hold too many images"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "an admin can delete some with `swarm image prune`"})
    return with_space


def _estimate_image_list_bytes(node: Node) -> int:
    return sum(
        _IMAGE_LIST_ENTRY_BYTES + len(image.name) + sum(len(shared.name) for shared in image.names)
        for image in node.description.images
    )


def plan_upload_evictions(view: StoreView, deployer: User | None, name: str, now: Instant) -> list[str]:
    """Return the digests of the old, unneeded uploads to delete before a new upload under `name`.

    Deployers cannot prune images, so each upload cleans up after the earlier ones. For a deployer this covers all
    their stacks, and for an admin the repository of `name`. Raises PRECONDITION if a deployer would still have too
    many unneeded uploads.
    """
    needed, is_own_name = find_image_consumers(view), None if deployer is None else make_image_name_test(view, deployer)

    def is_own(shared: SharedName) -> bool:
        if is_own_name is None:
            return shared.is_uploaded and _get_repository(shared.name) == _get_repository(name)
        return shared.is_uploaded and is_own_name(shared.name)

    names: dict[str, list[SharedName]] = {}
    sizes: dict[str, int] = {}
    for image in _iter_hosted_images(view):
        if image.digest not in needed:
            names.setdefault(image.digest, []).extend(image.all_names)
            sizes[image.digest] = image.size_bytes
    # An image that someone else has shared as well is left alone.
    times = {
        digest: max(shared.shared_at for shared in all_names)
        for digest, all_names in names.items()
        if all(map(is_own, all_names))
    }
    older = sorted(times, key=lambda digest: (-times[digest], digest))[UNUSED_UPLOADS_KEPT:]
    evicted = [digest for digest in older if times[digest] < now - UNUSED_UPLOAD_GRACE_S]
    remaining = times.keys() - evicted
    size_bytes = sum(sizes[digest] for digest in remaining)
    # Stop counting size once all uploads are old: they are never evicted then, and the deployer would be stuck.
    is_growing = any(times[digest] >= now - UNUSED_UPLOAD_GRACE_S for digest in remaining)
    if deployer is not None and (
        len(remaining) >= UNUSED_UPLOADS_MAX or (is_growing and size_bytes >= UNUSED_UPLOAD_BYTES_MAX)
    ):
        text = (
            f"{deployer.name} has uploaded {len(remaining)} images ({format_size(size_bytes)}) that no service uses; "
            f"the limit is {UNUSED_UPLOADS_MAX} images or {format_size(UNUSED_UPLOAD_BYTES_MAX)}"
        )
        hint = "try again in an hour, when the oldest are deleted, or ask an admin to run `swarm image prune`"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
    return evicted


def list_prefetching_nodes(view: StoreView, name: str, platform: Platform) -> list[NodeId]:
    """Return the nodes that should fetch a new upload at once, because they run an earlier build of its repository."""
    repository, node_ids = _get_repository(name), set[NodeId]()
    for service in view.services():
        runtime = service.spec.task.runtime
        # The substring test avoids parsing the image of most services.
        if (
            isinstance(runtime, ContainerSpec)
            and repository in runtime.image
            and _get_repository(runtime.image) == repository
        ):
            tasks = view.tasks_of_service(service.id)
            node_ids.update(task.node_id for task in tasks if task.status.state is TaskState.RUNNING)
    nodes = [node for node_id in sorted(node_ids) if (node := view.node(node_id)) is not None]
    return [node.id for node in nodes if can_run_image(node.description.platform, platform)]


def find_image_by_name(view: StoreView, name: str, service: str, stack: str = "", author: str = "") -> str:
    """Return the digest of the image that was most recently shared as `name`, or "" if there is none. `author` is about
    to deploy the image in `service`, which is in `stack`.

    If the name belongs to a stack, an upload counts only for that stack's services. Otherwise the deployer of a stack
    named `postgres` could decide what `postgres:16` means for everyone. In addition, a deployer's upload counts only
    for services that the deployer may change, because a name can pass to a stack that is created after the upload.
    """
    wanted = to_familiar_name(name)
    owner = find_owner_stack(name, list_stacks(view))
    accepts_uploads = not owner or is_in_stack(service.casefold(), owner)
    users = {user.name: user for user in (() if view.cluster is None else view.cluster.people)}

    def is_candidate(shared: SharedName) -> bool:
        if to_familiar_name(shared.name) != wanted or (shared.is_uploaded and not accepts_uploads):
            return False
        return shared.deployer not in users or _may_choose_image(view, users[shared.deployer], service, stack, author)

    candidates = [
        (shared.shared_at, image.digest, shared.deployer)
        for image in _iter_hosted_images(view)
        for shared in filter(is_candidate, image.all_names)
    ]
    shared_at, digest, deployer = max(candidates, default=(0.0, "", ""))
    if deployer and deployer not in users:
        return ""  # A removed user's upload is not trusted, and falling back would silently deploy an older build.
    # Older nodes report no time. Guessing among several such builds could deploy an outdated one.
    return digest if shared_at or len({candidate[1] for candidate in candidates}) == 1 else ""


def _may_choose_image(view: StoreView, uploader: User, service: str, stack: str, author: str) -> bool:
    """Return True if the uploader may change the service, and still may after `author` has deployed it."""
    user = resolve_user(view, uploader)
    if not stack or user.access is UserRole.ADMIN:
        return owns_name(user, service)
    # A new stack will belong to its creator, and to the users who were granted its exact name.
    keeps_rights = (
        bool(view.stacks.list_ignoring_case(stack))
        or stack.casefold() in map(str.casefold, user.stacks)
        or author == f"{USER_PREFIX}{user.name}"
    )
    return keeps_rights and owns_stack(user, stack)


def _iter_hosted_images(view: StoreView) -> Iterator[HostedImage]:
    return (image for node in view.nodes() for image in node.description.images)


def _get_repository(image: str) -> str:
    return to_familiar_name(image.partition("@")[0]).rpartition(":")[0]
