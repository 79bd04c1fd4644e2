"""Layers and manifests of images as files, each named by its SHA-256. A blob can be read while it still grows.

The folder is a cache: an engine has the same content. A blob that broke off keeps what has arrived, for whoever asks next.
"""

from __future__ import annotations

import errno
import hashlib
import os
from collections.abc import AsyncGenerator, Callable
from pathlib import Path

import trio

from swarm.ports.storage import disk

PART_BYTES = 256 * 1024
SPARE_BYTES = 64 * 1024 * 1024
"""What stays free on the disk, which the node's own log needs too."""
ABANDONED_S = 600.0
"""An upload is deleted that has got nothing for so long."""
UNKNOWN = -1
"""The size or depth of a blob whose sender has not answered yet."""


class BlobBroken(Exception):
    """The blob is not complete, and nobody is completing it now. The text says why, for users."""


class NoRoom(BlobBroken):
    """The disk has no room for the blob."""


class Blob:
    """One file, written by one task and read by any number."""

    def __init__(self, path: Path, digest: str, free: Callable[[Path], int]) -> None:
        self.digest = digest
        self.size = UNKNOWN
        self.have = 0
        """Bytes that have arrived."""
        self.depth = UNKNOWN
        """Number of nodes between this blob and a complete copy. A reader's own depth is higher, so nodes never wait for each
        other in a circle."""
        self.is_whole = False
        self.error: BlobBroken | None = None
        self.readers = 0
        self.used_at = trio.current_time()
        """When it was last written or read."""
        self._path = path
        self._free = free
        self._hash = hashlib.sha256()
        self._changed = trio.Event()
        self._file = -1
        """The descriptor that it is written to."""

    def begin(self, size: int, depth: int) -> None:
        """The sender has answered. After a break the blob keeps its first depth, on which its readers rely."""
        if self.size not in (UNKNOWN, size):
            raise BlobBroken(f"it has {size} bytes at one node and {self.size} at another")
        free = self._free(self._path.parent) - SPARE_BYTES
        if size - self.have > max(0, free):
            raise NoRoom(f"a layer needs {megabytes(size - self.have)}, and {megabytes(max(0, free))} are free")
        self.size = size
        if self.depth == UNKNOWN:
            self.depth = depth
        self._wake()

    def write(self, data: bytes) -> None:
        """Add bytes at the end. Raises `NoRoom`."""
        if self.have + len(data) > self.size != UNKNOWN:
            raise BlobBroken("more bytes came than were announced")
        try:
            if self._file < 0:
                self._file = disk.open_append(str(self._path))
            _write(self._file, data)
        except OSError as error:
            self._start_over()
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise NoRoom("the disk is full") from None
            raise BlobBroken(f"it cannot be written: {error.strerror}") from None
        self._hash.update(data)
        self.have += len(data)
        self._wake()

    def end(self) -> None:
        """All bytes are here. Raises `BlobBroken` if they are not what the digest says; then nothing of them is kept."""
        if f"sha256:{self._hash.hexdigest()}" != self.digest:
            self._start_over()
            raise BlobBroken("what arrived does not match its digest")
        self._close()
        self.size, self.is_whole, self.depth = self.have, True, 0
        self._wake()

    def fail(self, error: BlobBroken) -> None:
        """Readers get the error. What has arrived stays, for the next who asks."""
        self.error = error
        self._wake()

    async def begun(self) -> None:
        """Wait until its size is known. Raises `BlobBroken`."""
        while self.size == UNKNOWN and self.error is None:
            await self._changed.wait()
        if self.error is not None:
            raise self.error

    async def read(self, start: int = 0) -> AsyncGenerator[bytes, None]:
        """The bytes from `start`, also those that have not arrived yet. Raises `BlobBroken`."""
        descriptor = os.open(self._path, os.O_RDONLY | os.O_CREAT, 0o600)
        self.readers += 1
        try:
            while start < self.size:
                if self.error is not None:
                    raise self.error
                if start >= self.have:
                    await self._changed.wait()
                    continue
                data = os.pread(descriptor, min(PART_BYTES, self.have - start), start)
                start += len(data)
                yield data
        finally:
            os.close(descriptor)
            self.readers -= 1
            self.used_at = trio.current_time()

    async def content(self) -> bytes:
        """All of it, after its digest was checked. For manifests, which are small."""
        while not self.is_whole:
            if self.error is not None:
                raise self.error
            await self._changed.wait()
        return b"".join([part async for part in self.read()])

    def _start_over(self) -> None:
        self._close()
        self._path.unlink(missing_ok=True)
        self.have, self._hash = 0, hashlib.sha256()

    def _close(self) -> None:
        if self._file >= 0:
            os.close(self._file)
            self._file = -1

    def _wake(self) -> None:
        self.used_at = trio.current_time()
        self._changed.set()
        self._changed = trio.Event()


class Upload:
    """A blob whose digest is known at its end."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.size = 0
        self.written_at = trio.current_time()
        self._hash = hashlib.sha256()
        self._file = disk.open_append(str(path))

    def write(self, data: bytes) -> None:
        """Add bytes at the end. Raises `OSError`."""
        _write(self._file, data)
        self._hash.update(data)
        self.size += len(data)
        self.written_at = trio.current_time()

    def end(self) -> str:
        """The digest of everything that was written."""
        os.close(self._file)
        self._file = -1
        return f"sha256:{self._hash.hexdigest()}"

    def drop(self) -> None:
        """Delete it."""
        if self._file >= 0:
            os.close(self._file)
        self.path.unlink(missing_ok=True)


class Blobs:
    """A folder of blobs, emptied at the start."""

    def __init__(self, folder: Path, free: Callable[[Path], int] | None = None) -> None:
        """`free` returns the free bytes of a folder's disk."""
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        for left in folder.iterdir():
            left.unlink()
        self.folder = folder
        self._free = free or free_bytes
        self._all: dict[str, Blob] = {}
        self.uploads: dict[str, Upload] = {}
        """Those that have not ended, by name."""

    @property
    def is_empty(self) -> bool:
        """Whether nothing is here or on its way."""
        return not (self._all or self.uploads)

    def find(self, digest: str) -> Blob | None:
        """A blob that is complete or on its way."""
        blob = self._all.get(digest)
        return None if blob is None or blob.error is not None else blob

    def error_of(self, digest: str) -> BlobBroken | None:
        """Why a blob did not arrive; None for every other one."""
        blob = self._all.get(digest)
        return None if blob is None else blob.error

    def bytes_of(self, digest: str) -> int:
        """How much of a blob is here."""
        blob = self._all.get(digest)
        return 0 if blob is None else blob.have

    def new(self, digest: str) -> Blob:
        """A blob to fill. One that failed goes on where it ended, and its former readers have gone."""
        found = self._all.get(digest)
        if found is None:
            found = self._all[digest] = Blob(self._path(digest), digest, self._free)
        found.error = None
        return found

    def add(self, data: bytes) -> Blob:
        """Store a small blob, such as a manifest."""
        blob = self.new(f"sha256:{hashlib.sha256(data).hexdigest()}")
        if not blob.is_whole and blob.have == 0:
            blob.begin(len(data), 0)
            blob.write(data)
            blob.end()
        return blob

    def upload(self, name: str) -> Upload:
        """Begin a blob of unknown digest under a name of its own."""
        made = self.uploads[name] = Upload(self.folder / name)
        return made

    def adopt(self, upload: Upload, digest: str) -> None:
        """Take over an upload that has ended. It is dropped if the same blob is here or on its way."""
        if self.find(digest) is not None:
            upload.drop()
            return
        blob = Blob(self._path(digest), digest, self._free)
        upload.path.rename(self._path(digest))
        blob.have = blob.size = upload.size
        blob.depth, blob.is_whole = 0, True
        self._all[digest] = blob

    def drop_unused(self, unused_s: float) -> int:
        """Delete complete blobs that nobody has read for so long, and abandoned uploads. Returns the blobs' bytes."""
        before, freed = trio.current_time() - unused_s, 0
        for name, upload in [*self.uploads.items()]:
            if upload.written_at < trio.current_time() - ABANDONED_S:
                del self.uploads[name]
                upload.drop()
        for digest, blob in [*self._all.items()]:
            is_used = blob.readers or not (blob.is_whole or blob.error) or blob.used_at > before
            if not is_used:
                freed += blob.have
                del self._all[digest]
                self._path(digest).unlink(missing_ok=True)
        return freed

    def _path(self, digest: str) -> Path:
        return self.folder / digest.partition(":")[2]


def _write(descriptor: int, data: bytes) -> None:
    """Write everything. On a full disk, the part that did not fit raises `OSError`."""
    rest = memoryview(data)
    while rest:
        rest = rest[os.write(descriptor, rest) :]


def free_bytes(folder: Path) -> int:
    """What unprivileged programs may still write to the folder's disk."""
    disk = os.statvfs(folder)
    return disk.f_bavail * disk.f_frsize


def megabytes(count: int) -> str:
    """A size for people: `90 MB`."""
    return f"{count / 1e6:.{0 if count >= 10e6 else 1}f} MB"
