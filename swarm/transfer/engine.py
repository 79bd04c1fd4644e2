"""The Docker Engine API calls that image and volume transfers need. Inspect and list calls return the engine's JSON
unchanged.
"""

from __future__ import annotations

import base64
import json
from collections.abc import AsyncGenerator, AsyncIterable, Collection, Mapping
from contextlib import aclosing, suppress
from functools import partial
from typing import Any, NoReturn
from urllib.parse import quote, urlencode

import trio
from attrs import field

from swarm.classes import frozen
from swarm.http.docker_client import DockerClient, EngineError, EngineUnavailable
from swarm.http.values import Headers
from swarm.model.image import PINNED_IMAGE_HOST, parse_registry_image
from swarm.model.specs import ImagePlatforms
from swarm.model.tag_times import build_tag_event_query
from swarm.model.volumes.prune_guard import PRUNE_GUARD_OPTIONS, strip_prune_guard
from swarm.ports.storage import disk
from swarm.ports.storage.image_store import ImageStoreLocator
from swarm.ports.system.runtime_execs import kill_runtime_execs
from swarm.transfer.messages import UnusedImage

ENGINE_CALL_TIMEOUT_S = 600.0
"""The timeout in seconds of ordinary engine calls. It is long so that a backup or a transfer outlasts a stalled engine."""
PAUSE_CALL_TIMEOUT_S = 30.0
"""The timeout in seconds for pausing or unpausing a container. Other containers may be paused meanwhile."""
UNPAUSE_STUCK_S = 1.0
"""Seconds after which an unanswered request to unpause a container may be deadlocked."""
PROGRESS_TIMEOUT_S = 600.0
"""Seconds without progress after which a push, a pull or a load fails. The timeout is long because engines report
nothing while unpacking a layer.
"""
LABEL_SERVICE_ID = "swarm.service.id"
"""The container label that holds the service ID. It is duplicated from `executors.docker.config`, whose imports would
make the transfer process larger.
"""


@frozen
class LoopbackRegistryLogin:
    """The port and the password of this node's loopback registry."""

    port: int
    password: str = field(repr=False)

    @property
    def address(self) -> str:
        """The registry's host:port, as it appears in image names."""
        return f"127.0.0.1:{self.port}"

    @property
    def auth_header(self) -> tuple[str, str]:
        """The header that passes this login to the engine with a push or a pull."""
        return _build_auth_header(username="swarm", password=self.password, serveraddress=self.address)


class LocalEngine:
    """The Docker Engine behind a Unix socket. Every method raises `EngineError` or its subclass `EngineUnavailable`."""

    def __init__(self, socket_path: str, prune_guard_file: str = "") -> None:
        self._prune_guard_file = prune_guard_file
        self._client = DockerClient(partial(trio.open_unix_socket, socket_path))
        self._image_store = ImageStoreLocator()

    async def get_root_directory(self) -> str:
        """Return the directory in which the engine stores its data."""
        return str((await self._call_engine("GET", "/info")).get("DockerRootDir") or "/")

    async def find_image_directories(self) -> tuple[str, ...]:
        """Return the directories in which the engine stores its images."""
        return await self._image_store.find_directories(await self._call_engine("GET", "/info"))

    async def is_podman(self) -> bool:
        """Return True if Podman serves the socket."""
        return "Podman" in str((await self._call_engine("GET", "/version")).get("Components"))

    # --- images ----------------------------------------------------------------------------------------------------
    async def inspect_image(self, image: str) -> dict[str, Any] | None:
        """Return an image's description, or None if the engine does not have it."""
        return await self._inspect_object(f"/images/{quote(image)}/json")

    async def is_image_complete(self, image: str) -> bool:
        """Return False if the containerd store lacks a blob that is needed to push the image.

        The legacy store, and engines before version 28, list no manifests. Their images count as complete.
        """
        description = await self._inspect_object(f"/images/{quote(image)}/json?manifests=1") or {}
        manifests = description.get("Manifests")
        return not manifests or any(entry.get("Kind") == "image" and entry.get("Available") for entry in manifests)

    async def list_image_names(self, pattern: str) -> dict[str, str]:
        """Map the names of the images that match a pattern, such as `swarm.invalid/*`, to their image IDs."""
        query = urlencode({"filters": json.dumps({"reference": [pattern]})})
        images = await self._call_engine("GET", f"/images/json?{query}")
        return {name: image["Id"] for image in images for name in image.get("RepoTags") or ()}

    async def list_images(self) -> list[dict[str, Any]]:
        """Return the descriptions of all images except intermediate build steps."""
        return list(await self._call_engine("GET", "/images/json"))

    async def list_used_image_ids(self) -> set[str]:
        """Return the image IDs of all containers, running or not."""
        return {str(container["ImageID"]) for container in await self._call_engine("GET", "/containers/json?all=1")}

    async def list_unused_images(self, registry_address: str) -> list[UnusedImage]:
        """Return the images that `docker image prune --all` would remove, except those being pushed to `registry_address`."""
        used, unused = await self.list_used_image_ids(), []
        for image in await self.list_images():
            names = [
                name for key in ("RepoTags", "RepoDigests") for name in image.get(key) or () if "<none>" not in name
            ]
            if str(image["Id"]) not in used and not any(name.startswith(f"{registry_address}/") for name in names):
                user_names = tuple([name for name in names if not name.startswith(f"{PINNED_IMAGE_HOST}/")])
                unused.append(UnusedImage(str(image["Id"]), user_names, int(image.get("Size") or 0)))
        return unused

    async def is_image_used(self, image_id: str) -> bool:
        """Return whether any container, running or not, was created from an image."""
        query = urlencode({"all": 1, "filters": json.dumps({"ancestor": [image_id]})})
        return bool(await self._call_engine("GET", f"/containers/json?{query}"))

    async def tag(self, image: str, repository: str, tag: str) -> None:
        """Add a name to an image."""
        await self._call_engine("POST", f"/images/{quote(image)}/tag?{urlencode({'repo': repository, 'tag': tag})}")

    async def list_tag_events(self, now: float) -> list[dict[str, Any]]:
        """Return the engine's recent `tag` and `load` events, or an empty list if the request fails."""
        target = f"/events?{urlencode(build_tag_event_query(now))}"
        events = self._client.stream_progress("GET", target, idle_timeout_s=ENGINE_CALL_TIMEOUT_S)
        try:
            async with aclosing(events):
                return [event async for event in events]
        except EngineError:  # A proxy or an authorization plugin may refuse the events.
            return []

    async def untag(self, name: str) -> None:
        """Remove a name, if it exists, without pruning parent images."""
        await self._call_engine("DELETE", f"/images/{quote(name)}?noprune=1", missing_ok=True)

    async def remove_image(self, name: str) -> bool:
        """Remove an image name, along with any layers that no other image needs. Return False if a container needs the
        image.
        """
        try:
            await self._call_engine("DELETE", f"/images/{quote(name)}", missing_ok=True)
        except EngineUnavailable:
            raise
        except EngineError:
            return False
        return True

    async def remove_unused_image(self, image: UnusedImage) -> bool:
        """Remove an image and all of its names. Return False if a container has started to use it."""
        removed = [await self.remove_image(name) for name in (*image.names, image.id)]
        return all(removed)

    async def inspect_registry_image(self, image: str, username: str, password: str) -> ImagePlatforms:
        """Ask the image's registry for the digest and platforms that the image name currently refers to."""
        headers = (_build_auth_header(username=username, password=password),)
        return parse_registry_image(await self._call_engine("GET", f"/distribution/{quote(image)}/json", headers))

    def push(self, repository: str, tag: str, login: LoopbackRegistryLogin) -> AsyncGenerator[dict[str, Any], None]:
        """Push an image, and yield the engine's progress messages."""
        return self._stream_progress(f"/images/{repository}/push?{urlencode({'tag': tag})}", login)

    def pull(self, repository: str, digest: str, login: LoopbackRegistryLogin) -> AsyncGenerator[dict[str, Any], None]:
        """Pull an image, and yield the engine's progress messages."""
        return self._stream_progress(f"/images/create?{urlencode({'fromImage': repository, 'tag': digest})}", login)

    async def load(self, archive: AsyncIterable[bytes]) -> None:
        """Load the images in a tar archive."""
        headers = (("Content-Type", "application/x-tar"),)
        progress = self._client.stream_progress(
            "POST", "/images/load", headers, archive, idle_timeout_s=PROGRESS_TIMEOUT_S
        )
        async with aclosing(progress) as messages:
            async for _ in messages:
                pass  # a failure arrives as a message, and is raised

    # --- volumes ---------------------------------------------------------------------------------------------------
    async def list_volumes(self) -> list[dict[str, Any]]:
        """Return the descriptions of all volumes."""
        return list((await self._call_engine("GET", "/volumes")).get("Volumes") or ())

    async def inspect_volume(self, name: str) -> dict[str, Any] | None:
        """Return a volume's description, or None if the engine does not have it."""
        return await self._inspect_object(f"/volumes/{quote(name, safe='')}")

    async def create_volume(self, name: str, labels: Mapping[str, str]) -> dict[str, Any]:
        """Create a local volume unless it exists, and return its description."""
        body = {"Name": name, "Labels": dict(labels)}
        if disk.is_file(self._prune_guard_file):
            try:
                guarded = {**body, "DriverOpts": dict(PRUNE_GUARD_OPTIONS)}
                return dict(await self._call_engine("POST", "/volumes/create", body=guarded))
            except EngineUnavailable:
                raise
            except EngineError:
                pass  # this engine does not know the option
        return dict(await self._call_engine("POST", "/volumes/create", body=body))

    async def list_mounted_volumes(self) -> set[str]:
        """Return the names of the volumes that running containers mount."""
        containers = await self._call_engine("GET", "/containers/json")
        return {mount.get("Name", "") for container in containers for mount in container.get("Mounts") or ()}

    async def remove_volume(self, name: str) -> None:
        """Remove a volume, if it exists. Raises `EngineError` if a container refers to it."""
        await self._call_engine("DELETE", f"/volumes/{quote(name, safe='')}", missing_ok=True)

    async def ensure_volume_path(self, name: str) -> str:
        """Return the directory of a local volume, creating the volume if it is missing."""
        return _get_mountpoint(await self.create_volume(name, {}))

    async def find_volume_path(self, name: str) -> str:
        """Return the directory of a local volume, or an empty string if the volume is missing."""
        volume = await self.inspect_volume(name)
        return "" if volume is None else _get_mountpoint(volume)

    async def list_volume_consumers(self, name: str, except_services: Collection[str] = ()) -> list[str]:
        """Return the names of the running containers that mount a volume. Containers of the services whose IDs are in
        `except_services` are omitted.
        """
        query = urlencode({"filters": json.dumps({"volume": [name]})})
        containers = await self._call_engine("GET", f"/containers/json?{query}")
        others = [
            container
            for container in containers
            if (container.get("Labels") or {}).get(LABEL_SERVICE_ID) not in except_services
        ]
        return [str(other["Names"][0]).lstrip("/") for other in others if not await self._has_exited(other["Id"])]

    async def _has_exited(self, container: str) -> bool:
        """Return True if the container has exited or is gone.

        The engine's container list is not enough: it still shows a container that exited while the disk was full.
        """
        found = await self.inspect_container(container)
        return found is None or found["State"]["Status"] == "exited"

    # --- containers ------------------------------------------------------------------------------------------------
    async def inspect_container(self, container: str) -> dict[str, Any] | None:
        """Return a container's description, or None if the engine does not have it."""
        return await self._inspect_object(f"/containers/{quote(container, safe='')}/json")

    async def list_containers(self) -> list[dict[str, Any]]:
        """Return the summaries of all containers, running or not."""
        return list(await self._call_engine("GET", "/containers/json?all=1"))

    async def set_restart_policy(self, container: str, name: str, attempts_max: int) -> None:
        """Change a container's restart policy."""
        body = {"RestartPolicy": {"Name": name, "MaximumRetryCount": attempts_max}}
        await self._call_engine("POST", f"/containers/{quote(container)}/update", body=body)

    async def start(self, container: str) -> None:
        """Start a container, unless it is running."""
        await self._change_state(container, "start")

    async def stop(self, container: str) -> None:
        """Stop a container with its own signal and grace period, if it is running."""
        await self._change_state(container, "stop")

    async def _change_state(self, container: str, verb: str) -> None:
        try:
            await self._call_engine("POST", f"/containers/{quote(container)}/{verb}")
        except EngineError as error:
            if error.status != 304:  # the container already has that state
                raise

    async def pause(self, container: str) -> None:
        """Freeze all processes of a container."""
        await self._call_engine("POST", f"/containers/{quote(container)}/pause", timeout_s=PAUSE_CALL_TIMEOUT_S)

    async def unpause(self, container: str) -> None:
        """Resume a paused container. Raises `EngineError` if it is not paused."""
        target, failure = f"/containers/{quote(container)}/unpause", None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._break_unpause_deadlock, container)
            try:
                await self._call_engine("POST", target, timeout_s=PAUSE_CALL_TIMEOUT_S)
            except EngineError as error:
                failure = error  # the nursery would wrap it in a group
            nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure

    async def _break_unpause_deadlock(self, container: str) -> NoReturn:
        while True:
            await trio.sleep(UNPAUSE_STUCK_S)
            with suppress(EngineError, OSError):
                # Inspecting the container would wait for the lock that the request to unpause holds.
                for summary in await self.list_containers():
                    if summary["State"] == "paused" and f"/{container}" in (summary["Names"] or ()):
                        kill_runtime_execs(summary["Id"])

    # --- networks --------------------------------------------------------------------------------------------------
    async def list_networks(self) -> list[dict[str, Any]]:
        """Return the descriptions of all networks."""
        return list(await self._call_engine("GET", "/networks"))

    async def replace_network_with_placeholder(self, name: str, labels: dict[str, str]) -> None:
        """Replace a network with one that has no addresses, that no container can join, and that no prune removes."""
        await self._call_engine("DELETE", f"/networks/{quote(name, safe='')}", missing_ok=True)
        await self._call_engine("POST", "/networks/create", body={"Name": name, "ConfigOnly": True, "Labels": labels})

    # --- requests --------------------------------------------------------------------------------------------------
    def _stream_progress(self, target: str, login: LoopbackRegistryLogin) -> AsyncGenerator[dict[str, Any], None]:
        return self._client.stream_progress("POST", target, (login.auth_header,), idle_timeout_s=PROGRESS_TIMEOUT_S)

    async def _inspect_object(self, target: str) -> dict[str, Any] | None:
        description: dict[str, Any] | None = await self._call_engine("GET", target, missing_ok=True)
        return description

    async def _call_engine(
        self,
        method: str,
        target: str,
        headers: Headers = (),
        body: object = None,
        *,
        missing_ok: bool = False,
        timeout_s: float = ENGINE_CALL_TIMEOUT_S,
    ) -> Any:
        try:
            return await self._client.call(method, target, headers, body, timeout_s=timeout_s)
        except EngineError as error:
            if missing_ok and error.status == 404:
                return None
            raise


def is_plain_volume(volume: Mapping[str, Any]) -> bool:
    """Return whether a volume is an ordinary directory of the engine, without a driver or options."""
    return volume.get("Driver") == "local" and not strip_prune_guard(volume.get("Options"))


def _get_mountpoint(volume: Mapping[str, Any]) -> str:
    if not is_plain_volume(volume):
        raise EngineError(f"cannot transfer volume {volume.get('Name')}: it has a driver or driver options")
    return str(volume["Mountpoint"])


def _build_auth_header(**login: str) -> tuple[str, str]:
    return "X-Registry-Auth", base64.urlsafe_b64encode(json.dumps(login).encode()).decode()
