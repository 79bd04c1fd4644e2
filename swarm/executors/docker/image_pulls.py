"""Gets images: once for all tasks that need the same one, and to the end even if the task that asked is gone.

Another node of the cluster is asked first, then the registry. An image that a node has was built there, and a registry may
have a stranger's under the same name.

A registry's error is final for a task, and is reported in the registry's words. A replacement may find the image later,
or on another node. Silent retries would help no one.
"""

from __future__ import annotations

import base64
import binascii
import json
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

import trio
from attrs import define, field

from swarm.executors.base import ExecutorError, TemporaryError
from swarm.executors.capabilities import BroughtImage, ClusterImages, RegistryLogin
from swarm.executors.docker.connection.engine import Engine, in_context
from swarm.executors.docker.image_access import is_local_tag
from swarm.executors.docker.registry_credentials import Login, login_for
from swarm.model.image import registry_of, with_tag
from swarm.ports import threads

if TYPE_CHECKING:
    from docker import APIClient

PULLS_MAX = 3
"""Pulls at once. Each takes a thread and much of the network."""
REGISTRY_TIMEOUT_S = 10
"""Seconds that a registry has to resolve an image. One that takes longer counts as unreachable."""
LOST_HINT = "if it was built on a node, no node has it any more: build it again, and update the service"
LOGIN_HINT = "if it needs a login, `swarm registry login` gives one to all nodes"


class RegistrySilent(ExecutorError):
    """The engine answers, but the image's registry does not."""


@define
class _Pull:
    done: trio.Event = field(factory=trio.Event)
    error: ExecutorError | None = None
    brought: BroughtImage | None = None


class Images:
    """The images of one engine. Pulls run in the executor's nursery."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.cluster: ClusterImages | None = None
        self._limiter = trio.CapacityLimiter(PULLS_MAX)
        self._under_way: dict[tuple[str, str], _Pull] = {}
        self.pulled = self.failed = 0
        """Pulls that have ended, by their outcome."""

    async def pull(self, image: str, registry_auth: str, nursery: trio.Nursery) -> BroughtImage | None:
        """Return once the image is there. One that came from another node has other names than a registry's.

        Raises `ExecutorError` with the registry's error.
        """
        key = (image, registry_auth)
        pull = self._under_way.get(key)
        if pull is None:
            auth = parse_auth(registry_auth)
            pull = self._under_way[key] = _Pull()
            nursery.start_soon(self._run, key, pull, auth)
        await pull.done.wait()
        if pull.error is not None:
            raise pull.error
        return pull.brought

    async def _run(self, key: tuple[str, str], pull: _Pull, auth: Login | None) -> None:
        image, _ = key
        pull.error = TemporaryError(f"pulling {image} was interrupted")
        try:
            if self.cluster is not None and "@" in image:
                pull.brought = await self.cluster.bring(image)
            # The engine's "not found" for a container can also mean a network or a plugin, while the image is there.
            if pull.brought is None and not await is_local_tag(self._engine, image):
                login = await self.cluster.login(image) if self.cluster is not None and auth is None else None
                pulling = partial(self._pull, image, auth, login)
                await threads.run_sync(pulling, limiter=self._limiter, abandon_on_cancel=True)
            pull.error = None
            self.pulled += 1
        except ExecutorError as error:
            pull.error = error
            self.failed += 1
        finally:
            del self._under_way[key]
            pull.done.set()

    def _pull(self, image: str, auth: Login | None, clusters: RegistryLogin | None) -> None:
        """Pull with the service's login `auth`, else with the cluster's, else with this node's own."""
        from docker.utils import parse_repository_tag

        repository, tag = parse_repository_tag(image)
        why_no_login = ""
        if clusters is not None:
            login: Login = {"username": clusters.username, "password": clusters.password}
        elif auth is not None:
            login = auth
        else:
            login, why_no_login = _login_of_node(image)

        def pull(api: APIClient) -> str:
            return last_error(api.pull(repository, tag or "latest", stream=True, decode=True, auth_config=login))

        try:
            error = self._engine.ask(pull, failing_is_final=True)
        except TemporaryError:
            raise
        except ExecutorError as refused:
            error = str(refused)
        if error:
            hint = why_no_login or (LOGIN_HINT if is_denial(error) and not login else "")
            if "@" in image and not registry_of(image):
                hint = f"{LOST_HINT}; {hint}" if hint else LOST_HINT
            if clusters is not None and is_denial(error):
                hint = f"the cluster's login as {clusters.username} is {clusters.age}; `swarm registry login` renews it"
            raise ExecutorError(
                f"image {image} is not on this node and cannot be pulled: {error}" + (f"; {hint}" if hint else "")
            )


def _login_of_node(image: str) -> tuple[Login, str]:
    """This node's own login for an image's registry, and why it cannot be read. That is not an error, since public
    images need no login."""
    try:
        return login_for(image), ""
    except ExecutorError as error:
        return {}, str(error)


def image_of_now(image: str, registry_auth: str, env: Mapping[str, str]) -> str:
    """`image` with its present digest in the registry, requested through the engine that `docker` would use. Blocks.

    Raises `RegistrySilent` when the registry does not answer in time, and another `ExecutorError` when there is no
    engine or the registry does not know the image.
    """
    from requests.exceptions import ReadTimeout

    auth = parse_auth(registry_auth)
    login = _login_of_node(image)[0] if auth is None else auth

    def ask(api: APIClient) -> str:
        api.timeout = REGISTRY_TIMEOUT_S
        inspect: Callable[..., dict[str, Any]] = api.inspect_distribution
        try:
            return str(inspect(image, auth_config=login)["Descriptor"]["digest"])
        except ReadTimeout:
            raise RegistrySilent(f"its registry does not answer within {REGISTRY_TIMEOUT_S} s") from None

    return f"{with_tag(image)}@{Engine(in_context(env)).ask(ask, failing_is_final=True)}"


def credentials_for(image: str) -> str:
    """The login that `docker login` has stored on this machine for the image's registry, in the form of a spec. Empty
    when there is none."""
    try:
        found = login_for(image)
    except ExecutorError as error:
        raise ExecutorError(f"the credentials for image {image} cannot be read: {error}") from None
    return base64.urlsafe_b64encode(json.dumps(found, sort_keys=True).encode()).decode() if found else ""


def last_error(progress: Iterable[Any]) -> str:
    """The error in a pull's progress messages; empty when there is none."""
    error = ""
    for message in progress:
        if isinstance(message, dict):
            detail = message.get("errorDetail")
            error = str(message.get("error") or (isinstance(detail, dict) and detail.get("message")) or error)
    return error


def is_denial(error: str) -> bool:
    """Whether a login might help: to users without one, most registries say that the image does not exist."""
    return any(word in error.lower() for word in ("denied", "unauthorized", "no basic auth", "authentication required"))


def parse_auth(registry_auth: str) -> Login | None:
    """The credentials in a spec: a JSON object in base64, as in `docker login` and the Engine API."""
    if not registry_auth:
        return None
    try:
        found = json.loads(base64.urlsafe_b64decode(registry_auth))
    except (binascii.Error, ValueError, RecursionError):
        found = None
    if not isinstance(found, dict):
        raise ExecutorError("the registry credentials are not base64 of a JSON object")
    return found
