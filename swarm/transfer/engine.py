"""The few calls of this machine's engine that move images. Each takes a connection of its own."""

from __future__ import annotations

import base64
import json
from collections.abc import AsyncGenerator, Collection, Iterator, Mapping
from contextlib import aclosing, contextmanager
from typing import Any
from urllib.parse import quote, urlencode

import trio
from attrs import frozen

from swarm.http.client import BadAnswer, fetch, read
from swarm.http.values import Headers
from swarm.model.image import KEPT_HOST

CALL_S = 30.0
"""For calls that change a name or read a description."""
SILENCE_S = 600.0
"""A push or a pull that says nothing for so long has failed. Engines tell its progress, but not while they unpack a layer."""
LABEL_SERVICE_ID = "swarm.service.id"
"""As in `executors.docker.config`, which is too heavy for the transfer process."""

JSON: Headers = (("Content-Type", "application/json"),)


class EngineError(Exception):
    """The engine's own words for what it refused."""


class NoEngine(EngineError):
    """The engine does not answer now."""


@frozen
class Login:
    """The password of a registry on this machine."""

    port: int
    password: str

    @property
    def place(self) -> str:
        """The registry's HOST:PORT in the names of images."""
        return f"127.0.0.1:{self.port}"

    @property
    def header(self) -> tuple[str, str]:
        """The login as the engine takes it with each pull and push."""
        return login_header({"username": "swarm", "password": self.password, "serveraddress": self.place})


@frozen
class UnusedImage:
    """An image as its engine describes it."""

    id: str
    names: tuple[str, ...]
    """With a tag, or with a digest. Those that swarm gave are left out."""
    size_bytes: int


def login_header(login: dict[str, str]) -> tuple[str, str]:
    """A login as the engine takes it."""
    return "X-Registry-Auth", base64.urlsafe_b64encode(json.dumps(login).encode()).decode()


class LocalEngine:
    """The engine behind a unix socket."""

    def __init__(self, path: str) -> None:
        self._path = path

    async def inspect(self, image: str) -> dict[str, Any] | None:
        """An image's description; None if the engine does not have it."""
        answer = await self._call("GET", f"/images/{quote(image)}/json", missing_ok=True)
        found: dict[str, Any] | None = json.loads(answer) if answer else None
        return found

    async def names(self, pattern: str) -> dict[str, str]:
        """The names that match a pattern such as `swarm.invalid/*`, each with the id of its image."""
        query = urlencode({"filters": json.dumps({"reference": [pattern]})})
        images = json.loads(await self._call("GET", f"/images/json?{query}"))
        return {name: image["Id"] for image in images for name in image.get("RepoTags") or ()}

    async def images(self) -> list[dict[str, Any]]:
        """All images but the steps of builds."""
        found: list[dict[str, Any]] = json.loads(await self._call("GET", "/images/json"))
        return found

    async def used_images(self) -> set[str]:
        """The ids of those that containers were made of, running or not."""
        return {str(one["ImageID"]) for one in json.loads(await self._call("GET", "/containers/json?all=1"))}

    async def unused_images(self, place: str) -> list[UnusedImage]:
        """All that no container was made of, whoever brought them: what `docker image prune --all` takes. One with a name at
        `place` is just being pushed there."""
        used, found = await self.used_images(), []
        for image in await self.images():
            names = [
                name for key in ("RepoTags", "RepoDigests") for name in image.get(key) or () if "<none>" not in name
            ]
            if str(image["Id"]) not in used and not any(name.startswith(f"{place}/") for name in names):
                own = tuple([name for name in names if not name.startswith(f"{KEPT_HOST}/")])
                found.append(UnusedImage(str(image["Id"]), own, int(image.get("Size") or 0)))
        return found

    async def tag(self, image: str, repository: str, tag: str) -> None:
        """Give an image another name."""
        await self._call("POST", f"/images/{quote(image)}/tag?{urlencode({'repo': repository, 'tag': tag})}")

    async def untag(self, name: str) -> None:
        """Take a name away. Succeeds if there is none."""
        await self._call("DELETE", f"/images/{quote(name)}?noprune=1", missing_ok=True)

    async def digest_in_registry(self, image: str, login: dict[str, str]) -> str:
        """What the registry has under this name."""
        answer = await self._call("GET", f"/distribution/{quote(image)}/json", headers=(login_header(login),))
        return str(json.loads(answer)["Descriptor"]["digest"])

    async def is_used(self, image: str) -> bool:
        """Whether any container, running or not, was made of the image with this id."""
        query = urlencode({"all": 1, "filters": json.dumps({"ancestor": [image]})})
        return bool(json.loads(await self._call("GET", f"/containers/json?{query}")))

    async def list_volumes(self) -> list[dict[str, Any]]:
        """Return the descriptions of all volumes."""
        return list(json.loads(await self._call("GET", "/volumes")).get("Volumes") or ())

    async def inspect_volume(self, name: str) -> dict[str, Any] | None:
        """Return a volume's description; None if the engine does not have it."""
        answer = await self._call("GET", f"/volumes/{quote(name, safe='')}", missing_ok=True)
        return dict(json.loads(answer)) if answer else None

    async def create_volume(self, name: str, labels: Mapping[str, str]) -> dict[str, Any]:
        """Create a local volume unless it exists, and return its description."""
        body = json.dumps({"Name": name, "Labels": dict(labels)}).encode()
        return dict(json.loads(await self._call("POST", "/volumes/create", JSON, body)))

    async def remove_volume(self, name: str) -> None:
        """Remove a volume, if it exists. Raises `EngineError` if a container refers to it."""
        await self._call("DELETE", f"/volumes/{quote(name, safe='')}", missing_ok=True)

    async def volume_place(self, name: str) -> str:
        """Where the files of a local volume are. It is made if it is missing."""
        return _place(await self.create_volume(name, {}))

    async def find_volume(self, name: str) -> str:
        """Where the files of a local volume are; empty if the engine does not have it."""
        found = await self.inspect_volume(name)
        return "" if found is None else _place(found)

    async def volume_users(self, name: str, except_services: Collection[str] = ()) -> list[str]:
        """Return the names of the running containers with a volume, leaving out the tasks of the services with these ids."""
        query = urlencode({"filters": json.dumps({"volume": [name]})})
        found = json.loads(await self._call("GET", f"/containers/json?{query}"))
        others = [one for one in found if (one.get("Labels") or {}).get(LABEL_SERVICE_ID) not in except_services]
        return [str(one["Names"][0]).lstrip("/") for one in others]

    async def inspect_container(self, container: str) -> dict[str, Any] | None:
        """Return a container's description; None if the engine does not have it."""
        answer = await self._call("GET", f"/containers/{quote(container, safe='')}/json", missing_ok=True)
        return dict(json.loads(answer)) if answer else None

    async def pause(self, container: str) -> None:
        """Have none of its processes run, until `go_on`."""
        await self._call("POST", f"/containers/{quote(container)}/pause")

    async def go_on(self, container: str) -> None:
        """The end of a pause. Raises `EngineError` if it is paused no longer."""
        await self._call("POST", f"/containers/{quote(container)}/unpause")

    async def folder(self) -> str:
        """Where it keeps everything."""
        return str(json.loads(await self._call("GET", "/info")).get("DockerRootDir") or "/")

    async def remove(self, name: str) -> bool:
        """Take a name away, with the layers that no other image needs. False if a container needs the image."""
        try:
            await self._call("DELETE", f"/images/{quote(name)}", missing_ok=True)
        except NoEngine:
            raise
        except EngineError:
            return False
        return True

    async def remove_unused(self, image: dict[str, Any]) -> bool:
        """Take all names of an `UnusedImage` away, and so the image. False if a container needs it by now."""
        removed = [await self.remove(name) for name in (*image["names"], image["id"])]
        return all(removed)

    def push(self, repository: str, tag: str, login: Login) -> AsyncGenerator[dict[str, Any], None]:
        """Push, and produce the engine's messages. Raises `EngineError`."""
        return self._follow(f"/images/{repository}/push?{urlencode({'tag': tag})}", login)

    def pull(self, repository: str, digest: str, login: Login) -> AsyncGenerator[dict[str, Any], None]:
        """Pull, and produce the engine's messages. Raises `EngineError`."""
        return self._follow(f"/images/create?{urlencode({'fromImage': repository, 'tag': digest})}", login)

    async def _follow(self, target: str, login: Login) -> AsyncGenerator[dict[str, Any], None]:
        with _reached():
            with _heard():
                answer = await fetch(await trio.open_unix_socket(self._path), "POST", target, (login.header,))
            if answer.status != 200:
                raise EngineError(message_of(await read(answer)))
            assert not isinstance(answer.body, bytes), "an answer from a socket is read in parts"
            rest = b""
            async with aclosing(answer.body) as parts:
                while True:
                    with _heard():
                        part = await anext(parts, None)
                    if part is None:
                        return
                    *lines, rest = (rest + part).split(b"\n")
                    for line in lines:
                        if line.strip():
                            message: dict[str, Any] = json.loads(line)
                            if "error" in message:
                                raise EngineError(str(message["error"]))
                            yield message

    async def _call(
        self, method: str, target: str, headers: Headers = (), body: bytes = b"", *, missing_ok: bool = False
    ) -> bytes:
        with trio.move_on_after(CALL_S), _reached():
            answer = await fetch(await trio.open_unix_socket(self._path), method, target, headers, body)
            text = await read(answer)
            if answer.status == 404 and missing_ok:
                return b""
            if answer.status >= 300:
                raise EngineError(message_of(text))
            return text
        raise NoEngine(f"the engine did not answer within {CALL_S:g} s")


@contextmanager
def _heard() -> Iterator[None]:
    """Give up an engine that is silent for too long."""
    with trio.move_on_after(SILENCE_S) as wait:
        yield
    if wait.cancelled_caught:
        raise EngineError(f"the engine has said nothing for {SILENCE_S / 60:g} minutes")


@contextmanager
def _reached() -> Iterator[None]:
    """Raises `NoEngine` if the engine cannot be reached, or ends before its answer does."""
    try:
        yield
    except (OSError, BadAnswer) as error:
        raise NoEngine(f"the engine does not answer: {error}") from None


def is_plain(volume: Mapping[str, Any]) -> bool:
    """Return whether a volume is an ordinary directory of the engine, without a driver or options."""
    return volume.get("Driver") == "local" and not volume.get("Options")


def _place(volume: Mapping[str, Any]) -> str:
    if not is_plain(volume):
        raise EngineError(f"volume {volume.get('Name')} is not a plain one of this engine")
    return str(volume["Mountpoint"])


def message_of(answer: bytes, otherwise: str = "") -> str:
    """The reason in a refusal of an engine or a node. Without one, `otherwise`, or else the whole answer."""
    try:
        return str(json.loads(answer)["message"])
    except (ValueError, KeyError, TypeError):
        return otherwise or answer.decode("utf-8", "replace").strip()
