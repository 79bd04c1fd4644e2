"""Decides which local images the tasks of a deployer's revision may run. Pure.

A local image is one that was built or loaded on a node, or that nodes pass to each other. Its name determines its
owner: `blog`, `blog-app`, `blog_app` and `blog/app` belong to the stack `blog`, if the cluster has such a stack. A
local image that belongs to no stack is available to all stacks. So is every image from a registry, whatever its name.

Only a node can tell whether an image is local, and only the managers know all stacks. So the node asks the leader
before it creates a container (`executors/docker/image_access.py`). `find_image_refusal` rejects an image earlier if the
store already shows a reason.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator

from swarm.model.image import get_registry_host, is_imported_name, to_familiar_name
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import ContainerSpec, ServiceSpec, SharedName
from swarm.model.store.view import StoreView
from swarm.model.users import User
from swarm.plan.images.needs import extract_digest
from swarm.plan.networks.stacks import belongs_to_stacks, find_stack
from swarm.plan.ownership import is_stack_covered, list_owned_stacks

STACK_NAME_SEPARATORS = ("-", "_", "/")
"""The characters that can follow the name of a stack in the name of one of its images."""


def find_image_refusal(view: StoreView, spec: ServiceSpec, stacks: Collection[str]) -> str:
    """Return why a deployer of `stacks` may not run the spec's image, or an empty string if the store shows no reason.

    The store only has the images that nodes have offered to each other. The task's node checks all others.
    """
    runtime = spec.task.runtime
    if not isinstance(runtime, ContainerSpec):
        return ""
    name, digest = _normalize_image_name(runtime.image), extract_digest(runtime.image)
    images = [image for node in view.nodes() for image in node.description.images]
    if digest and any(image.digest == digest for image in images):
        return find_local_image_refusal(view, stacks, runtime.image, [name]) or find_local_image_refusal(
            view, stacks, runtime.image, list_offered_image_names(view, digest)
        )
    if not digest and any(
        to_familiar_name(shared.name) == name and not shared.is_uploaded
        for image in images
        for shared in image.all_names
    ):
        return find_local_image_refusal(view, stacks, runtime.image, [name])
    return ""


def find_local_image_refusal(view: StoreView, stacks: Collection[str], image: str, names: Collection[str]) -> str:
    """Return the reason why a deployer of `stacks` may not run a local image, or an empty string if running it is allowed.

    `names` lists the image's names, and `image` is the reference in the spec. One permitted name is enough, because
    only an admin, or a user who uploads the image's content, can give an image another name.
    """
    own_stacks = [stack.casefold() for stack in stacks]
    all_stacks = {*list_stacks(view), *own_stacks}
    owners = [find_owner_stack(name, all_stacks) for name in names]
    if any(not owner or is_stack_covered(view, own_stacks, owner) for owner in owners):
        return ""
    reason = f"belongs to the stack {min(owners)}" if owners else "has no name to identify its stack"
    example = f"{own_stacks[0]}-app" if own_stacks else "app"
    return f"image {image} is a local image that {reason}; use an image from a registry, or one named like {example}"


def make_image_name_test(view: StoreView, deployer: User) -> Callable[[str], bool]:
    """Return a function that tells whether an image name belongs to one of the deployer's stacks."""
    own_stacks = list_owned_stacks(view, deployer)
    all_stacks = {*list_stacks(view), *own_stacks}

    def is_own_name(name: str) -> bool:
        owner = find_owner_stack(name, all_stacks)
        return bool(owner) and is_stack_covered(view, own_stacks, owner)

    return is_own_name


def find_owner_stack(name: str, stacks: Collection[str]) -> str:
    """Return the stack that a local image of this name belongs to, or an empty string. The longest matching stack wins."""
    repository = _normalize_image_name(name).rpartition(":")[0]
    path = repository.partition("/")[2] if get_registry_host(repository) else repository
    # `blog/shop-app` belongs to blog, and `acme/blog-app` does too unless acme is a stack.
    for text in (path, path.rpartition("/")[2]):
        matching = [stack for stack in stacks if text == stack or text.startswith(_list_stack_image_prefixes(stack))]
        if matching:
            return max(matching, key=len)
    return ""


def list_stacks(view: StoreView) -> set[str]:
    """Return the names of all stacks in lower case: those in the store, and those that have a deployer or a service."""
    users = () if view.cluster is None else view.cluster.people
    stacks = {stack.casefold() for user in users for stack in user.stacks}
    stacks |= {stack.name.casefold() for stack in view.stacks.all()}
    for service in view.services():
        name, label = service.spec.name.casefold(), service.spec.labels.get(STACK_LABEL, "").casefold()
        # A deployer chooses the label freely, so it only counts if the service's name agrees with it.
        if label and name.startswith(f"{label}_"):
            stacks.add(label)
        elif "_" in name:
            stacks.add(name.partition("_")[0])
    return stacks - {""}


def list_shared_names(view: StoreView, digest: str) -> list[SharedName]:
    """Return the names that nodes report for the image with this digest, without duplicates."""
    images = [image for node in view.nodes() for image in node.description.images if image.digest == digest]
    return [*dict.fromkeys(shared for image in images for shared in image.all_names)]


def list_offered_image_names(view: StoreView, digest: str) -> list[str]:
    """Return the tagged names under which nodes have made the image with this digest available to the cluster.

    A node reports the first name of an image, and the names under which it was uploaded. Additional names are taken
    from revisions that admins created using those names, unless the image is only an import's copy of a registry's.
    """
    names = [shared.name for shared in list_shared_names(view, digest)]
    if not all(map(is_imported_name, names)):
        names += [
            image
            for spec, image in _list_image_uses(view)
            if spec.confinement is None and extract_digest(image) == digest
        ]
    return [*dict.fromkeys(map(_normalize_image_name, names))]


def find_substitute_image_name(view: StoreView, image: str) -> str:
    """Return the name that a node must use instead of NAME when it records the image `NAME@DIGEST`, or "" if it can
    keep NAME.

    A substitute is needed if the cluster knows the digest only under other names. The node reports the recorded name to
    the managers, so recording NAME would add it to the image's known names.
    """
    names = list_offered_image_names(view, extract_digest(image))
    return "" if not names or _normalize_image_name(image) in names else names[0]


def may_assign_image_name(view: StoreView, image: str) -> bool:
    """Return True if a node that fetches `NAME@DIGEST` from another node may tag the image as NAME.

    The digest must have been offered to the cluster under that name from a node's own engine. An upload does not count,
    because a deployer could otherwise replace the public image whose name matches their stack. In addition,
    a deployer's revision must not retag
    a name that a service in another stack uses without a digest.
    """
    name, digest = _normalize_image_name(image), extract_digest(image)
    if name not in list_offered_image_names(view, digest):
        return False
    shared_names = list_shared_names(view, digest)
    offered = {_normalize_image_name(shared.name) for shared in shared_names if not shared.is_uploaded}
    uploaded = {_normalize_image_name(shared.name) for shared in shared_names if shared.is_uploaded}
    if name in uploaded or not offered:
        return False
    repository = name.rpartition(":")[0]  # the substring test avoids parsing the image of most revisions
    uses = [
        (spec, extract_digest(used))
        for spec, used in _list_image_uses(view)
        if repository in used and _normalize_image_name(used) == name
    ]
    deployers = [spec.confinement.stacks for spec, used in uses if used == digest and spec.confinement is not None]
    unpinned = [spec for spec, used in uses if not used]
    return all(_is_own_service(view, spec, stacks) for spec in unpinned for stacks in deployers)


def _list_image_uses(view: StoreView) -> Iterator[tuple[ServiceSpec, str]]:
    """Yield the spec and the image of every stored revision that runs a container."""
    for service in view.services():
        for revision in view.revisions_of(service.id):
            runtime = revision.spec.task.runtime
            if isinstance(runtime, ContainerSpec):
                yield revision.spec, runtime.image


def _normalize_image_name(image: str) -> str:
    return to_familiar_name(image.partition("@")[0])


def _list_stack_image_prefixes(stack: str) -> tuple[str, ...]:
    return tuple([stack + separator for separator in STACK_NAME_SEPARATORS])


def _is_own_service(view: StoreView, spec: ServiceSpec, stacks: Collection[str]) -> bool:
    """Return whether the service belongs to the stacks of a confinement."""
    return belongs_to_stacks(spec.name, stacks) and not view.stacks.is_foreign(find_stack(spec), stacks)
