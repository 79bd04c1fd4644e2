"""Pins a stack to the images that the project's containers run, so that an import upgrades nothing."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

from attrs import evolve

from swarm.commands.common import output
from swarm.commands.common.context import DAEMON_REQUEST_TIMEOUT_S, Context
from swarm.commands.common.progress import WaitOptions
from swarm.commands.compose.stack import Stack
from swarm.commands.images.images import try_wait_for_distribution
from swarm.commands.services.image_digests import get_container, pin_digest_if_in_registry, replace_image
from swarm.commands.stacks.images import ResolveImagePolicy, pin_images
from swarm.commands.takeover.drift import has_same_image_name, list_containers
from swarm.commands.takeover.node import ProjectNode
from swarm.model.compose_projects import ComposeProject, ImportAction, ImportStep, ProjectImage
from swarm.model.image import add_default_tag, is_immutable_reference, make_imported_name
from swarm.model.specs import ServiceSpec
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.images import SpreadImage

SPREAD_TIMEOUT_S = 180.0
"""Seconds for which the project keeps running while other nodes fetch its images."""


def find_running_images(project: ComposeProject, stack: Stack) -> dict[str, ProjectImage]:
    """Return the image to keep for each service. One without a container gets that of another with the same image name."""
    own = {
        spec.name: container.image
        for spec in stack.services
        for container in list_containers(project, spec)[:1]
        if has_same_image_name(spec, container) and not is_immutable_reference(get_container(spec).image)
    }
    by_name = {get_container(spec).image: own[spec.name] for spec in stack.services if spec.name in own}
    found = {spec.name: own.get(spec.name) or by_name.get(get_container(spec).image) for spec in stack.services}
    return {name: image for name, image in found.items() if image is not None}


def pin_running_images(node: ProjectNode, stack: Stack) -> Stack:
    """Return the stack with pinned images. Other nodes fetch an image from the project's node unless a registry has it.

    An image that no container runs is resolved as in a deploy.
    """
    running, silent = find_running_images(node.project, stack), set[str]()
    pinned: dict[tuple[str, str], ServiceSpec] = {}
    others = evolve(stack, services=tuple([spec for spec in stack.services if spec.name not in running]))
    resolved = pin_images(
        node.context, others, (), resolve=ResolveImagePolicy.AUTO, with_auth=False, build=False, plan=False
    )
    specs = {spec.name: spec for spec in resolved.services}
    for spec in stack.services:
        if (image := running.get(spec.name)) is not None:
            key = get_container(spec).image, image.id
            if key not in pinned:
                # The name of a build must not be looked up, because a registry could have a stranger's image under it.
                known = evolve(image, digests=()) if spec.name in stack.built else image
                pinned[key] = _pin_image(node, spec, known, silent)
            same = replace_image(spec, get_container(pinned[key]).image)
            specs[spec.name] = evolve(same, image_platforms=pinned[key].image_platforms)
    return evolve(stack, services=tuple([specs[spec.name] for spec in stack.services]))


def _pin_image(node: ProjectNode, spec: ServiceSpec, image: ProjectImage, silent: set[str]) -> ServiceSpec:
    for digest in image.digests:
        if pinned := pin_digest_if_in_registry(node.context, spec, digest, silent):
            return pinned
    name = add_default_tag(get_container(spec).image)
    target = make_imported_name(name) if image.digests else name
    step = ImportStep(node.project.name, ImportAction.SHARE_IMAGE, source=image.id, target=target)
    digest = node.run_step(step, f"the sharing of image {name}", lambda text: f"image {name}: {text}")
    return replace_image(spec, f"{name}@{digest}")


def spread_shared_images(context: Context, stack: Stack, volumes: Collection[str]) -> None:
    """Copy the images that only nodes have to the other nodes, so that no service is down while its image travels.

    A service that mounts one of `volumes` stays on the project's node. A node that is slow or fails only causes a
    warning, because a task fetches its image anyway.
    """
    images: dict[str, str] = {}
    target_nodes: dict[str, tuple[str, ...]] = {}
    for container in map(get_container, stack.services):
        name, _, digest = container.image.partition("@")
        if digest and digest not in images and not any(mount.source in volumes for mount in container.mounts):
            with suppress(SwarmError):  # no node shares a registry's image
                target_nodes[digest] = context.ask_or_raise(SpreadImage(digest), DAEMON_REQUEST_TIMEOUT_S)
                images[digest] = name
    if images:
        wait = WaitOptions(timeout_s=SPREAD_TIMEOUT_S, quiet=context.quiet)
        if not (result := try_wait_for_distribution(context, images, target_nodes, wait)).is_done:
            reason = result.error.text if result.error else result.text
            output.warn([f"a service may start late, because not all nodes have its image yet ({reason})"])
