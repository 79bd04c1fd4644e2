"""Packs and unpacks the tar archives of `swarm volume export`, `swarm volume import` and `swarm cp`.

The daemon opens a session, exchanges the archive in batches, and closes the session (`actors/volumes/node_archives.py`).
It also creates and deletes the snapshots and staging directories. All file work here runs in threads.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import assert_never

import trio
from attrs import define, field

from swarm.ports import threads
from swarm.ports.volumes import procedures
from swarm.ports.volumes.snapshot_procedures import evict_idle_snapshots
from swarm.ports.volumes.storage import DATA, VolumeAccess, VolumeError, VolumeInUse, VolumeStorage
from swarm.ports.volumes.tar_export import generate_archive, open_beneath
from swarm.ports.volumes.tar_import import UnpackOptions, merge_directory, unpack_archive
from swarm.transfer import messages as api
from swarm.transfer.messages import Done, assert_result_type

SESSIONS_MAX = 8
"""The maximum number of concurrent archives on a node. Each unpacking occupies one of trio's 40 threads throughout."""
CHUNKS_PER_BATCH = 16
WARNINGS_MAX = 20
"""The maximum number of distinct warnings that are reported for one archive."""


@define(eq=False)
class _Session:
    """The state of one archive."""

    lock: trio.Lock = field(factory=trio.Lock)
    """Held while a thread works for the session. The thread may still be running after the daemon has canceled its
    request.
    """
    channel: tuple[trio.MemorySendChannel[bytes], trio.MemoryReceiveChannel[bytes]] = field(
        factory=lambda: trio.open_memory_channel[bytes](1), repr=False
    )
    chunks: Generator[bytes, None, None] | None = field(default=None, repr=False)
    warnings: list[str] = field(factory=list)
    reported_count: int = 0

    def warn(self, text: str) -> None:
        if text not in self.warnings and len(self.warnings) <= WARNINGS_MAX:
            self.warnings.append(text if len(self.warnings) < WARNINGS_MAX else "further warnings are not shown")

    def take_warnings(self) -> tuple[str, ...]:
        """Return the warnings that have not been reported yet."""
        new, self.reported_count = self.warnings[self.reported_count :], len(self.warnings)
        return tuple(new)


class VolumeArchives:
    """The handler of the `ArchiveRequest`s."""

    def __init__(self, access: VolumeAccess) -> None:
        self._access = access
        self._sessions: dict[str, _Session] = {}

    @property
    def has_work(self) -> bool:
        """Whether a session is open, so that the process must not exit."""
        return bool(self._sessions)

    async def handle(self, request: api.ArchiveRequest) -> object:
        """Run a request and return its result. Raises `VolumeError` or `OSError`."""
        match request:
            case api.StatVolumePath():
                return assert_result_type(request, await self._access.run(partial(_stat_path, path=request.path)))
            case api.ReadArchive():
                return assert_result_type(request, await self._read(request))
            case api.UnpackArchive():
                return assert_result_type(request, await self._unpack(request))
            case api.OpenArchive():
                if len(self._sessions) >= SESSIONS_MAX:
                    raise VolumeError(f"the node already has {SESSIONS_MAX} exports, imports or copies in progress")
                self._sessions[request.session_id] = _Session()
            case api.PackArchive():
                await self._start_packing(request)
            case api.WriteArchive():
                sender, _ = self._get_session(request.session_id).channel
                # If the unpacking has failed, its own request reports the reason.
                with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                    await (sender.send(request.data) if request.data else sender.aclose())
            case api.MergeArchive():
                async with self._get_session(request.session_id).lock:
                    await self._access.run(partial(_merge, staging=Path(request.directory), path=request.path))
            case api.CloseArchive():
                await self._close(request.session_id)
            case _:
                assert_never(request)
        return Done()

    def _get_session(self, session_id: str) -> _Session:
        if session_id not in self._sessions:
            raise VolumeError("the transfer was interrupted; run the command again")
        return self._sessions[session_id]

    async def _start_packing(self, request: api.PackArchive) -> None:
        session = self._get_session(request.session_id)
        parts = request.path.parts
        if request.snapshot_directory:
            root, name = Path(request.snapshot_directory), "."
        else:
            root = await self._access.run(partial(_locate_unused_data, path=request.path))
            # `swarm cp` renames the first component of each member, so even the volume's root needs a name.
            name = parts[-1] if parts else request.path.volume
        session.chunks = generate_archive(root, parts, name, session.warn, is_privileged=request.is_privileged)

    async def _read(self, request: api.ReadArchive) -> api.ArchiveBatch:
        session = self._get_session(request.session_id)
        generator = session.chunks
        assert generator is not None, "`PackArchive` must come first"
        async with session.lock:
            chunks = await threads.run_sync(lambda: tuple(islice(generator, CHUNKS_PER_BATCH)))
        return api.ArchiveBatch(chunks, session.take_warnings())

    async def _unpack(self, request: api.UnpackArchive) -> api.ArchiveBatch:
        session, staging = self._get_session(request.session_id), Path(request.directory)
        _, receiver = session.channel

        def receive() -> bytes:
            try:
                return trio.from_thread.run(receiver.receive)
            except trio.EndOfChannel:
                return b""
            except trio.ClosedResourceError:
                raise VolumeError("the transfer was interrupted") from None

        def unpack(storage: VolumeStorage) -> None:
            options = UnpackOptions(request.is_exact, request.keeps_owners, request.is_privileged)
            with _translate_staging_errors(staging):
                _create_root(staging)
                unpack_archive(
                    receive,
                    staging,
                    options,
                    session.warn,
                    trio.from_thread.check_cancelled,
                    partial(evict_idle_snapshots, storage),
                )

        with receiver:
            async with session.lock:
                await self._access.run(unpack)
        return api.ArchiveBatch((), session.take_warnings())

    async def _close(self, session_id: str) -> None:
        session = self._sessions.pop(session_id, None)
        if session is None:
            return
        session.channel[1].close()
        async with session.lock:
            if session.chunks is not None:
                session.chunks.close()


def _locate_unused_data(storage: VolumeStorage, path: api.VolumePath) -> Path:
    """Return a volume's primary directory. Raises `VolumeError` if it has another generation or is in use."""
    procedures.check_modifiable(storage, path.volume)
    try:
        procedures.check_send_source(storage, path.volume, path.generation)
    except VolumeError:
        raise VolumeError("the volume has been moved or replaced; run the command again") from None
    if consumers := storage.list_consumers(path.volume):
        raise VolumeInUse(f"the volume is in use by container {', '.join(consumers)}; stop it first")
    return storage.locate(path.volume, DATA)


def _stat_path(storage: VolumeStorage, path: api.VolumePath) -> api.VolumePathStat:
    root = _locate_unused_data(storage, path)
    try:
        with open_beneath(root, path.parts) as stack:
            mode = os.fstat(stack.descriptor).st_mode
            link = os.readlink(b"", dir_fd=stack.descriptor) if stat.S_ISLNK(mode) else b""
    except (FileNotFoundError, NotADirectoryError):
        return api.VolumePathStat(exists=False)
    return api.VolumePathStat(True, stat.S_ISDIR(mode), link.decode(errors="replace"))


def _merge(storage: VolumeStorage, staging: Path, path: api.VolumePath) -> None:
    """Rename staged files into a directory of the volume.

    A concurrent move of the volume cannot lose these files. Under the volume's lock, either the source is already
    superseded and the copy fails, or the renames change the times of existing directories, and `procedures.supersede`
    refuses to complete the move.
    """
    storage.flush(path.volume)  # a crash must not leave a new name without its content
    with storage.lock(path.volume), open_beneath(_locate_unused_data(storage, path), path.parts) as stack:
        info = os.fstat(stack.descriptor)
        if not stat.S_ISDIR(info.st_mode):
            raise VolumeError(f"/{'/'.join(path.parts)} is not a directory")
        if info.st_dev != staging.stat().st_dev:
            raise VolumeError(
                "the data is on another file system than the volume's folder; copy through a task instead"
            )
        merge_directory(staging, Path(stack.path))
    storage.flush(path.volume)


def _create_root(staging: Path) -> None:
    """Create the directory to unpack into, with the owner and mode of the data that it will replace. That owner and
    mode remain if the archive has no member for its root.
    """
    staging.mkdir()
    staging.chmod(0o755)
    with suppress(FileNotFoundError):
        current = (staging.parent.parent / DATA).stat()
        os.chown(staging, current.st_uid, current.st_gid)
        staging.chmod(stat.S_IMODE(current.st_mode))


@contextmanager
def _translate_staging_errors(staging: Path) -> Iterator[None]:
    """Convert an `OSError` to a `VolumeError` that names the archive's member instead of the staging directory."""
    try:
        yield
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise VolumeError("the archive does not fit on the node's disk; the volume was not changed") from None
        name = str(error.filename or "").removeprefix(f"{staging}/")
        raise VolumeError(f"cannot unpack {repr(name) if name else 'the archive'}: {error.strerror}") from None
