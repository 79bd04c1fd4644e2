"""Pulls images. Tasks that need the same image share one pull, which runs to completion even if the task that requested
it is gone.

Other nodes of the cluster are tried before the registry. An image that a node offers was built there, and a registry
may have someone else's image under the same name.

A registry error is non-retryable for a task, and is reported with the registry's own message. A replacement task may
find the image later or on another node; silent retries would only hide the problem.
"""

from __future__ import annotations

import base64
import binascii
import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from typing import TYPE_CHECKING, Any

import trio
from attrs import define, field

from swarm.executors.base import ExecutorError, TemporaryError
from swarm.executors.capabilities import ClusterImages, SharedImage
from swarm.executors.docker.connection.engine import Engine, apply_docker_context
from swarm.executors.docker.image_access import is_local_tag
from swarm.executors.docker.image_ledger import PulledImageLedger
from swarm.executors.docker.registry_credentials import EngineAuthConfig, load_registry_credentials
from swarm.model.image import (
    NO_SPACE_HINT,
    add_default_tag,
    get_registry_host,
    is_no_space_error,
    parse_registry_image,
    to_familiar_name,
)
from swarm.model.registry_auth import decode_registry_auth
from swarm.model.specs import ImagePlatforms
from swarm.ports import threads

if TYPE_CHECKING:
    from docker import APIClient

CONCURRENT_PULLS_MAX = 3
"""The maximum number of concurrent pulls. Each one uses a thread and a lot of bandwidth."""
REGISTRY_TIMEOUT_S = 10
"""Seconds to wait for a registry to resolve an image before treating it as unreachable."""
LOST_IMAGE_HINT = "if the image was built on a node, no node has it anymore: rebuild it and update the service"
SERVICE_LOGIN_HINT = (
    "the registry refused the service's own credentials; renew them with --with-registry-auth, or remove them with "
    "`swarm svc update --no-with-registry-auth`"
)
LOGIN_HINT = (
    "if the registry requires credentials, run `swarm registry login` to make the credentials available to all nodes"
)


class UnreadableLogin(ExecutorError):
    """A registry denied an anonymous request, which was sent because the stored credentials could not be read."""


class RegistryTimeout(ExecutorError):
    """Raised when the engine responds but the image's registry does not."""


@define
class _PendingPull:
    done: trio.Event = field(factory=trio.Event)
    error: ExecutorError | None = None
    brought: SharedImage | None = None


class ImagePuller:
    """Pulls images into one engine. Pulls run in the executor's nursery."""

    def __init__(self, engine: Engine, ledger: PulledImageLedger | None = None) -> None:
        self._engine = engine
        self._ledger = ledger
        self.cluster: ClusterImages | None = None
        self._limiter = trio.CapacityLimiter(CONCURRENT_PULLS_MAX)
        self._in_progress: dict[tuple[str, str], _PendingPull] = {}
        self.pulled = self.failed = 0
        """The numbers of successful and failed pulls."""

    async def pull(self, image: str, registry_auth: str, nursery: trio.Nursery) -> SharedImage | None:
        """Wait until the image is available on this node. If it was fetched from another node, return the
        `SharedImage`, because such an image has different local names. Otherwise, return None.

        Raises `ExecutorError` with the registry's message if the pull fails.
        """
        key = (image, registry_auth)
        pull = self._in_progress.get(key)
        if pull is None:
            auth = parse_auth(registry_auth)
            pull = self._in_progress[key] = _PendingPull()
            nursery.start_soon(self._run_pull, key, pull, auth)
        await pull.done.wait()
        if pull.error is not None:
            raise pull.error
        return pull.brought

    async def _run_pull(
        self, pull_key: tuple[str, str], pending_pull: _PendingPull, auth: EngineAuthConfig | None
    ) -> None:
        image, _ = pull_key
        # Preset the error so that waiters get one if this task is canceled.
        pending_pull.error = TemporaryError(f"pulling {image} was interrupted")
        try:
            if self.cluster is not None and "@" in image:
                pending_pull.brought = await self.cluster.bring(image)
            # A 404 on container creation can also refer to a network or a plugin, so the image may already exist.
            if pending_pull.brought is None and not await is_local_tag(self._engine, image):
                # Without a cluster, nothing would clean up the records.
                async with self._ledger.recording_pull(image) if self._ledger and self.cluster else nullcontext():
                    await self._pull_from_registry(image, auth)
            pending_pull.error = None
            self.pulled += 1
        except ExecutorError as error:
            pending_pull.error = error
            self.failed += 1
        finally:
            del self._in_progress[pull_key]
            pending_pull.done.set()

    async def _pull_from_registry(self, image: str, auth: EngineAuthConfig | None) -> None:
        """Pull an image with the service's credentials (`auth`), the cluster's, or this node's own, in that order.

        If the registry refuses one set of credentials, the next is tried, so that an expired login never hides a valid
        one. The error names each login that was refused.
        """
        hints: list[str] = []
        error = ""
        if auth is not None:
            if not (error := await self._try_pull(image, auth)):
                return
            if not is_auth_error(error):
                raise _make_pull_error(image, error, hints)
            hints.append(SERVICE_LOGIN_HINT)
        cluster = None if self.cluster is None else await self.cluster.login(image)
        if cluster is not None:
            if not (error := await self._try_pull(image, {"username": cluster.username, "password": cluster.password})):
                return
            if not is_auth_error(error):
                raise _make_pull_error(image, error, hints)
            hints.append(
                f"the cluster's registry credentials for user {cluster.username} are {cluster.age}; renew them with "
                "`swarm registry login`"
            )
        own, why_no_login = await threads.run_sync(partial(_load_node_credentials, image), abandon_on_cancel=True)
        if own or not hints:
            if not (error := await self._try_pull(image, own)):
                return
            if why_no_login or (is_auth_error(error) and not own):
                hints.append(why_no_login or LOGIN_HINT)
            elif is_auth_error(error):
                hints.append("the registry refused the credentials of this node's `docker login`")
        raise _make_pull_error(image, error, hints)

    async def _try_pull(self, image: str, login: EngineAuthConfig) -> str:
        """Pull an image with one set of credentials. Return the registry's error, or an empty string on success."""

        def pull(api: APIClient) -> str:
            from docker.utils import parse_repository_tag

            repository, tag = parse_repository_tag(image)
            return find_pull_error(api.pull(repository, tag or "latest", stream=True, decode=True, auth_config=login))

        try:
            asking = partial(self._engine.ask, pull, failing_is_final=True)
            return await threads.run_sync(asking, limiter=self._limiter, abandon_on_cancel=True)
        except TemporaryError:
            raise
        except ExecutorError as refused:
            return str(refused)


def _make_pull_error(image: str, error: str, hints: Sequence[str]) -> ExecutorError:
    if is_no_space_error(error):
        return ExecutorError(f"not enough disk space for image {image}: {error}; {NO_SPACE_HINT}")
    may_be_local = "@" in image and not get_registry_host(image)
    parts = [f"image {image} is not on this node and cannot be pulled: {error}", *[LOST_IMAGE_HINT] * may_be_local]
    return ExecutorError("; ".join([*parts, *hints]))


def _load_node_credentials(image: str) -> tuple[EngineAuthConfig, str]:
    """Return (credentials, error) for an image's registry, using this node's own credentials. If they cannot be read,
    the reason is returned instead of raised, because public images need no credentials.
    """
    try:
        return load_registry_credentials(image), ""
    except ExecutorError as error:
        return {}, str(error)


def resolve_image_digest(image: str, registry_auth: str, env: Mapping[str, str]) -> str:
    """Return `image` pinned to its current digest in the registry. See `inspect_registry_image`."""
    return f"{add_default_tag(image)}@{inspect_registry_image(image, registry_auth, env).digest}"


def inspect_registry_image(image: str, registry_auth: str, env: Mapping[str, str]) -> ImagePlatforms:
    """Return the current digest and the platforms of `image` in its registry. The registry is queried through the
    engine that the `docker` command would use. This call blocks.

    Raises `RegistryTimeout` if the registry does not respond in time, and another `ExecutorError` if there is no engine
    or the registry does not have the image.
    """
    from requests.exceptions import ReadTimeout

    auth = parse_auth(registry_auth)
    login, login_error = _load_node_credentials(image) if auth is None else (auth, "")

    def fetch_description(api: APIClient) -> ImagePlatforms:
        api.timeout = REGISTRY_TIMEOUT_S
        inspect: Callable[..., dict[str, Any]] = api.inspect_distribution
        try:
            return parse_registry_image(inspect(image, auth_config=login))
        except ReadTimeout:
            raise RegistryTimeout(f"the image's registry did not respond within {REGISTRY_TIMEOUT_S} s") from None

    try:
        return Engine(apply_docker_context(env)).ask(fetch_description, failing_is_final=True)
    except ExecutorError as error:
        if login_error and is_auth_error(str(error)):
            raise UnreadableLogin(
                f"access was denied, and this machine's login cannot be read: {login_error}"
            ) from error
        raise


def encode_local_credentials(image: str) -> str:
    """Return the credentials that `docker login` has stored on this host for the image's registry, encoded for a spec.
    Return an empty string if there are none.
    """
    try:
        credentials = load_registry_credentials(image)
    except ExecutorError as error:
        raise ExecutorError(f"the credentials for image {image} cannot be read: {error}") from None
    return base64.urlsafe_b64encode(json.dumps(credentials, sort_keys=True).encode()).decode() if credentials else ""


def find_pull_error(progress: Iterable[Any]) -> str:
    """Return the last error in a pull's progress messages, or an empty string if there is none."""
    error = ""
    for message in progress:
        if isinstance(message, dict):
            detail = message.get("errorDetail")
            error = str(message.get("error") or (isinstance(detail, dict) and detail.get("message")) or error)
    return error


def is_auth_error(error: str) -> bool:
    """Return True if credentials might fix this pull error. The error text can be misleading, because most registries
    tell anonymous users that a private image does not exist.
    """
    return any(word in error.lower() for word in ("denied", "unauthorized", "no basic auth", "authentication required"))


def is_missing_image_error(image: str, error: str) -> bool:
    """Return True if the error of a lookup is the registry's answer that it has no such image.

    Docker Hub denies access to a repository that does not exist, as is the case for most names of local builds. A denial
    by another registry does not count, because an expired login causes the same error.
    """
    if "error parsing HTTP" in error or "page not found" in error:  # A proxy has answered in place of the registry.
        return False
    phrases = ["manifest unknown", "name unknown", "not found", "no such manifest", "no such image"]
    if not get_registry_host(to_familiar_name(image)):
        phrases += ["requested access to the resource is denied", "repository does not exist"]
    return any(phrase in error.lower() for phrase in phrases)


def parse_auth(registry_auth: str) -> EngineAuthConfig | None:
    """Decode a spec's registry credentials, a base64-encoded JSON object as used by `docker login` and the Engine API.
    Return None if there are none.
    """
    if not registry_auth:
        return None
    try:
        credentials = json.loads(decode_registry_auth(registry_auth))
    except (binascii.Error, ValueError, RecursionError):
        credentials = None
    if not isinstance(credentials, dict):
        raise ExecutorError("the registry credentials are not a base64-encoded JSON object")
    return credentials
