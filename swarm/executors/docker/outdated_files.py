"""Finds a file that a new image has changed, but that its task does not see because a volume covers it.

The engine copies an image's files only into an empty volume, so the volume keeps those of the first image. The search
reads each mount point's directory from the old and the new image, through *readers*: containers that have no mounts and
never start. It begins once the task has started, so it does not delay the start, and a task that copies the files when
it starts gets no warning.
The result is only a warning: a search that fails or reaches a limit reports nothing.
"""

from __future__ import annotations

import logging
import tarfile
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Mapping
from contextlib import aclosing, suppress
from functools import partial
from hashlib import sha256
from io import BufferedReader, RawIOBase
from itertools import islice
from operator import methodcaller
from posixpath import join, normpath
from typing import IO, Any
from urllib.parse import quote

import trio

from swarm.classes import frozen
from swarm.executors.base import ExecutorError
from swarm.executors.docker.archives import has_container_path
from swarm.executors.docker.connection.calls import RawEngineClient
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.removal import remove_container
from swarm.executors.docker.task_volumes import fetch_image_volume_paths
from swarm.http.client import HttpClientError
from swarm.model.ids import NodeId
from swarm.ports import threads
from swarm.runtime.scope import run_shielded

log = logging.getLogger("swarm.docker")

COMPARED_BYTES_MAX = 64 * 1024**2
COMPARED_FILES_MAX = 5_000
"""The limits on reading one directory of an image. Reading this much takes about a second, well within a trial period."""
CONFIRMED_FILES_MAX = 5
"""The maximum number of changed files that are looked up in each volume."""
SEARCH_TIMEOUT_S = 15.0
READ_CHUNK_BYTES = 256 * 1024
LABEL_READER = "swarm.image-reader"
"""The label of a container through which an image is read. Its value is the node's ID."""


@frozen
class FileListing:
    """The files below a path, without the directories."""

    digests: Mapping[str, str]
    """A digest of each file's content, or the target of a symbolic link, by absolute path."""
    is_complete: bool = True


def list_changed_files(old: FileListing, new: FileListing) -> list[str]:
    """Return the paths that are known to differ: first the modified files, then the added and the removed ones."""
    modified = [path for path, digest in new.digests.items() if old.digests.get(path, digest) != digest]
    added = [path for path in new.digests if path not in old.digests and old.is_complete]
    removed = [path for path in old.digests if path not in new.digests and new.is_complete]
    return [*modified, *added, *removed]


class OutdatedFileFinder:
    """Searches one node's containers for outdated files, one container at a time."""

    def __init__(self, engine: Engine, node_id: NodeId) -> None:
        self._engine = engine
        self._archives = RawEngineClient(engine.dial)
        self._node_id = node_id
        self._lock = trio.Lock()

    async def search(
        self, container: Mapping[str, Any], old_image: str, targets: Collection[str], report: Callable[[str, str], None]
    ) -> None:
        """Call `report(target, path)` for each mount point in `targets` at which the container sees an outdated file."""
        async with self._lock:
            try:
                with trio.move_on_after(SEARCH_TIMEOUT_S):
                    await self._compare_images(container, old_image, targets, report)
            except (ExecutorError, HttpClientError, tarfile.TarError) as error:
                log.info("cannot compare the volumes of %s with its image: %s", container["Name"], error)
            finally:
                await run_shielded(self._remove_readers)  # last, because a deploy is waiting for the reports

    async def remove_leftovers(self) -> None:
        """Remove the readers from before a restart, which would keep their images from being pruned."""
        async with self._lock:
            await self._remove_readers()

    async def _compare_images(
        self, container: Mapping[str, Any], old_image: str, targets: Collection[str], report: Callable[[str, str], None]
    ) -> None:
        new_reader, old_reader = await self._create_reader(container["Image"]), ""
        for target in targets:
            # The final dot makes the engine follow a symbolic link, as it does for a mount point.
            if not (new := await self._list_files(new_reader, f"{target}/.")).digests:
                continue
            old_reader = old_reader or await self._create_reader(old_image)
            changed = list_changed_files(await self._list_files(old_reader, f"{target}/."), new)
            for path in islice(_omit_other_mounts(changed, target, container), CONFIRMED_FILES_MAX):
                seen = await self._list_files(container["Id"], path)
                if seen.is_complete and seen.digests.get(path) != new.digests.get(path):
                    report(target, path)
                    break

    async def _create_reader(self, image: str) -> str:
        """Create a container through which an image's files can be read, and return its ID."""
        config = {**await build_idle_config(self._engine, image), "Labels": {LABEL_READER: self._node_id}}
        created = await self._engine.call(methodcaller("create_container_from_config", config), failing_is_final=True)
        return str(created["Id"])

    async def _remove_readers(self) -> None:
        """Remove this node's readers, including any that a killed daemon has left."""
        list_readers = methodcaller("containers", all=True, filters={"label": f"{LABEL_READER}={self._node_id}"})
        with suppress(ExecutorError):  # the next search tries again
            for reader in await self._engine.call(list_readers, is_read=True):
                await remove_container(self._engine, reader["Id"], {})

    async def _list_files(self, container: str, path: str) -> FileListing:
        if not await has_container_path(self._archives, container, path):
            return FileListing({})
        body = (await self._archives.open("GET", f"/containers/{container}/archive?path={quote(path)}")).body
        assert not isinstance(body, bytes), "expected a streamed response body"
        async with aclosing(body):
            return await threads.run_sync(
                read_listing, BufferedReader(_ChunkReader(aiter(body))), path.rpartition("/")[0]
            )


async def build_idle_config(engine: Engine, image: str, *mounts: Mapping[str, Any]) -> dict[str, Any]:
    """Return the configuration of a container that is never started, and that has no volumes apart from `mounts`."""
    # A tmpfs keeps the engine from copying files into the image's own volumes, and does not hide them from archives.
    declared = await engine.call(partial(fetch_image_volume_paths, image=image), is_read=True)
    covered = {*map(normpath, declared)} - {mount["Target"] for mount in mounts}
    host_config = {"NetworkMode": "none", "Tmpfs": dict.fromkeys(sorted(covered), ""), "Mounts": [*mounts]}
    return {"Image": image, "Entrypoint": ["/never-started"], "HostConfig": host_config}


def _omit_other_mounts(paths: Collection[str], target: str, container: Mapping[str, Any]) -> Iterator[str]:
    """Yield the paths that no mount inside `target` covers."""
    mounts = [*(it["Destination"] for it in container["Mounts"]), *(container["HostConfig"].get("Tmpfs") or ())]
    inner = tuple([f"{it}/" for it in map(normpath, mounts) if it.startswith(f"{target}/")])
    return (path for path in paths if not f"{path}/".startswith(inner))


def read_listing(archive: IO[bytes], directory: str) -> FileListing:
    """Return the files of a tar archive whose names are relative to `directory`, up to the limits. Blocks."""
    digests: dict[str, str] = {}
    with tarfile.open(fileobj=archive, mode="r|") as tar:
        for count, member in enumerate(tar):
            if count >= COMPARED_FILES_MAX or member.offset_data + member.size > COMPARED_BYTES_MAX:
                return FileListing(digests, is_complete=False)
            path = normpath(join(directory or "/", member.name))
            if member.isreg() and (file := tar.extractfile(member)) is not None:
                digest = sha256()
                while chunk := file.read(READ_CHUNK_BYTES):
                    digest.update(chunk)
                digests[path] = digest.hexdigest()
            elif member.islnk():
                digests[path] = digests.get(normpath(join(directory, member.linkname)), "")
            elif member.issym():
                digests[path] = f"-> {member.linkname}"
    return FileListing(digests)


class _ChunkReader(RawIOBase):
    """Wraps an asynchronous iterator of bytes as a blocking file, for use in a worker thread."""

    def __init__(self, chunks: AsyncIterator[bytes]) -> None:
        self._chunks = chunks
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        self._rest = self._rest or memoryview(trio.from_thread.run(self._receive))
        size = min(len(buffer), len(self._rest))
        buffer[:size], self._rest = self._rest[:size], self._rest[size:]
        return size

    async def _receive(self) -> bytes:
        data = bytearray()  # the engine sends each header separately, and each switch of threads is slow
        while len(data) < READ_CHUNK_BYTES and (chunk := await anext(self._chunks, None)) is not None:
            data += chunk
        return bytes(data)
