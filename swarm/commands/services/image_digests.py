"""Asks the registry which image a name refers to now, once, when a service is written.

Tags move. With only `app:latest` in its spec, a service would run whatever each node has under that name, an update to
a newer `app:latest` would change nothing, and a rollback would return to it. With the digest in the spec, all tasks run
the same image, and every revision keeps its own.
"""

from __future__ import annotations

import os
from enum import StrEnum

from attrs import evolve

from swarm.commands.common import output
from swarm.commands.common.context import Context, fail, stop, usage
from swarm.model.hidden import HIDDEN_LOGIN, SAME_LOGIN
from swarm.model.image import image_name, image_problem, names_one_image, registry_of, with_tag
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.images import GetImageOrigin, ImageOrigin, OfferImage, OfferProgress, ResolveImage

ORIGIN_S = 10.0


def with_credentials(spec: ServiceSpec) -> ServiceSpec:
    """The spec with the credentials that `docker login` has stored on this machine for its image's registry, if there
    are any.

    Ends the command when they cannot be read.
    """
    runtime = container_of(spec)
    from swarm.executors.base import ExecutorError
    from swarm.executors.docker.image_pulls import credentials_for  # loads an engine's client, as below

    try:
        found = credentials_for(runtime.image) or runtime.registry_auth
    except ExecutorError as error:
        stop(str(error))
    return evolve(spec, task=evolve(spec.task, runtime=evolve(runtime, registry_auth=found)))


class ImageFrom(StrEnum):
    """Which image a name means."""

    AUTO = "auto"
    """The one that was built on this machine, or else the registry's."""
    HERE = "here"
    REGISTRY = "registry"


def resolved(
    context: Context, spec: ServiceSpec, silent: set[str], source: str = "", *, plan: bool = False
) -> ServiceSpec:
    """The spec with the digest of its image: of the one that was built on this machine, or of the registry's.

    `source` is the value of --image-from, and `silent` that of `with_digest`.
    """
    if source not in ("", *ImageFrom):
        usage(f"--image-from {source!r} is not known: {', '.join(ImageFrom)}")
    if source == ImageFrom.REGISTRY:
        return with_digest(spec, silent, context)
    here = offered(context, spec, silent, plan=plan, is_here=source == ImageFrom.HERE)
    return here or with_digest(spec, silent, context)


def offered(
    context: Context, spec: ServiceSpec, silent: set[str], *, plan: bool = False, is_here: bool = False
) -> ServiceSpec | None:
    """The spec with the digest of an image that was built on this machine, which other nodes can get here from now on. None
    for every other image.

    An image that was built here comes before one of the same name in a registry, which may be a stranger's. With
    `is_here`, the user says that it is this machine's. A `plan` offers nothing, and has no digest for a new build.
    """
    runtime = spec.task.runtime
    if not isinstance(runtime, ContainerSpec) or names_one_image(runtime.image) or image_problem(runtime.image):
        return None
    try:
        origin = context.ask_quietly(GetImageOrigin(runtime.image), ORIGIN_S)
    except SwarmError as error:
        if is_here:
            fail(error)
        return None  # this machine has no engine, or its engine has no such image
    if not is_here and (origin.is_built is False or (origin.is_built is None and _is_known(spec, origin, silent))):
        return None
    digest = origin.offered or ("" if plan else offer(context, runtime.image).digest)
    return with_image(spec, with_tag(runtime.image) + (f"@{digest}" if digest else ""))


def _is_known(spec: ServiceSpec, origin: ImageOrigin, silent: set[str]) -> bool:
    """Whether an image of unknown origin is the registry's. Ends the command if the registry has another one."""
    runtime = container_of(with_digest(spec, silent, with_note=False))
    digest = runtime.image.partition("@")[2]
    if digest and digest not in origin.digests:
        stop(
            f"image {image_name(runtime.image)} is on this machine, and its registry has another one of that name",
            hint="--image-from here takes the one of this machine, --image-from registry the other",
        )
    return bool(digest)


def with_image(spec: ServiceSpec, image: str) -> ServiceSpec:
    return evolve(spec, task=evolve(spec.task, runtime=evolve(container_of(spec), image=image)))


def container_of(spec: ServiceSpec) -> ContainerSpec:
    assert isinstance(spec.task.runtime, ContainerSpec), "only containers have images"
    return spec.task.runtime


def offer(context: Context, image: str, *, with_note: bool = True) -> OfferProgress:
    """Let other nodes get an image of this machine's engine, and show the progress. Ends the command if that fails."""
    from swarm.commands.common.progress import Display

    last, display = OfferProgress(), Display(context.quiet)
    try:
        for last in context.stream(OfferImage(image)):
            if last.text:
                display.show(f"{image}: {last.text}")
    except SwarmError as error:
        display.end()
        fail(error)
    display.end()
    if with_note:
        output.note(f"note: image {image} was built here; other nodes get it from this one")
    return last


def with_digest(
    spec: ServiceSpec, silent: set[str], context: Context | None = None, *, with_note: bool = True
) -> ServiceSpec:
    """The spec with the digest of its image, requested through this machine's Docker Engine. Unchanged when it cannot
    be found out.

    If that engine has no login, the node of `context` asks with the cluster's.

    `silent` holds the registries, by `registry_of`, that did not answer during this command, so that none is waited for
    twice.
    """
    runtime = spec.task.runtime
    if not isinstance(runtime, ContainerSpec) or names_one_image(runtime.image) or image_problem(runtime.image):
        return spec
    from swarm.executors.base import ExecutorError

    # Loads an engine's client, which only commands that need it should wait for.
    from swarm.executors.docker.image_pulls import RegistrySilent, image_of_now

    registry = registry_of(runtime.image)
    if registry in silent:
        if with_note:
            _tell_unknown(runtime.image, "its registry did not answer before")
        return spec
    login = "" if runtime.registry_auth in (HIDDEN_LOGIN, SAME_LOGIN) else runtime.registry_auth
    try:
        image = image_of_now(runtime.image, login, os.environ)
    except ExecutorError as error:
        if isinstance(error, RegistrySilent):
            silent.add(registry)
        elif context is not None and (digest := _digest_by_login(context, runtime.image)):
            return with_image(spec, f"{with_tag(runtime.image)}@{digest}")
        if with_note:
            _tell_unknown(runtime.image, str(error))
        return spec
    return with_image(spec, image)


def _digest_by_login(context: Context, image: str) -> str:
    """The digest that a registry gives to the cluster's login; empty if there is none."""
    try:
        return context.ask_quietly(ResolveImage(image), ORIGIN_S)
    except SwarmError:
        return ""


def _tell_unknown(image: str, why: str) -> None:
    output.note(f"note: no registry resolved {image}, so each node runs the image that it has or can pull ({why})")
