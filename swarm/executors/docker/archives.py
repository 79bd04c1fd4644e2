"""Reads, writes, and stats files in containers through the engine's archive API."""

from __future__ import annotations

import base64
import json
from contextlib import suppress
from urllib.parse import quote

import trio
from attrs import define

from swarm.executors.base import TemporaryError
from swarm.executors.docker.connection.calls import HijackedEngineConnection, RawEngineClient, format_engine_refusal
from swarm.executors.docker.redaction import hide_mount_options
from swarm.executors.exec import ExecOutputCallback, FileCopySpec, FileStat, StreamOnlyMixin
from swarm.http.client import HttpClientError
from swarm.http.values import Response
from swarm.moved import add_released_names

GO_FILE_MODE_DIRECTORY_BIT = 1 << 31
"""The directory bit of Go's file mode, which is the format that the engine reports."""
SYMLINK_DEPTH_MAX = 16


async def open_archive(engine: RawEngineClient, container: str, copy: FileCopySpec) -> ArchiveUpload | ArchiveDownload:
    """Open an archive stream that reads or writes files in a container. As with `docker cp`, relative paths start at
    the container's root.
    """
    target = f"/containers/{container}/archive?path={quote(copy.path, safe='/')}"
    if not copy.is_written:
        return ArchiveDownload(await engine.open("GET", target))
    target += "&noOverwriteDirNonDir=true" + ("&copyUIDGID=true" if copy.keeps_owners else "")
    head = "Connection: close", "Content-Type: application/x-tar", "Transfer-Encoding: chunked"
    return ArchiveUpload(await engine.hijack("PUT", target, head))


async def stat_container_path(engine: RawEngineClient, container: str, path: str) -> FileStat | None:
    for _ in range(SYMLINK_DEPTH_MAX):
        connection = await engine.hijack(
            "HEAD", f"/containers/{container}/archive?path={quote(path, safe='/')}", ("Connection: close",)
        )
        async with connection.stream:
            if await connection.read_head() != 200:
                return None
        stat = json.loads(base64.b64decode(connection.get_header("X-Docker-Container-Path-Stat")))
        if not stat["linkTarget"]:
            return FileStat(stat["name"], bool(stat["mode"] & GO_FILE_MODE_DIRECTORY_BIT))
        path = stat["linkTarget"]
    return None


@define(eq=False)
class ArchiveDownload(StreamOnlyMixin):
    """An `ExecProcess` whose output is a tar archive of files in a container."""

    _answer: Response

    async def run(self, output: ExecOutputCallback) -> int:
        assert not isinstance(self._answer.body, bytes), "expected a streamed response body"
        try:
            async for part in self._answer.body:
                await output(part, False)
        except HttpClientError as error:
            raise TemporaryError(f"the Docker Engine failed: {error}") from None
        return 0

    async def send(self, data: bytes) -> None:
        """Discard the data; a download takes no input."""

    async def send_end(self) -> None:
        """Do nothing; a download takes no input."""

    async def aclose(self) -> None:
        if not isinstance(self._answer.body, bytes):
            await self._answer.body.aclose()


@define(eq=False)
class ArchiveUpload(StreamOnlyMixin):
    """An `ExecProcess` that reads a tar archive as input and extracts it into a container."""

    _connection: HijackedEngineConnection

    async def run(self, output: ExecOutputCallback) -> int:
        status = await self._connection.read_head()
        text = await self._connection.read_to_end()
        if status < 300:
            return 0
        await output(f"{hide_mount_options(format_engine_refusal(text))}\n".encode(), True)
        return 1

    async def send(self, data: bytes) -> None:
        # the engine rejected the upload; `run` reports why
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            await self._connection.stream.send_all(b"%x\r\n%b\r\n" % (len(data), data))

    async def send_end(self) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            await self._connection.stream.send_all(b"0\r\n\r\n")

    async def aclose(self) -> None:
        await trio.aclose_forcefully(self._connection.stream)


add_released_names(__name__)
