"""Stores image layers and manifests as files named by their SHA-256. A blob can be read while it is still being written.

The directory is only a cache, since an engine has the same content. An interrupted blob keeps its data so that the next
request can resume it.
"""

from __future__ import annotations

import errno
import hashlib
import os
import re
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Collection, Iterator
from contextlib import contextmanager
from pathlib import Path

import trio

from swarm.model.text.quantities import format_size
from swarm.ports.storage import disk

READ_CHUNK_BYTES = 256 * 1024
RESERVED_DISK_BYTES = 64 * 1024 * 1024
"""The number of bytes of disk space to keep free, because the node's own log also needs space."""
EVICTED_BLOB_BYTES_MIN = 64 * 1024
"""The minimum size of a blob that `make_room` deletes. It spares manifests, which are read back after a push."""
UPLOAD_IDLE_TIMEOUT_S = 600.0
"""Seconds without data after which an upload is deleted."""
UNKNOWN_SIZE_OR_DEPTH = -1
"""The placeholder for a blob's size or depth until the sender has reported the real value."""
_DIGEST_PATTERN = re.compile(r"sha256:[0-9a-f]{64}")


class BlobError(Exception):
    """Raised when a blob is incomplete and no transfer is in progress to complete it. The message gives the reason and
    can be shown to users.
    """


class BlobDiskFull(BlobError):
    """There is not enough free disk space for the blob."""


class Blob:
    """A blob file with one writer and any number of readers."""

    def __init__(
        self, path: Path, digest: str, get_free_bytes: Callable[[Path], int], make_room: Callable[[], int] = lambda: 0
    ) -> None:
        self.digest = digest
        self.size = UNKNOWN_SIZE_OR_DEPTH
        self.have = 0
        """The number of bytes received so far."""
        self.depth = UNKNOWN_SIZE_OR_DEPTH
        """The number of nodes between this blob and a complete copy of it. A node that reads the blob from here always
        has a greater depth, so nodes cannot wait for each other in a cycle.
        """
        self.is_whole = False
        self.error: BlobError | None = None
        self.readers = 0
        self.used_at = trio.current_time()
        """The time at which the blob was last written or read."""
        self._path = path
        self._get_free_bytes = get_free_bytes
        self._make_room = make_room
        self._hash = hashlib.sha256()
        self._changed = trio.Event()
        self._file = -1
        """The file descriptor for writing, or -1 if the file is not open."""

    def start_receiving(self, size: int, depth: int) -> None:
        """Record the size and depth that the sender announced. If an interrupted transfer is being resumed, the blob
        keeps its original depth, because its readers rely on that value.
        """
        if self.size not in (UNKNOWN_SIZE_OR_DEPTH, size):
            raise BlobError(f"blob size mismatch: one node reports {size} bytes and another reports {self.size}")
        free = self._get_free_bytes(self._path.parent) - RESERVED_DISK_BYTES
        if size - self.have > max(0, free) and self._make_room():
            free = self._get_free_bytes(self._path.parent) - RESERVED_DISK_BYTES
        if size - self.have > max(0, free):
            needed, available = format_size(size - self.have), format_size(max(0, free))
            raise BlobDiskFull(f"an image layer needs {needed} of disk space, but only {available} is free")
        self.size = size
        if self.depth == UNKNOWN_SIZE_OR_DEPTH:
            self.depth = depth
        self._notify_readers()

    def write(self, data: bytes) -> None:
        """Append data to the blob. Raises `BlobDiskFull` if the disk is full."""
        if self.have + len(data) > self.size != UNKNOWN_SIZE_OR_DEPTH:
            raise BlobError("the received data exceeds the blob's declared size")
        try:
            if self._file < 0:
                self._file = disk.open_append(str(self._path))
            _write_all(self._file, data)
        except OSError as error:
            self._discard_data()
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise BlobDiskFull("the disk is full") from None
            raise BlobError(f"cannot write the blob: {error.strerror}") from None
        self._hash.update(data)
        self.have += len(data)
        self._notify_readers()

    def finish(self) -> None:
        """Verify the digest and mark the blob complete. On a mismatch, discard the data and raise `BlobError`."""
        if f"sha256:{self._hash.hexdigest()}" != self.digest:
            self._discard_data()
            raise BlobError("the received data does not match its digest")
        self._close()
        self.size, self.is_whole, self.depth = self.have, True, 0
        self._notify_readers()

    def fail(self, error: BlobError) -> None:
        """Fail the blob's readers with `error`. The data received so far is kept for the next attempt."""
        self.error = error
        self._notify_readers()

    async def wait_for_size(self) -> None:
        """Wait until the blob's size is known. Raises `BlobError`."""
        while self.size == UNKNOWN_SIZE_OR_DEPTH and self.error is None:
            await self._changed.wait()
        if self.error is not None:
            raise self.error

    async def read(self, start: int = 0) -> AsyncGenerator[bytes, None]:
        """Yield the blob's data from `start`, waiting for data that has not arrived yet. Raises `BlobError`."""
        descriptor = os.open(self._path, os.O_RDONLY | os.O_CREAT, 0o600)
        self.readers += 1
        try:
            while start < self.size:
                if self.error is not None:
                    raise self.error
                if start >= self.have:
                    await self._changed.wait()
                    continue
                data = os.pread(descriptor, min(READ_CHUNK_BYTES, self.have - start), start)
                if not data:
                    raise BlobError("the blob was deleted from the cache")
                start += len(data)
                yield data
        finally:
            os.close(descriptor)
            self.readers -= 1
            self.used_at = trio.current_time()

    async def wait_until_complete(self) -> None:
        """Wait until the blob's digest has been verified. Raises `BlobError`."""
        while not self.is_whole:
            if self.error is not None:
                raise self.error
            await self._changed.wait()

    async def read_all(self) -> bytes:
        """Return the whole blob once its digest has been verified. Intended for manifests, which are small."""
        await self.wait_until_complete()
        return b"".join([part async for part in self.read()])

    def _discard_data(self) -> None:
        self._close()
        self._path.unlink(missing_ok=True)
        self.have, self._hash = 0, hashlib.sha256()

    def _close(self) -> None:
        if self._file >= 0:
            os.close(self._file)
            self._file = -1

    def _notify_readers(self) -> None:
        self.used_at = trio.current_time()
        self._changed.set()
        self._changed = trio.Event()


class BlobUpload:
    """A blob being uploaded, whose digest is only known at the end."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.size = 0
        self.written_at = trio.current_time()
        self._hash = hashlib.sha256()
        self._file = disk.open_append(str(path))

    def write(self, data: bytes) -> None:
        """Append data to the upload. Raises `OSError`."""
        _write_all(self._file, data)
        self._hash.update(data)
        self.size += len(data)
        self.written_at = trio.current_time()

    def finish(self) -> str:
        """Close the file and return the digest of everything that was written."""
        os.close(self._file)
        self._file = -1
        return f"sha256:{self._hash.hexdigest()}"

    def drop(self) -> None:
        """Delete the upload."""
        if self._file >= 0:
            os.close(self._file)
        self.path.unlink(missing_ok=True)


class BlobStore:
    """A directory of blobs, which is emptied at startup."""

    def __init__(self, directory: Path, get_free_bytes: Callable[[Path], int] | None = None) -> None:
        """Create or empty the directory. `get_free_bytes` returns the free bytes on a directory's disk."""
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        for leftover in directory.iterdir():
            leftover.unlink()
        self.folder = directory
        self._get_free_bytes = get_free_bytes or free_bytes
        self._blobs: dict[str, Blob] = {}
        self._pins: Counter[str] = Counter()
        self.uploads: dict[str, BlobUpload] = {}
        """The unfinished uploads, by name."""

    @property
    def is_empty(self) -> bool:
        """Whether there are no blobs and no uploads."""
        return not (self._blobs or self.uploads)

    def find(self, digest: str) -> Blob | None:
        """Return the blob if it is complete or being received, otherwise None."""
        blob = self._blobs.get(digest)
        return None if blob is None or blob.error is not None else blob

    def get_error(self, digest: str) -> BlobError | None:
        """Return the error of a blob that failed, or None for any other blob."""
        blob = self._blobs.get(digest)
        return None if blob is None else blob.error

    def get_received_bytes(self, digest: str) -> int:
        """Return the number of bytes of a blob that have been received."""
        blob = self._blobs.get(digest)
        return 0 if blob is None else blob.have

    def new(self, digest: str) -> Blob:
        """Return a blob to write to. If an earlier transfer of this blob failed and its readers are gone, writing
        resumes where that transfer stopped. Raises `BlobError` if the digest is malformed.
        """
        if not is_digest(digest):  # it may come from another node, and becomes a file name
            raise BlobError(f"{digest[:80]!r} is not a SHA-256 digest")
        blob = self._blobs.get(digest)
        if blob is None:
            blob = self._blobs[digest] = Blob(self.get_blob_path(digest), digest, self._get_free_bytes, self.make_room)
        blob.error = None
        return blob

    def add(self, data: bytes) -> Blob:
        """Store a small blob, such as a manifest."""
        blob = self.new(f"sha256:{hashlib.sha256(data).hexdigest()}")
        if not blob.is_whole and blob.have == 0:
            blob.start_receiving(len(data), 0)
            blob.write(data)
            blob.finish()
        return blob

    def start_upload(self, name: str) -> BlobUpload:
        """Start an upload of a blob whose digest is not known yet, under a temporary name."""
        upload = self.uploads[name] = BlobUpload(self.folder / name)
        return upload

    def adopt(self, upload: BlobUpload, digest: str) -> None:
        """Turn a finished upload into a blob. The upload is discarded if that blob is already present or being received."""
        if self.find(digest) is not None:
            upload.drop()
            return
        blob = Blob(self.get_blob_path(digest), digest, self._get_free_bytes)
        upload.path.rename(self.get_blob_path(digest))
        blob.have = blob.size = upload.size
        blob.depth, blob.is_whole = 0, True
        self._blobs[digest] = blob

    def drop(self, digest: str) -> None:
        """Delete a complete blob, if it exists. Readers that have already opened it can finish."""
        if self._blobs.pop(digest, None) is not None:
            self.get_blob_path(digest).unlink(missing_ok=True)

    @contextmanager
    def pin(self, digests: Collection[str]) -> Iterator[None]:
        """Protect the blobs with these digests from cache eviction until the context exits. They need not be cached yet."""
        self._pins += Counter(digests)
        try:
            yield
        finally:
            self._pins -= Counter(digests)

    def make_room(self) -> int:
        """Free disk space by deleting the cached layers that are not in use. Return the number of bytes freed."""
        return self.drop_unused_blobs(0, EVICTED_BLOB_BYTES_MIN)

    def drop_unused_blobs(self, unused_s: float, size_bytes_min: int = 0) -> int:
        """Delete abandoned uploads, and complete or failed blobs of at least this size that have been unused for
        `unused_s`. Return the size of the deleted blobs.
        """
        before, freed = trio.current_time() - unused_s, 0
        for name, upload in [*self.uploads.items()]:
            if upload.written_at < trio.current_time() - UPLOAD_IDLE_TIMEOUT_S:
                del self.uploads[name]
                upload.drop()
        for digest, blob in [*self._blobs.items()]:
            is_used = blob.readers or not (blob.is_whole or blob.error) or blob.used_at > before
            if not is_used and digest not in self._pins and blob.have >= size_bytes_min:
                freed += blob.have
                del self._blobs[digest]
                self.get_blob_path(digest).unlink(missing_ok=True)
        return freed

    def get_blob_path(self, digest: str) -> Path:
        """Return the path of a blob's file."""
        return self.folder / digest.partition(":")[2]


def is_digest(text: str) -> bool:
    """Return whether the text is a SHA-256 digest, and so is safe to use in a file name."""
    return _DIGEST_PATTERN.fullmatch(text) is not None


def _write_all(descriptor: int, data: bytes) -> None:
    """Write all of `data`, retrying short writes. Raises `OSError` if the disk is full."""
    rest = memoryview(data)
    while rest:
        rest = rest[os.write(descriptor, rest) :]


def free_bytes(directory: Path) -> int:
    """Return the space that unprivileged processes can still use on the directory's disk."""
    disk = os.statvfs(directory)
    return disk.f_bavail * disk.f_frsize
