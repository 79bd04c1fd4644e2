"""Reads, writes, and stats files in containers through the engine's archive API."""

from __future__ import annotations

import base64
import json
from contextlib import suppress
from pathlib import PurePosixPath
from typing import Any
from urllib.parse import quote

import trio
from attrs import define

from swarm.executors.base import ExecutorError, TemporaryError
from swarm.executors.docker.connection.calls import HijackedEngineConnection, RawEngineClient, format_engine_refusal
from swarm.executors.docker.hidden_mounts import ContainerMounts, make_absolute_path
from swarm.executors.docker.redaction import hide_mount_options
from swarm.executors.exec import ExecOutputCallback, FileCopySpec, FileStat, StreamOnlyMixin, format_device_refusal
from swarm.http.client import HttpClientError
from swarm.http.values import Response
from swarm.model.text.quote import truncate_input

GO_FILE_MODE_DIRECTORY_BIT = 1 << 31
"""The directory bit of Go's file mode, which is the format that the engine reports."""
GO_FILE_MODE_DEVICE_BIT = 1 << 26
SYMLINK_DEPTH_MAX = 16


async def open_archive(engine: RawEngineClient, container: str, copy: FileCopySpec) -> ArchiveUpload | ArchiveDownload:
    """Open an archive stream that reads or writes files in a container. As with `docker cp`, relative paths start at
    the container's root.
    """
    target = f"/containers/{container}/archive?path={quote(copy.path, safe='/')}"
    if not copy.is_written:
        return ArchiveDownload(await engine.open("GET", target))
    # The engine keeps the owners that the archive records. Its `copyUIDGID` option is not used for `keeps_owners`,
    # because that option replaces them with the container's user.
    target += "&noOverwriteDirNonDir=true"
    head = "Connection: close", "Content-Type: application/x-tar", "Transfer-Encoding: chunked"
    return ArchiveUpload(await engine.hijack("PUT", target, head))


async def stat_container_path(engine: RawEngineClient, container: str, path: str) -> FileStat | None:
    """Return information about a path in a container, or None if it does not exist. Raises `ExecutorError` for a device."""
    stat = await _fetch_path_stat(engine, container, path)
    if stat is None:
        return None
    if stat["mode"] & GO_FILE_MODE_DEVICE_BIT:
        raise ExecutorError(format_device_refusal(truncate_input(path)))
    target: dict[str, Any] | None = stat
    for _ in range(SYMLINK_DEPTH_MAX):
        if target is None or not target["linkTarget"]:
            break
        target = await _fetch_path_stat(engine, container, target["linkTarget"])
    is_directory = target is not None and bool(target["mode"] & GO_FILE_MODE_DIRECTORY_BIT)
    return FileStat(stat["name"], is_directory, stat["linkTarget"])


async def has_container_path(engine: RawEngineClient, container: str, path: str) -> bool:
    """Return True if a path exists in a container."""
    return await _fetch_path_stat(engine, container, path) is not None


async def resolve_visible_path(
    engine: RawEngineClient, container: str, mounts: ContainerMounts, path: str, *, is_written: bool = False
) -> PurePosixPath:
    """Resolve the symbolic links in a container's path, which need not exist. Raise `ExecutorError` if the path is on a
    mount that the archive API cannot see.

    As in the archive API, a final link is followed only if the path is written to, or ends in `/` or `/.`.
    """
    # The engine reports a link's target only for the last component, so each component is looked up in turn.
    resolved, exists = PurePosixPath("/"), True
    names = make_absolute_path(path).parts[1:]
    follows_last = is_written or path.endswith(("/", "/."))
    for position, name in enumerate(names, 1):
        resolved /= name
        if exists and (follows_last or position < len(names)):
            stat = await _fetch_path_stat(engine, container, str(resolved))
            exists = stat is not None
            if stat is not None and stat["linkTarget"]:
                resolved = make_absolute_path(stat["linkTarget"])
    mount = mounts.find_hidden_mount(resolved)
    if mount is not None:
        raise ExecutorError(
            f"cannot copy {truncate_input(path)}: {mount} is an in-memory file system, which the Docker Engine cannot "
            "copy to or from; pipe the data through `swarm exec -i` with `cat` or `tar` instead"
        )
    return resolved


async def _fetch_path_stat(engine: RawEngineClient, container: str, path: str) -> dict[str, Any] | None:
    """Return the engine's description of a path without following a final symbolic link, or None if it does not exist."""
    connection = await engine.hijack(
        "HEAD", f"/containers/{container}/archive?path={quote(path, safe='/')}", ("Connection: close",)
    )
    async with connection.stream:
        if await connection.read_head() != 200:
            return None
    stat: dict[str, Any] = json.loads(base64.b64decode(connection.get_header("X-Docker-Container-Path-Stat")))
    return stat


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
