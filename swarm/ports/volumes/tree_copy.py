"""Copies a directory tree to another node in two passes: one while processes write to it, and one after they have stopped.

The sender remembers a digest of every block that it has sent, so a later pass sends only changed blocks, and reads only
files that may have changed. A renamed file is sent as a rename, because databases recycle their old logs under new
names, all at once when they stop. The receiver (`tree_receiver.py`) updates its copy in place. The copy is complete
when `TreeReceiver.number` equals the number of the pass; after an interrupted pass, the copy restarts from scratch.

A file is considered unchanged if it has the same inode and the timestamps that it had before it was read. A write
through a memory map updates the timestamps only if the kernel has written the page back since the previous write, so
the sender forces that first (`fsync`). It does not trust timestamps that are as recent as the pass.

A snapshot pass is for processes that cannot be stopped, only paused. Before the sender yields an empty chunk, all
changed data has either been read or been preserved by a reflink, if the file system supports that (XFS, btrfs).

The format is JSON lines, one for each file, directory or link, in an order in which each can be created. A file's line
is followed by its blocks, with one line for each run of blocks. Additional hard links come last. Entries without a line
in a pass are removed. Spaces before a line are keepalives while the sender is still reading. A receiver that has stated
its free disk space may get a refusal instead of a pass (`free_space.py`).
"""

from __future__ import annotations

import json
import os
import stat
import time
from collections.abc import Generator, Iterator
from contextlib import closing
from pathlib import Path
from typing import IO, Any

from attrs import define, field
from xxhash import xxh3_128_digest as digest_of

from swarm.classes import frozen
from swarm.ports.storage.directory_stack import PATH_BYTES_MAX, shorten_path
from swarm.ports.volumes import tree_files
from swarm.ports.volumes.tree_files import TreeEntry, walk

BLOCK_BYTES = 8 << 10
"""The size of a block, equal to a PostgreSQL page."""
BLOCK_DIGEST_BYTES = 16
CHUNK_BYTES = 256 << 10
"""The approximate size of the chunks that the sender yields."""
BYTES_READ_PER_CHUNK_MAX = 16 << 20
"""The number of bytes read after which the sender yields a chunk even if the chunk is small. This gives callers regular
chances to abort a container pause or a wait that takes too long.
"""
TIMESTAMP_GRANULARITY_NS = 1_000_000_000
"""The minimum age, in nanoseconds, at which a file's timestamps are trusted. If a file was changed more recently,
another change could leave its timestamps the same.
"""
OPEN_REFLINKS_MAX = 500
"""The maximum number of reflinked files that a snapshot pass keeps open."""
_READ_CHUNK_BYTES = 32 * BLOCK_BYTES
_ZERO_BLOCK_DIGEST = digest_of(bytes(BLOCK_BYTES))


class TreeCopyError(Exception):
    """Raised when the stream of a copy pass ends early, or is incremental to a copy that the receiver does not have."""


class NotEnoughSpace(TreeCopyError):
    """The sender did not start the copy pass, because the data does not fit on the receiver's disk."""

    def __init__(self, size_bytes: int) -> None:
        super().__init__("there is not enough disk space for the data")
        self.size_bytes = size_bytes
        """The disk space that the files occupy on the sender."""


class PathTooLong(TreeCopyError):
    """A path in the volume does not fit into PATH_MAX on the receiver."""

    def __init__(self, name: str) -> None:
        super().__init__(
            f"the path {shorten_path(name)!r} is too long to copy: together with the volume's directory, a "
            f"path may have at most {PATH_BYTES_MAX} bytes; shorten or remove the path"
        )


def encode_no_space_refusal(size_bytes: int) -> bytes:
    """Return the line that is sent instead of a copy pass that does not fit on the receiver's disk."""
    return encode_line({"needs": size_bytes})


@frozen
class SentFile:
    """The sender's record of a file that the receiver has."""

    inode: int
    stamp: tuple[int, ...]
    """The file's inode, size and timestamps; empty if they cannot be trusted."""
    digests: bytes = field(repr=False)


@define
class TreeSender:
    """Sends a directory tree, one pass at a time."""

    root: Path
    number: int = -1
    """The number that identifies the last complete copy pass. No other pass of any sender has the same number."""
    sent: int = 0
    """The number of bytes of file data sent in the current copy pass."""
    _files: dict[str, SentFile] | None = field(factory=dict)
    """The files that the receiver has; None if the last pass was interrupted."""

    @property
    def base(self) -> int:
        """The number of the copy pass that a receiver must already have for the next pass to be incremental, or -1 if
        no incremental pass is possible.
        """
        return -1 if self._files is None else self.number

    @property
    def files(self) -> dict[str, SentFile]:
        """The files that the receiver has after a complete pass, by path."""
        assert self._files is not None, "the last pass must be complete"
        return self._files

    def seed(self, files: dict[str, SentFile]) -> int:
        """Record that the receiver has exactly these files (see `tree_manifest.py`), and return the pass number that
        identifies this state.
        """
        number = time.time_ns()
        self.number, self._files = number, files
        return number

    def generate_chunks(
        self, receiver_pass: int, *, is_snapshot: bool = False, is_at_rest: bool = False
    ) -> Generator[bytes, None, None]:
        """Yield the chunks of the next copy pass, for a receiver whose last complete pass had the number `receiver_pass`.

        If `is_snapshot` is true, this is a snapshot pass: the directory must not be modified until an empty chunk is
        yielded, but may be modified after that. If `is_at_rest` is true, the directory must not be modified until the
        pass ends.
        """
        receiver_files = self._files if receiver_pass == self.number else None
        # Forget the receiver's state until the pass completes, so that an interrupted pass forces a full copy.
        self._files, self.sent = None, 0
        number, work = time.time_ns(), self._start_pass(receiver_files or {}, is_snapshot, is_at_rest)
        work.out += encode_line({"base": 0 if receiver_files is None else receiver_pass, "number": number})
        with closing(work), closing(walk(self.root)) as tree:
            for entry in tree:
                yield from work.send(entry)
                yield from work.flush_if_due()
            if is_snapshot:
                yield work.take_chunk()
                yield b""
            yield from work.send_deferred_entries()
        self.number, self._files = number, work.files
        yield bytes(work.out + encode_line({"end": True}))

    def _start_pass(self, receiver_files: dict[str, SentFile], is_snapshot: bool, is_at_rest: bool) -> SendPass:
        return SendPass(self, receiver_files, is_snapshot, is_snapshot or is_at_rest)


class SendPass:
    """One copy pass of a `TreeSender`. `receiver_files` holds the receiver's files before the pass, and `files` holds
    them afterward.
    """

    def __init__(
        self, sender: TreeSender, receiver_files: dict[str, SentFile], is_snapshot: bool, are_writers_stopped: bool
    ) -> None:
        self._sender, self._receiver_files, self._is_snapshot, self._are_writers_stopped = (
            sender,
            receiver_files,
            is_snapshot,
            are_writers_stopped,
        )
        self.files: dict[str, SentFile] = {}
        self.out = bytearray()
        self._read_bytes = 0
        """The number of bytes read since the last chunk."""
        self._names = {sent.inode: name for name, sent in receiver_files.items()}
        self._is_directory: dict[str, bool] = {}
        """Whether each path seen so far is a directory."""
        self._first_links: dict[tuple[int, int], str] = {}
        """The first path of each file that has several hard links."""
        self._hard_links: list[tuple[str, str, dict[str, Any]]] = []
        self._clones: list[tuple[str, IO[bytes], int, dict[str, Any], bytes]] = []

    def send(self, entry: TreeEntry) -> Iterator[bytes]:
        """Send a file, directory or link. Sockets, pipes and devices are skipped, because they are meaningful only to
        the process or host that created them.
        """
        info = entry.info
        about: dict[str, Any] = {
            "name": _encode_path(entry.name), "mode": info.st_mode, "owner": [info.st_uid, info.st_gid],
            "time": info.st_mtime_ns, "more": tree_files.read_attributes(entry.fd_path, follow_symlinks=True),
        }  # fmt: skip
        if stat.S_ISLNK(info.st_mode):
            self.out += encode_line(about | {"link": _encode_path(os.readlink("", dir_fd=entry.descriptor))})
        elif stat.S_ISDIR(info.st_mode):
            # Normally the receiver refuses such a path, since only its errors reach the user. A snapshot is spooled before any
            # receiver sees it, and would grow quadratically with the depth.
            if self._is_snapshot and len(entry.name) > PATH_BYTES_MAX:
                raise PathTooLong(entry.name)
            self.out += encode_line(about)
        elif stat.S_ISREG(info.st_mode):
            first = (
                self._first_links.setdefault((info.st_dev, info.st_ino), entry.name)
                if info.st_nlink > 1
                else entry.name
            )
            if first == entry.name:
                with open(entry.fd_path, "rb") as opened:
                    yield from self._send_file(entry.name, info.st_ino, opened, about)
            else:
                self._hard_links.append((entry.name, first, about))
        self._is_directory[entry.name] = stat.S_ISDIR(info.st_mode)

    def _send_file(self, name: str, inode: int, file: IO[bytes], metadata: dict[str, Any]) -> Iterator[bytes]:
        stamp, before = read_change_stamp(file, metadata, is_synced=False), self._receiver_files.get(name)
        # A new path with a known inode is a rename, so the receiver can reuse the old file's blocks.
        if before is None and self._is_path_vacated(former := self._names.get(inode, "")):
            before, metadata["was"] = self._receiver_files.pop(former), _encode_path(former)
        elif before is not None and stamp and before.stamp == stamp:
            # That stamp was taken after an fsync, so even a write through a memory map would have changed it.
            self.files[name] = before
            self.out += encode_line(metadata | {"same": True})
            return
        if not self._are_writers_stopped:
            stamp = read_change_stamp(file, metadata, is_synced=True)
        digests = b"" if before is None else before.digests
        # Reflink large files and read them after the pause has ended, to keep the pause short.
        may_wait = self._is_snapshot and len(self._clones) < OPEN_REFLINKS_MAX and metadata["size"] >= CHUNK_BYTES
        if may_wait and (clone := tree_files.create_reflink(file, self._sender.root)) is not None:
            self._clones.append((name, clone, inode, metadata, digests))
            return
        digests = yield from self._send_blocks(file, metadata, digests)
        self.files[name] = SentFile(inode, () if self._are_writers_stopped else stamp, digests)

    def _is_path_vacated(self, name: str) -> bool:
        """Return whether this path no longer exists on the sender, while the receiver still has the file that was there."""
        if name not in self._receiver_files or name in self._is_directory or os.path.lexists(self._sender.root / name):
            return False
        return all(self._is_directory.get(str(folder), True) for folder in Path(name).parents)

    def _send_blocks(
        self, file: IO[bytes], metadata: dict[str, Any], old_digests: bytes
    ) -> Generator[bytes, None, bytes]:
        """Send the blocks of a file whose digests differ from `old_digests`. Return the file's new digests."""
        self.out += encode_line(metadata)
        digests, size = bytearray(), 0
        # Only the last block may be short, even if the file is growing, because a digest's index implies its offset.
        while size % _READ_CHUNK_BYTES == 0 and (data := memoryview(file.read(_READ_CHUNK_BYTES))):
            runs: list[list[int]] = []
            for offset in range(0, len(data), BLOCK_BYTES):
                digest = digest_of(data[offset : offset + BLOCK_BYTES])
                if digest != (old_digests[len(digests) : len(digests) + BLOCK_DIGEST_BYTES] or _ZERO_BLOCK_DIGEST):
                    if not runs or runs[-1][1] != offset:
                        runs.append([offset, offset])
                    runs[-1][1] = min(offset + BLOCK_BYTES, len(data))
                digests += digest
            for start, end in runs:
                self.out += encode_line({"at": size + start, "bytes": end - start})
                self.out += data[start:end]
                self._sender.sent += end - start
            size += len(data)
            self._read_bytes += len(data)
            yield from self.flush_if_due()
        self.out += encode_line({"size": size})
        return bytes(digests)

    def send_deferred_entries(self) -> Iterator[bytes]:
        """Send the reflinked files, then the additional hard links."""
        for name, clone, inode, about, digests in self._clones:
            self.files[name] = SentFile(inode, (), (yield from self._send_blocks(clone, about, digests)))
        for name, first, about in self._hard_links:
            self.files[name] = self.files[first]
            self.out += encode_line(about | {"twin": _encode_path(first)})
            yield from self.flush_if_due()

    def flush_if_due(self) -> Iterator[bytes]:
        """Yield the next chunk if enough data has been buffered or read."""
        if len(self.out) >= CHUNK_BYTES or self._read_bytes >= BYTES_READ_PER_CHUNK_MAX:
            yield self.take_chunk()

    def take_chunk(self) -> bytes:
        """Return and clear the buffered output. The result is never empty: a single space serves as a keepalive."""
        chunk, self._read_bytes = bytes(self.out) or b" ", 0
        self.out.clear()
        return chunk

    def close(self) -> None:
        """Close the reflinked files."""
        for _, clone, *_ in self._clones:
            clone.close()


def read_change_stamp(file: IO[bytes], metadata: dict[str, Any], *, is_synced: bool) -> tuple[int, ...]:
    """Return the file's stamp: the inode, size and timestamps that reveal a later change. Return an empty tuple if the
    timestamps cannot be trusted. Also add the size and time to `metadata`.

    To save time, files are not synced while processes are waiting for a copy pass to finish. The files that are sent in
    such a pass are therefore read again in the next pass.
    """
    checked_at = time.time_ns()
    if is_synced:
        os.fsync(file.fileno())
    info = os.fstat(file.fileno())
    times = info.st_mtime_ns, info.st_ctime_ns
    metadata |= {"size": info.st_size, "time": info.st_mtime_ns}
    return (info.st_ino, info.st_size, *times) if max(times) < checked_at - TIMESTAMP_GRANULARITY_NS else ()


def _encode_path(name: str) -> str:
    """Encode a path in hexadecimal for the stream."""
    return os.fsencode(name).hex()


def encode_line(entry: dict[str, Any]) -> bytes:
    """Encode one line of a copy pass."""
    return json.dumps(entry, separators=(",", ":")).encode() + b"\n"
