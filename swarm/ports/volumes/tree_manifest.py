"""Resynchronizes a `TreeSender` with a receiver whose state it does not know, for example after a restart of either daemon.

1. The receiver reads its directory and streams a manifest: the block digests of every regular file
   (`generate_manifest`).
2. The sender parses it (`ManifestReader`), and reads its own files to find those that are identical
   (`seed_sender_from_manifest`).
3. An ordinary pass of `tree_copy.py` sends what differs. The receiver does not open identical files, so they stay
   hard-linked with the previous replica. It then deallocates the zeros in the other files (`punch_holes`), as a full
   copy would have.

A manifest must be complete. A pass does not send the zero blocks of a file that it believes to be new, so a file that
the manifest left out would keep stale data there. The sender therefore uses all of a manifest or none of it.

The sender never opens a name from a manifest. It walks its own directory and uses the names only as dictionary keys, so
a false manifest can damage nothing but its author's replica.

The format is a sequence of msgpack values:

    [name, inode, metadata digest]   starts a file
    bytes                            the digests of that file's next blocks
    nil                              a keepalive
    true                             the end
"""

from __future__ import annotations

import ctypes
import os
import stat
from collections import Counter
from collections.abc import Generator, Iterator
from contextlib import closing, suppress
from functools import cache
from itertools import groupby
from pathlib import Path
from typing import IO

import msgpack
from attrs import define, field
from xxhash import xxh3_128_digest as digest_of

from swarm.ports.volumes import tree_files
from swarm.ports.volumes.tree_copy import (
    BLOCK_BYTES,
    BLOCK_DIGEST_BYTES,
    BYTES_READ_PER_CHUNK_MAX,
    SentFile,
    TreeCopyError,
    TreeSender,
    encode_metadata,
    flush_stamped_file,
    read_change_stamp,
)
from swarm.ports.volumes.tree_files import TreeEntry, scan, walk
from swarm.ports.volumes.tree_flushes import SourceFlusher

MANIFEST_BYTES_MAX = 1 << 30
"""The maximum memory that a sender spends on one manifest: enough for 500 GiB of data, or for two million files."""
MANIFEST_ENTRY_OVERHEAD_BYTES = 400
"""The approximate memory for a file's entry, apart from its name and digests."""
MANIFEST_BUFFER_BYTES_MAX = 1 << 20
"""The maximum number of bytes buffered while a manifest is parsed: one incomplete value, plus the network read that
completes it.
"""
_READ_CHUNK_BYTES = 32 * BLOCK_BYTES
_NO_INODE = -1
"""An inode number that matches no file on the sender. A manifest entry gets this number so that a copy pass does not
mistake the entry for the old name of a renamed file.
"""
_PUNCH_HOLE_FLAGS = 0x03
"""FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE of fallocate(2), which Python does not wrap."""
_ZERO_BLOCK = bytes(BLOCK_BYTES)


class BadManifest(TreeCopyError):
    """A manifest is malformed, incomplete or too large."""


@define
class ManifestFile:
    """A regular file on the receiver, as listed in its manifest."""

    inode: int
    """The inode number on the receiver. It is used only to detect hard links."""
    metadata_digest: bytes = field(repr=False)
    digests: bytearray = field(factory=bytearray, repr=False)


def generate_manifest(root: Path) -> Generator[bytes, None, None]:
    """Yield the manifest of a directory in chunks. The directory must not be modified meanwhile. Producing a chunk
    requires only a bounded amount of disk I/O, and no chunk is empty.
    """
    part = bytearray()
    for count, value in enumerate(_iter_manifest_values(root), 1):
        part += msgpack.packb(value)
        if _is_chunk_due(count):
            yield bytes(part)
            part.clear()
    yield bytes(part + msgpack.packb(True))


def _iter_manifest_values(root: Path) -> Iterator[object]:
    """Yield the values that make up a directory's manifest: one value for each directory entry, and one for each read
    of file data.
    """
    with closing(walk(root)) as tree:
        for entry in tree:
            if not stat.S_ISREG(entry.info.st_mode):
                yield None  # every pass sends directories and symbolic links anyway
                continue
            yield os.fsencode(entry.name), entry.info.st_ino, _digest_metadata(*_read_metadata(entry))
            with open(entry.fd_path, "rb") as opened:
                yield from _read_digests(opened)


class ManifestReader:
    """An incremental manifest parser. After an error, it accepts and discards any further input, so that the caller can
    still read the request to its end.
    """

    def __init__(self) -> None:
        self._unpacker = msgpack.Unpacker(max_buffer_size=MANIFEST_BUFFER_BYTES_MAX, max_array_len=3, max_map_len=0)
        self._files: dict[str, ManifestFile] = {}
        self._current: ManifestFile | None = None
        self._size_bytes = 0
        self._is_complete = False
        self._error = ""

    def feed(self, data: bytes) -> None:
        """Parse the next bytes of the manifest."""
        if self._error:
            return
        try:
            self._unpacker.feed(data)
            for value in self._unpacker:
                self._add_manifest_value(value)
        except (ValueError, msgpack.UnpackException) as error:
            self._error = str(error) or type(error).__name__
            self._files, self._current = {}, None

    def finish(self) -> dict[str, ManifestFile]:
        """Return the receiver's files by name. Raises `BadManifest`."""
        if self._error or not self._is_complete:
            raise BadManifest(f"cannot use the manifest of the replica: {self._error or 'the manifest ended early'}")
        return self._files

    def _add_manifest_value(self, value: object) -> None:
        if self._is_complete:
            raise ValueError("data follows the end marker")
        match value:
            case None:
                pass
            case True:
                self._is_complete = True
            case [bytes(name), int(inode), bytes(metadata_digest)] if len(metadata_digest) == BLOCK_DIGEST_BYTES:
                self._current = self._files[os.fsdecode(name)] = ManifestFile(inode, metadata_digest)
                self._size_bytes += MANIFEST_ENTRY_OVERHEAD_BYTES + len(name)
            case bytes(digests) if self._current is not None and len(digests) % BLOCK_DIGEST_BYTES == 0:
                self._current.digests += digests
                self._size_bytes += len(digests)
            case _:
                raise ValueError("a manifest entry is malformed")
        if self._size_bytes > MANIFEST_BYTES_MAX:
            raise ValueError(f"the manifest is larger than {MANIFEST_BYTES_MAX} bytes")


def seed_sender_from_manifest(sender: TreeSender, manifest: dict[str, ManifestFile]) -> Generator[bytes, None, None]:
    """Set up the sender so that its next copy pass sends only the differences from the receiver's manifest. Processes
    may keep writing to the files meanwhile. This function empties `manifest`.

    Yields a space as a keepalive after each bounded amount of reading, and finally the decimal pass number that the
    receiver must adopt.
    """
    files: dict[str, SentFile] = {}
    for count, _ in enumerate(_collect_identical_files(sender.root, manifest, files), 1):
        if _is_chunk_due(count):
            yield b" "
    while manifest:
        # Without a stamp, the pass reads the file and compares each block. The receiver unshares it before any change.
        name, entry = manifest.popitem()
        files[name] = SentFile(_NO_INODE, (), bytes(entry.digests))
    yield b"%d" % sender.seed(files)


def _collect_identical_files(
    root: Path, manifest: dict[str, ManifestFile], identical: dict[str, SentFile]
) -> Iterator[None]:
    """Find the files whose content and metadata are the same on the sender and the receiver, and move their entries
    from `manifest` to `identical`. Yield after each step.
    """
    # Two names of one receiver inode may be separate files here. Only the first may keep the inode; if they are hard links here
    # too, the pass links the others to it.
    kept_inodes: set[int] = set()
    flusher = SourceFlusher()
    with closing(walk(root)) as tree:
        for local_file in tree:
            yield
            entry = manifest.get(local_file.name)
            if entry is None or entry.inode in kept_inodes or not stat.S_ISREG(local_file.info.st_mode):
                continue
            if record := (yield from _compare_file(local_file, entry, flusher)):
                kept_inodes.add(entry.inode)
                identical[local_file.name] = record
                del manifest[local_file.name]


def _compare_file(
    local_file: TreeEntry, entry: ManifestFile, flusher: SourceFlusher
) -> Generator[None, None, SentFile | None]:
    """Compare a local file with its manifest entry. Return the sender's record of the file if they are identical, and
    None otherwise. Yield after each read.
    """
    with open(local_file.fd_path, "rb") as opened:
        # The stamp comes first: a change during the comparison then outdates it, and the pass reads the file again.
        stamp = read_change_stamp(opened, {})
        info, attributes = _read_metadata(local_file)
        # The metadata must match too. The receiver would otherwise set it on an inode that it shares with the previous replica.
        if not stamp or _digest_metadata(info, attributes) != entry.metadata_digest:
            return None
        flush_stamped_file(flusher, opened, stamp)
        offset = 0
        for digests in _read_digests(opened):
            if digests != entry.digests[offset : offset + len(digests)]:
                return None
            offset += len(digests)
            yield
    metadata = encode_metadata(info.st_mode, info.st_uid, info.st_gid, attributes)
    return SentFile(info.st_ino, stamp, bytes(entry.digests), metadata) if offset == len(entry.digests) else None


def punch_holes(root: Path) -> None:
    """Deallocate the zero blocks in a directory's files, except in files that are hard-linked with another replica.

    This restores holes that were filled in two ways: a copy pass writes zeros where the source now has a hole, and
    breaking a hard link fills the file's small holes.
    """
    names = Counter(info.st_ino for _, info in scan(root))
    with closing(tree_files.TreeScan(root)) as tree:
        for name, info in tree:
            is_private = stat.S_ISREG(info.st_mode) and names.pop(info.st_ino, 0) == info.st_nlink
            if is_private and (entry := tree.open_entry()) is not None:
                path = root / name
                attributes = tree_files.read_attributes(path, follow_symlinks=False)
                # Without root, a read-only file keeps its zeros.
                with suppress(PermissionError), open(entry.fd_path, "r+b") as opened:
                    _punch_holes_in_file(opened)
                # Like a write, fallocate sets the time and clears the file's capabilities.
                tree_files.set_metadata(path, (info.st_uid, info.st_gid), info.st_mode, info.st_mtime_ns, attributes)


def _punch_holes_in_file(file: IO[bytes]) -> None:
    offset = 0
    for is_zero, run in groupby(iter(lambda: file.read(BLOCK_BYTES), b""), _ZERO_BLOCK.__eq__):
        size = sum(map(len, run))
        if is_zero:
            # The result is ignored: where the file system cannot punch holes, the zeros stay, and the content is the same.
            _load_libc().fallocate(file.fileno(), _PUNCH_HOLE_FLAGS, ctypes.c_int64(offset), ctypes.c_int64(size))
        offset += size


@cache
def _load_libc() -> ctypes.CDLL:
    return ctypes.CDLL(None)


def _read_digests(file: IO[bytes]) -> Iterator[bytes]:
    """Yield the block digests of a file, one read at a time."""
    while data := memoryview(file.read(_READ_CHUNK_BYTES)):
        yield b"".join(digest_of(data[offset : offset + BLOCK_BYTES]) for offset in range(0, len(data), BLOCK_BYTES))


def _read_metadata(entry: TreeEntry) -> tuple[os.stat_result, dict[str, str]]:
    """Return a file's current `stat` result and extended attributes."""
    return os.fstat(entry.descriptor), tree_files.read_attributes(entry.fd_path, follow_symlinks=True)


def _digest_metadata(info: os.stat_result, attributes: dict[str, str]) -> bytes:
    """Return a digest of a file's size and of all the metadata that a pass sets."""
    fields = info.st_size, info.st_mode, info.st_uid, info.st_gid, info.st_mtime_ns, sorted(attributes.items())
    return digest_of(ascii(fields).encode())


def _is_chunk_due(step_count: int) -> bool:
    """Return True if it is time to send the peer a chunk or a keepalive. Opening a file counts as one step of work, the
    same as a full read.
    """
    return step_count % (BYTES_READ_PER_CHUNK_MAX // _READ_CHUNK_BYTES) == 0
