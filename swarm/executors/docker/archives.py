"""Files of containers, as the engine's archives: to read them, to write them, and what a path leads to."""

from __future__ import annotations

import base64
import json
from contextlib import suppress
from urllib.parse import quote

import trio
from attrs import define

from swarm.executors.base import TemporaryError
from swarm.executors.docker.connection.calls import EngineCalls, Hijacked, refusal
from swarm.executors.docker.redaction import hide_mount_options
from swarm.executors.exec import Copy, FileStat, Output, PlainStreams
from swarm.http.client import BadAnswer
from swarm.http.values import Response

DIRECTORY_BIT = 1 << 31
"""A directory in the modes of Go, which the engine reports."""
LINKS_MAX = 16


async def open_archive(engine: EngineCalls, container: str, copy: Copy) -> ArchiveIn | ArchiveOut:
    """Read or write files. Relative paths begin at the container's root, as with `docker cp`."""
    target = f"/containers/{container}/archive?path={quote(copy.path, safe='/')}"
    if not copy.is_written:
        return ArchiveOut(await engine.open("GET", target))
    target += "&noOverwriteDirNonDir=true" + ("&copyUIDGID=true" if copy.keeps_owners else "")
    head = "Connection: close", "Content-Type: application/x-tar", "Transfer-Encoding: chunked"
    return ArchiveIn(await engine.hijack("PUT", target, head))


async def file_stat(engine: EngineCalls, container: str, path: str) -> FileStat | None:
    for _ in range(LINKS_MAX):
        connection = await engine.hijack(
            "HEAD", f"/containers/{container}/archive?path={quote(path, safe='/')}", ("Connection: close",)
        )
        async with connection.stream:
            if await connection.head() != 200:
                return None
        found = json.loads(base64.b64decode(connection.header("X-Docker-Container-Path-Stat")))
        if not found["linkTarget"]:
            return FileStat(found["name"], bool(found["mode"] & DIRECTORY_BIT))
        path = found["linkTarget"]
    return None


@define(eq=False)
class ArchiveOut(PlainStreams):
    """Files of a container, as a `RunningProgram` that prints their archive."""

    _answer: Response

    async def run(self, output: Output) -> int:
        assert not isinstance(self._answer.body, bytes), "the client reads bodies as they arrive"
        try:
            async for part in self._answer.body:
                await output(part, False)
        except BadAnswer as error:
            raise TemporaryError(f"the Docker Engine failed: {error}") from None
        return 0

    async def send(self, data: bytes) -> None:
        """Nothing reads input."""

    async def send_end(self) -> None:
        """Nothing reads input."""

    async def aclose(self) -> None:
        if not isinstance(self._answer.body, bytes):
            await self._answer.body.aclose()


@define(eq=False)
class ArchiveIn(PlainStreams):
    """Files for a container, as a `RunningProgram` that reads their archive."""

    _connection: Hijacked

    async def run(self, output: Output) -> int:
        status = await self._connection.head()
        text = await self._connection.rest()
        if status < 300:
            return 0
        await output(f"{hide_mount_options(refusal(text))}\n".encode(), True)
        return 1

    async def send(self, data: bytes) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):  # it was refused
            await self._connection.stream.send_all(b"%x\r\n%b\r\n" % (len(data), data))

    async def send_end(self) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            await self._connection.stream.send_all(b"0\r\n\r\n")

    async def aclose(self) -> None:
        await trio.aclose_forcefully(self._connection.stream)
