"""Copies a directory tree to another node in two passes: one while processes write to it, and one after they have stopped.

The sender remembers a digest of every block that it has sent, so a later pass sends only changed blocks, and reads only
files that may have changed. A renamed file is sent as a rename, because databases recycle their old logs under new
names, all at once when they stop. The receiver (`tree_receiver.py`) updates its copy in place. The copy is complete
when `TreeReceiver.number` equals the number of the pass; after an interrupted pass, the copy restarts from scratch.

A file is considered unchanged if it has the same inode and the timestamps that it had before it was read. A write
through a memory map updates the timestamps only if the kernel has written the page back since the previous write, so
the sender forces that first (`tree_flushes.py`). It does not trust timestamps that are as recent as the pass. An
unchanged file costs one `lstat` and is not opened. Its line is written after the scan, from the metadata that the sender
remembers: changing a mode, an owner or an extended attribute also changes the ctime.

A snapshot pass is for processes that cannot be stopped, only paused. Before the sender yields an empty chunk, all
changed data has either been read or been preserved by a reflink, if the file system supports that (XFS, btrfs).

The format is JSON lines, one for each file, directory or link, in an order in which each can be created. A file's line
is followed by its blocks, with one line for each run of blocks. Unchanged files and additional hard links come last.
Entries without a line in a pass are removed. Spaces before a line are keepalives while the sender is still reading. A
receiver that has stated its free disk space may get a refusal instead of a pass (`free_space.py`).
"""

from __future__ import annotations

import json
import os
import stat
import sys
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
from swarm.ports.volumes.tree_files import TreeEntry, TreeScan
from swarm.ports.volumes.tree_flushes import SourceFlusher

BLOCK_BYTES = 8 << 10
"""The size of a block, equal to a PostgreSQL page."""
BLOCK_DIGEST_BYTES = 16
CHUNK_BYTES = 256 << 10
"""The approximate size of the chunks that the sender yields."""
BYTES_READ_PER_CHUNK_MAX = 16 << 20
"""The number of bytes read after which the sender yields a chunk even if the chunk is small. This gives callers regular
chances to abort a container pause or a wait that takes too long.
"""
ENTRIES_PER_CHUNK_MAX = 1000
"""The number of scanned entries after which the sender yields a chunk, for the same reason."""
TIMESTAMP_GRANULARITY_NS = 1_000_000_000
"""The minimum age, in nanoseconds, at which a file's timestamps are trusted. If a file was changed more recently,
another change could leave its timestamps the same.
"""
OPEN_REFLINKS_MAX = 500
"""The maximum number of reflinked files that a snapshot pass keeps open."""
_READ_CHUNK_BYTES = 32 * BLOCK_BYTES
_ZERO_BLOCK_DIGEST = digest_of(bytes(BLOCK_BYTES))
_encode_json = json.JSONEncoder(separators=(",", ":")).encode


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
    metadata: str = field(default="", repr=False)
    """The result of `encode_metadata` that belongs to the stamp; empty if it is unknown."""


@define
class TreeSender:
    """Sends a directory tree, one pass at a time."""

    root: Path
    number: int = -1
    """The number that identifies the last complete copy pass. No other pass of any sender has the same number."""
    sent: int = 0
    """The number of bytes of file data sent in the current copy pass."""
    reading_s: float = field(default=0.0, init=False)
    """The seconds that the current copy pass has spent on changed files."""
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

    @property
    def file_count(self) -> int:
        """The number of files in the last copy pass, or 0 if it was interrupted."""
        return len(self._files or ())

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
        self._files, self.sent, self.reading_s = None, 0, 0.0
        number, work = time.time_ns(), self._start_pass(receiver_files or {}, is_snapshot, is_at_rest)
        work.out += encode_line({"base": 0 if receiver_files is None else receiver_pass, "number": number})
        with closing(work):
            with closing(TreeScan(self.root)) as tree:
                for count, (name, info) in enumerate(tree, 1):
                    if not work.keep_if_unchanged(name, info) and (entry := tree.open_entry()) is not None:
                        yield from work.send(entry)
                        yield from work.flush_if_due()
                    if count % ENTRIES_PER_CHUNK_MAX == 0:
                        yield work.take_chunk()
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
        self._flusher = SourceFlusher()
        self._names = {sent.inode: name for name, sent in receiver_files.items()}
        self._is_directory: dict[str, bool] = {}
        """Whether each path seen so far is a directory. Unchanged files are only in `files`."""
        self._first_links: dict[tuple[int, int], str] = {}
        """The first path of each file that has several hard links."""
        self._unchanged: list[str] = []
        self._hard_links: list[tuple[str, str, str, int]] = []
        """The path, the first path, the encoded metadata and the mtime of each additional hard link."""
        self._clones: list[tuple[str, IO[bytes], int, dict[str, Any], bytes]] = []

    def keep_if_unchanged(self, name: str, info: os.stat_result) -> bool:
        """Keep the receiver's file and return True, if the `lstat` result proves that the file has not changed."""
        before = self._receiver_files.get(name)
        # That stamp was taken after a flush, so even a write through a memory map would have changed it.
        if before is None or before.stamp != get_stamp(info) or not before.metadata or not stat.S_ISREG(info.st_mode):
            return False
        if info.st_nlink > 1 and (first := self._find_first_link(name, info)) != name:
            self._hard_links.append((name, first, before.metadata, info.st_mtime_ns))
            self._is_directory[name] = False
        else:
            self.files[name] = before
            self._unchanged.append(name)
        return True

    def _find_first_link(self, name: str, info: os.stat_result) -> str:
        return self._first_links.setdefault((info.st_dev, info.st_ino), name)

    def send(self, entry: TreeEntry) -> Iterator[bytes]:
        """Send a file, directory or link. Sockets, pipes and devices are skipped, because they are meaningful only to
        the process or host that created them.
        """
        name, info = entry.name, entry.info
        if stat.S_ISLNK(info.st_mode):
            link = _encode_path(os.readlink("", dir_fd=entry.descriptor))
            self.out += _encode_entry(name, _read_encoded_metadata(entry), info.st_mtime_ns, f',"link":"{link}"')
        elif stat.S_ISDIR(info.st_mode):
            # Normally the receiver refuses such a path, since only its errors reach the user. A snapshot is spooled before any
            # receiver sees it, and would grow quadratically with the depth.
            if self._is_snapshot and len(name) > PATH_BYTES_MAX:
                raise PathTooLong(name)
            self.out += _encode_entry(name, _read_encoded_metadata(entry), info.st_mtime_ns)
        elif stat.S_ISREG(info.st_mode):
            if info.st_nlink > 1 and (first := self._find_first_link(name, info)) != name:
                self._hard_links.append((name, first, _read_encoded_metadata(entry), info.st_mtime_ns))
            else:
                started_at = time.monotonic()
                try:
                    with open(entry.fd_path, "rb") as opened:
                        yield from self._send_file(entry, opened)
                finally:
                    self._sender.reading_s += time.monotonic() - started_at
        self._is_directory[name] = stat.S_ISDIR(info.st_mode)

    def _send_file(self, entry: TreeEntry, file: IO[bytes]) -> Iterator[bytes]:
        name, inode = entry.name, entry.info.st_ino
        metadata: dict[str, Any] = {"name": _encode_path(name)}
        # The stamp comes first, so that it is outdated by any change to what is read afterward.
        stamp, before = read_change_stamp(file, metadata), self._receiver_files.get(name)
        metadata["more"] = tree_files.read_attributes(entry.fd_path, follow_symlinks=True)
        encoded = encode_metadata(metadata["mode"], metadata["owner"][0], metadata["owner"][1], metadata["more"])
        # A new path with a known inode is a rename, so the receiver can reuse the old file's blocks.
        if before is None and self._is_path_vacated(former := self._names.get(inode, "")):
            before, metadata["was"] = self._receiver_files.pop(former), _encode_path(former)
        elif before is not None and stamp and before.stamp == stamp:  # only its metadata was unknown
            self.files[name] = SentFile(inode, stamp, before.digests, encoded)
            self.out += encode_line(metadata | {"same": True})
            return
        # To save time, nothing is flushed while processes are waiting for the pass. The next pass reads these files again.
        if self._are_writers_stopped:
            stamp = ()
        flush_stamped_file(self._flusher, file, stamp)
        digests = b"" if before is None else before.digests
        # Reflink large files and read them after the pause has ended, to keep the pause short.
        may_wait = self._is_snapshot and len(self._clones) < OPEN_REFLINKS_MAX and metadata["size"] >= CHUNK_BYTES
        if may_wait and (clone := tree_files.create_reflink(file, self._sender.root)) is not None:
            self._clones.append((name, clone, inode, metadata, digests))
            return
        digests = yield from self._send_blocks(file, metadata, digests)
        self.files[name] = SentFile(inode, stamp, digests, encoded)

    def _is_path_vacated(self, name: str) -> bool:
        """Return whether this path no longer exists on the sender, while the receiver still has the file that was there."""
        if name not in self._receiver_files or name in self._is_directory or name in self.files:
            return False
        if os.path.lexists(self._sender.root / name):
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
        """Send the reflinked files, then the unchanged files, then the additional hard links."""
        for name, clone, inode, about, digests in self._clones:
            self.files[name] = SentFile(inode, (), (yield from self._send_blocks(clone, about, digests)))
        for name in self._unchanged:
            kept = self.files[name]
            _, size, mtime_ns, _ = kept.stamp
            self.out += _encode_entry(name, kept.metadata, mtime_ns, f',"size":{size},"same":true')
            yield from self.flush_if_due()
        for name, first, metadata, mtime_ns in self._hard_links:
            self.files[name] = self.files[first]
            self.out += _encode_entry(name, metadata, mtime_ns, f',"twin":"{_encode_path(first)}"')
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


def get_stamp(info: os.stat_result) -> tuple[int, ...]:
    """Return a file's stamp: the inode, size and timestamps that reveal a later change."""
    return info.st_ino, info.st_size, info.st_mtime_ns, info.st_ctime_ns


def read_change_stamp(file: IO[bytes], metadata: dict[str, Any], *, is_synced: bool = False) -> tuple[int, ...]:
    """Return the file's stamp, or an empty tuple if the timestamps cannot be trusted. Also add the mode, owner, size and
    time to `metadata`.

    The stamp reveals writes through a memory map only with `is_synced`, or after `flush_stamped_file`.
    """
    checked_at = time.time_ns()
    if is_synced:
        os.fsync(file.fileno())
    info = os.fstat(file.fileno())
    metadata |= {
        "mode": info.st_mode,
        "owner": [info.st_uid, info.st_gid],
        "size": info.st_size,
        "time": info.st_mtime_ns,
    }
    return get_stamp(info) if max(info.st_mtime_ns, info.st_ctime_ns) < checked_at - TIMESTAMP_GRANULARITY_NS else ()


def flush_stamped_file(flusher: SourceFlusher, file: IO[bytes], stamp: tuple[int, ...]) -> None:
    """Make a stamp reveal later writes through a memory map. Call this before reading the file."""
    if stamp:
        flusher.flush(file.fileno(), max(stamp[-2:]) + TIMESTAMP_GRANULARITY_NS)


def encode_metadata(mode: int, user: int, group: int, attributes: dict[str, str]) -> str:
    """Return the fields of a line that hold a mode, an owner and extended attributes. Equal results share their memory."""
    return sys.intern(
        f'"mode":{mode},"owner":[{user},{group}],"more":{_encode_json(attributes) if attributes else "{}"}'
    )


def _read_encoded_metadata(entry: TreeEntry) -> str:
    attributes = tree_files.read_attributes(entry.fd_path, follow_symlinks=True)
    return encode_metadata(entry.info.st_mode, entry.info.st_uid, entry.info.st_gid, attributes)


def _encode_entry(name: str, metadata: str, mtime_ns: int, more_fields: str = "") -> bytes:
    """Encode the line of an entry that no content follows. `metadata` is a result of `encode_metadata`."""
    return f'{{"name":"{_encode_path(name)}",{metadata},"time":{mtime_ns}{more_fields}}}\n'.encode()


def _encode_path(name: str) -> str:
    """Encode a path in hexadecimal for the stream."""
    return os.fsencode(name).hex()


def encode_line(entry: dict[str, Any]) -> bytes:
    """Encode one line of a copy pass."""
    return _encode_json(entry).encode() + b"\n"
