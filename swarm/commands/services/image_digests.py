"""Resolves an image tag to a digest once, when a service is created or updated.

Tags are mutable. With only `app:latest` in its spec, a service would run whatever each node has under that name, an
update to a newer `app:latest` would change nothing, and a rollback could not restore the older image. With the digest
in the spec, all tasks run the same image, and every revision keeps its own.
"""

from __future__ import annotations

import os
from enum import StrEnum

from attrs import evolve

from swarm.commands.common import output
from swarm.commands.common.context import Context, exit_with_error, exit_with_usage_error, fail
from swarm.model.hidden import HIDDEN_REGISTRY_AUTH, UNCHANGED_REGISTRY_AUTH
from swarm.model.image import (
    add_default_tag,
    find_image_problem,
    format_image_name,
    get_registry_host,
    is_immutable_reference,
)
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.images import GetImageOrigin, ImageOrigin, OfferImage, OfferProgress, ResolveImage

LOOKUP_TIMEOUT_S = 10.0


def add_registry_credentials(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec with registry credentials added, if `docker login` has stored any on this host for the image's
    registry.

    Exit with an error if the credentials cannot be read.
    """
    runtime = get_container(spec)
    from swarm.executors.base import ExecutorError
    from swarm.executors.docker.image_pulls import encode_local_credentials  # Slow: loads the Docker client.

    try:
        credentials = encode_local_credentials(runtime.image) or runtime.registry_auth
    except ExecutorError as error:
        exit_with_error(str(error))
    return evolve(spec, task=evolve(spec.task, runtime=evolve(runtime, registry_auth=credentials)))


class ImageFrom(StrEnum):
    """The source from which an image name is resolved."""

    AUTO = "auto"
    """Use the locally built image if there is one, and otherwise the image from the registry."""
    HERE = "here"
    REGISTRY = "registry"


def resolve_image(
    context: Context, spec: ServiceSpec, unresponsive_registries: set[str], source: str = "", *, plan_only: bool = False
) -> ServiceSpec:
    """Return the spec with its image pinned to a digest. The digest comes from the locally built image or from the
    registry.

    `source` is the value of `--image-from`. See `pin_registry_digest` for `unresponsive_registries`.
    """
    if source not in ("", *ImageFrom):
        exit_with_usage_error(f"--image-from {source!r} is not valid: use one of {', '.join(ImageFrom)}")
    if source == ImageFrom.REGISTRY:
        return pin_registry_digest(spec, unresponsive_registries, context)
    pinned = pin_local_image(
        context, spec, unresponsive_registries, plan_only=plan_only, is_local_image=source == ImageFrom.HERE
    )
    return pinned or pin_registry_digest(spec, unresponsive_registries, context)


def pin_local_image(
    context: Context,
    spec: ServiceSpec,
    unresponsive_registries: set[str],
    *,
    plan_only: bool = False,
    is_local_image: bool = False,
) -> ServiceSpec | None:
    """Offer a locally built image to the other nodes, and return the spec pinned to the image's digest. Return None if
    the image was not built locally.

    A locally built image takes precedence over a registry image with the same name, which may belong to someone else.
    With `is_local_image`, the user asserts that the image is local. With `plan_only`, nothing is offered, so a new
    build has no digest.
    """
    runtime = spec.task.runtime
    if (
        not isinstance(runtime, ContainerSpec)
        or is_immutable_reference(runtime.image)
        or find_image_problem(runtime.image)
    ):
        return None
    try:
        origin = context.ask_or_raise(GetImageOrigin(runtime.image), LOOKUP_TIMEOUT_S)
    except SwarmError as error:
        if is_local_image:
            fail(error)
        return None  # This host has no engine, or the engine does not have the image.
    if not is_local_image and (
        origin.is_built is False
        or (origin.is_built is None and _is_registry_image(spec, origin, unresponsive_registries))
    ):
        return None
    digest = origin.offered or ("" if plan_only else offer_image(context, runtime.image).digest)
    return replace_image(spec, add_default_tag(runtime.image) + (f"@{digest}" if digest else ""))


def _is_registry_image(spec: ServiceSpec, origin: ImageOrigin, unresponsive_registries: set[str]) -> bool:
    """Return True if a local image of unknown origin is the same as the image in the registry. Exit with an error if
    the registry has a different image with that name.
    """
    runtime = get_container(pin_registry_digest(spec, unresponsive_registries, print_note=False))
    digest = runtime.image.partition("@")[2]
    if digest and digest not in origin.digests:
        exit_with_error(
            f"image {format_image_name(runtime.image)} is on this machine, and its registry has a different image "
            "with that name",
            hint="use --image-from here for the local image, or --image-from registry for the registry's image",
        )
    return bool(digest)


def replace_image(spec: ServiceSpec, image: str) -> ServiceSpec:
    return evolve(spec, task=evolve(spec.task, runtime=evolve(get_container(spec), image=image)))


def get_container(spec: ServiceSpec) -> ContainerSpec:
    assert isinstance(spec.task.runtime, ContainerSpec), "the service must run a container"
    return spec.task.runtime


def offer_image(context: Context, image: str, *, print_note: bool = True) -> OfferProgress:
    """Make an image in the local engine available to other nodes, showing progress. Exit with an error if that fails."""
    from swarm.commands.common.progress import ProgressDisplay

    last, display = OfferProgress(), ProgressDisplay(context.quiet)
    try:
        for last in context.stream(OfferImage(image)):
            if last.text:
                display.show(f"{image}: {last.text}")
    except SwarmError as error:
        display.end()
        fail(error)
    display.end()
    if print_note:
        output.note(f"note: image {image} was built locally; other nodes fetch it from this node")
    return last


def pin_registry_digest(
    spec: ServiceSpec, unresponsive_registries: set[str], context: Context | None = None, *, print_note: bool = True
) -> ServiceSpec:
    """Return the spec pinned to its image's digest, which is resolved through the local Docker Engine. Return the spec
    unchanged if the digest cannot be resolved.

    If the engine has no credentials for the registry, the node that `context` is connected to retries with the
    cluster's credentials.

    `unresponsive_registries` collects the registries (see `get_registry_host`) that did not respond during this
    command, so that the command never waits for the same registry twice.
    """
    runtime = spec.task.runtime
    if (
        not isinstance(runtime, ContainerSpec)
        or is_immutable_reference(runtime.image)
        or find_image_problem(runtime.image)
    ):
        return spec
    from swarm.executors.base import ExecutorError

    # Imported here because loading the Docker client is slow, and most commands do not need it.
    from swarm.executors.docker.image_pulls import RegistryTimeout, resolve_image_digest

    registry = get_registry_host(runtime.image)
    if registry in unresponsive_registries:
        if print_note:
            _note_unresolved_image(runtime.image, "the registry did not respond earlier")
        return spec
    login = "" if runtime.registry_auth in (HIDDEN_REGISTRY_AUTH, UNCHANGED_REGISTRY_AUTH) else runtime.registry_auth
    try:
        image = resolve_image_digest(runtime.image, login, os.environ)
    except ExecutorError as error:
        if isinstance(error, RegistryTimeout):
            unresponsive_registries.add(registry)
        elif context is not None and (digest := _resolve_with_cluster_login(context, runtime.image)):
            return replace_image(spec, f"{add_default_tag(runtime.image)}@{digest}")
        if print_note:
            _note_unresolved_image(runtime.image, str(error))
        return spec
    return replace_image(spec, image)


def _resolve_with_cluster_login(context: Context, image: str) -> str:
    """Resolve an image's digest with the cluster's registry credentials. Return "" if that fails."""
    try:
        return context.ask_or_raise(ResolveImage(image), LOOKUP_TIMEOUT_S)
    except SwarmError:
        return ""


def _note_unresolved_image(image: str, reason: str) -> None:
    output.note(
        f"note: no registry resolved {image} to a digest ({reason}); each node uses its local image or pulls the image itself"
    )
