"""Looks up image tags in their registries through this machine's engine. A command can start the lookups in advance."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar
from importlib import import_module
from threading import Semaphore, Thread

from swarm.classes import frozen
from swarm.commands.common.context import Context
from swarm.model.hidden import HIDDEN_REGISTRY_AUTH, UNCHANGED_REGISTRY_AUTH
from swarm.model.image import add_default_tag, get_registry_host
from swarm.model.specs import ContainerSpec, ImagePlatforms
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.images import InspectRegistryImage, ResolveImage

LOOKUP_TIMEOUT_S = 10.0
CONCURRENT_LOOKUPS_MAX = 8
"""The maximum number of concurrent lookups. It keeps a large stack within a registry's rate limit."""

_lookups: ContextVar[dict[str, Future[ImagePlatforms]] | None] = ContextVar("lookups", default=None)
"""The lookups by image name with its tag. It is None outside `remember_lookups`."""


@contextmanager
def remember_lookups() -> Iterator[None]:
    """Cache registry lookups within the block. The key is only the image, so all lookups must use this machine's login."""
    token = _lookups.set({})
    try:
        yield
    finally:
        _lookups.reset(token)


def forget_lookups() -> None:
    """Discard the results so far, so that `look_up_image` asks the registries again."""
    if lookups := _lookups.get():
        lookups.clear()


def start_lookups(containers: Iterable[ContainerSpec]) -> None:
    """Start looking up these containers' images in the background. Call this within `remember_lookups`."""
    places = Semaphore(CONCURRENT_LOOKUPS_MAX)
    for container in containers:
        import_module("swarm.executors.docker.connection.client")  # Threads that import the SDK at once can deadlock.
        _start_lookup(container, places)


@frozen
class FailedLookup:
    reason: str
    is_missing: bool = False
    """Whether the registry answered that it has no such image. Any other failure says nothing about the image."""


def look_up_image(
    runtime: ContainerSpec, unresponsive_registries: set[str], context: Context | None
) -> ImagePlatforms | FailedLookup:
    """Ask the registry for the image's digest and platforms, with this machine's credentials and then the cluster's."""
    from swarm.executors.base import ExecutorError

    # Imported here because loading the Docker client is slow, and most commands do not need it.
    from swarm.executors.docker.image_pulls import RegistryTimeout, UnreadableLogin, is_missing_image_error

    registry = get_registry_host(runtime.image)
    if registry in unresponsive_registries:
        return FailedLookup("the registry did not respond earlier")
    try:
        return _start_lookup(runtime, Semaphore()).result()
    except RegistryTimeout as error:
        unresponsive_registries.add(registry)
        return FailedLookup(str(error))
    except UnreadableLogin as error:
        reason, answer = str(error), ""
    except ExecutorError as error:
        reason = answer = str(error)
    try:
        if context is not None and (found := _inspect_with_cluster_login(context, runtime.image)):
            return found
    except SwarmError as error:
        # The cluster's login may see a private image, so its result counts, unless the node did not try one.
        if error.code not in (ErrorCode.NOT_FOUND, ErrorCode.DENIED, ErrorCode.INVALID):
            answer = error.text
    return FailedLookup(reason, is_missing_image_error(runtime.image, answer))


def _inspect_with_cluster_login(context: Context, image: str) -> ImagePlatforms:
    """Return an image's digest and platforms, using the cluster's registry credentials. Raises `SwarmError`."""
    try:
        return context.ask_or_raise(InspectRegistryImage(image), LOOKUP_TIMEOUT_S)
    except SwarmError as error:
        if error.code is not ErrorCode.INVALID:
            raise
    # An older daemon does not know that request, and can only return the digest.
    return ImagePlatforms(context.ask_or_raise(ResolveImage(image), LOOKUP_TIMEOUT_S))


def _start_lookup(container: ContainerSpec, places: Semaphore) -> Future[ImagePlatforms]:
    # Imported here because loading the Docker client is slow, and most commands do not need it.
    from swarm.executors.docker.image_pulls import inspect_registry_image

    is_hidden = container.registry_auth in (HIDDEN_REGISTRY_AUTH, UNCHANGED_REGISTRY_AUTH)
    login, lookups = "" if is_hidden else container.registry_auth, _lookups.get()
    lookup = Future[ImagePlatforms]()

    def run() -> None:
        try:
            with places:
                lookup.set_result(inspect_registry_image(container.image, login, os.environ))
        except Exception as error:  # `result` raises it again.
            lookup.set_exception(error)

    known = lookup if lookups is None else lookups.setdefault(add_default_tag(container.image), lookup)
    if known is lookup:
        Thread(target=run, name="registry lookup", daemon=True).start()  # A thread pool would delay the exit.
    return known
