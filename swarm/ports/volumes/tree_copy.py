"""Copies a directory to another machine, twice: while programs write there, and once more when they have stopped.

The sender remembers a digest of every block that it has sent, so the second time only changed blocks travel, and it reads
only files that may have changed. A file that was renamed travels as its new name: databases use their old logs again under new
names, all at once when they stop. The receiver (`tree_receiver.py`) changes its copy in place. A copy is whole when
`Receiver.number` is that of the pass; what a broken pass left is begun again from nothing.

A file counts as unchanged if it is the same one, with the times that it had before it was read. Writes through a memory map set
them only when the kernel has written the page back since, so the sender has that done first (`fsync`), and does not believe
times that are as young as the pass.

A pass of one moment is for programs that cannot be stopped, only paused. What has changed is read before an empty part comes, or
kept as it is by the file system, if that can share the blocks of two files (XFS, btrfs).

The format: lines of JSON, one for each file, directory or link, in an order in which each can be made. After that of a file come
its blocks, with a line for each row of them. Further names of a file come last. What has no line in a pass is removed. Spaces
before a line say that the sender still reads. A receiver that has named its room may get a refusal instead (`free_space.py`).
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

from attrs import define, field, frozen
from xxhash import xxh3_128_digest as digest_of

from swarm.ports.storage.directory_stack import PATH_BYTES_MAX, shorten_path
from swarm.ports.volumes import tree_files
from swarm.ports.volumes.tree_files import Found, walk

BLOCK_BYTES = 8 << 10
"""A page of PostgreSQL."""
DIGEST_BYTES = 16
PART_BYTES = 256 << 10
"""The sender hands out its bytes in parts of about this size."""
QUIET_BYTES = 16 << 20
"""It also hands out a part when it has read so much: between two parts, callers end a pause or a wait that takes too long."""
YOUNG_NS = 1_000_000_000
"""Changes less than this before a file was looked at may have the same times as later ones."""
CLONES_MAX = 500
"""Files that a pass of one moment keeps open."""
_READ_BYTES = 32 * BLOCK_BYTES
_ZEROS = digest_of(bytes(BLOCK_BYTES))


class CopyBroken(Exception):
    """The stream ended early, or is not based on what is here."""


class NoRoom(CopyBroken):
    """The sender has not begun the pass, since it does not fit."""

    def __init__(self, size_bytes: int) -> None:
        super().__init__("there is no room for the data")
        self.size_bytes = size_bytes
        """What the files take on the sender's disk."""


class PathTooLong(CopyBroken):
    """A path in the volume does not fit into PATH_MAX on the receiver."""

    def __init__(self, name: str) -> None:
        super().__init__(
            f"the path {shorten_path(name)!r} is too long to copy: together with the volume's directory, a path may have "
            f"{PATH_BYTES_MAX} bytes; shorten or remove it"
        )


def refusal(size_bytes: int) -> bytes:
    """What is sent in place of a pass that does not fit."""
    return _line({"needs": size_bytes})


@frozen
class SentFile:
    """What the receiver has of a file."""

    inode: int
    stamp: tuple[int, ...]
    """Inode, size and times; empty if they must not be believed."""
    digests: bytes = field(repr=False)


@define
class Sender:
    """Sends a directory. One pass at a time."""

    root: Path
    number: int = -1
    """That of the last complete pass, which no other pass of any sender has."""
    sent: int = 0
    """Bytes of blocks in this pass."""
    _files: dict[str, SentFile] | None = field(factory=dict)
    """What the receiver has; None if the last pass was broken off."""

    @property
    def base(self) -> int:
        """Return the pass number that a receiver must have for the next pass to be incremental; -1 if there is none."""
        return -1 if self._files is None else self.number

    def seed(self, files: dict[str, SentFile]) -> int:
        """Record that the receiver has exactly these files (see `tree_manifest.py`), and return the number of that state."""
        number = time.time_ns()
        self.number, self._files = number, files
        return number

    def parts(self, have: int, *, is_moment: bool = False, is_at_rest: bool = False) -> Generator[bytes, None, None]:
        """The next pass, for a receiver whose last complete pass had the number `have`.

        With `is_moment`, nobody may write to the directory before an empty part comes, and everybody may from then on. With
        `is_at_rest`, nobody may write before the end.
        """
        known = self._files if have == self.number else None
        self._files, self.sent = None, 0
        number, work = time.time_ns(), _Pass(self, known or {}, is_moment, is_moment or is_at_rest)
        work.out += _line({"base": 0 if known is None else have, "number": number})
        with closing(work), closing(walk(self.root)) as tree:
            for found in tree:
                yield from work.send(found)
                yield from work.due()
            if is_moment:
                yield work.part()
                yield b""
            yield from work.rest()
        self.number, self._files = number, work.files
        yield bytes(work.out + _line({"end": True}))


class _Pass:
    """One pass of a sender. `known` is what the receiver has before it, `files` what it has afterwards."""

    def __init__(self, sender: Sender, known: dict[str, SentFile], is_moment: bool, is_awaited: bool) -> None:
        self._sender, self._known, self._is_moment, self._is_awaited = sender, known, is_moment, is_awaited
        self.files: dict[str, SentFile] = {}
        self.out = bytearray()
        self._read_bytes = 0
        """Since the last part."""
        self._names = {sent.inode: name for name, sent in known.items()}
        self._is_folder: dict[str, bool] = {}
        """Of all names so far."""
        self._firsts: dict[tuple[int, int], str] = {}
        """The first name of each file that has several."""
        self._twins: list[tuple[str, str, dict[str, Any]]] = []
        self._clones: list[tuple[str, IO[bytes], int, dict[str, Any], bytes]] = []

    def send(self, found: Found) -> Iterator[bytes]:
        """Send a file, directory or link. Sockets, pipes and devices belong to processes and machines."""
        info = found.info
        about: dict[str, Any] = {
            "name": _encoded(found.name), "mode": info.st_mode, "owner": [info.st_uid, info.st_gid],
            "time": info.st_mtime_ns, "more": tree_files.attributes(found.place, follow=True),
        }  # fmt: skip
        if stat.S_ISLNK(info.st_mode):
            self.out += _line(about | {"link": _encoded(os.readlink("", dir_fd=found.descriptor))})
        elif stat.S_ISDIR(info.st_mode):
            # Normally the receiver refuses such a path, since only its errors reach the user. A snapshot is spooled before any
            # receiver sees it, and would grow quadratically with the depth.
            if self._is_moment and len(found.name) > PATH_BYTES_MAX:
                raise PathTooLong(found.name)
            self.out += _line(about)
        elif stat.S_ISREG(info.st_mode):
            first = self._firsts.setdefault((info.st_dev, info.st_ino), found.name) if info.st_nlink > 1 else found.name
            if first == found.name:
                with open(found.place, "rb") as opened:
                    yield from self._file(found.name, info.st_ino, opened, about)
            else:
                self._twins.append((found.name, first, about))
        self._is_folder[found.name] = stat.S_ISDIR(info.st_mode)

    def _file(self, name: str, inode: int, opened: IO[bytes], about: dict[str, Any]) -> Iterator[bytes]:
        stamp, before = take_stamp(opened, about, is_synced=False), self._known.get(name)
        if before is None and self._has_left(former := self._names.get(inode, "")):
            before, about["was"] = self._known.pop(former), _encoded(former)
        elif before is not None and stamp and before.stamp == stamp:
            # That stamp was taken after an fsync, so even a write through a memory map would have changed it.
            self.files[name] = before
            self.out += _line(about | {"same": True})
            return
        if not self._is_awaited:
            stamp = take_stamp(opened, about, is_synced=True)
        digests = b"" if before is None else before.digests
        may_wait = self._is_moment and len(self._clones) < CLONES_MAX and about["size"] >= PART_BYTES
        if may_wait and (clone := tree_files.clone(opened, self._sender.root)) is not None:
            self._clones.append((name, clone, inode, about, digests))
            return
        digests = yield from self._blocks(opened, about, digests)
        self.files[name] = SentFile(inode, () if self._is_awaited else stamp, digests)

    def _has_left(self, name: str) -> bool:
        """Whether no file has this name here any more, and the receiver still has the one that had it."""
        if name not in self._known or name in self._is_folder or os.path.lexists(self._sender.root / name):
            return False
        return all(self._is_folder.get(str(folder), True) for folder in Path(name).parents)

    def _blocks(self, opened: IO[bytes], about: dict[str, Any], before: bytes) -> Generator[bytes, None, bytes]:
        """Send the blocks of a file whose digests are not those from before. Returns the digests."""
        self.out += _line(about)
        digests, size = bytearray(), 0
        # Only the last block may be short, also of a file that grows: a digest stands for its place.
        while size % _READ_BYTES == 0 and (data := memoryview(opened.read(_READ_BYTES))):
            rows: list[list[int]] = []
            for at in range(0, len(data), BLOCK_BYTES):
                digest = digest_of(data[at : at + BLOCK_BYTES])
                if digest != (before[len(digests) : len(digests) + DIGEST_BYTES] or _ZEROS):
                    if not rows or rows[-1][1] != at:
                        rows.append([at, at])
                    rows[-1][1] = min(at + BLOCK_BYTES, len(data))
                digests += digest
            for start, end in rows:
                self.out += _line({"at": size + start, "bytes": end - start})
                self.out += data[start:end]
                self._sender.sent += end - start
            size += len(data)
            self._read_bytes += len(data)
            yield from self.due()
        self.out += _line({"size": size})
        return bytes(digests)

    def rest(self) -> Iterator[bytes]:
        """Send what the file system has kept, and further names of files."""
        for name, clone, inode, about, digests in self._clones:
            self.files[name] = SentFile(inode, (), (yield from self._blocks(clone, about, digests)))
        for name, first, about in self._twins:
            self.files[name] = self.files[first]
            self.out += _line(about | {"twin": _encoded(first)})
            yield from self.due()

    def due(self) -> Iterator[bytes]:
        """The next part, if it is time for one."""
        if len(self.out) >= PART_BYTES or self._read_bytes >= QUIET_BYTES:
            yield self.part()

    def part(self) -> bytes:
        """What has not been handed out yet. Never empty."""
        found, self._read_bytes = bytes(self.out) or b" ", 0
        self.out.clear()
        return found

    def close(self) -> None:
        """Let go of what the file system has kept."""
        for _, clone, *_ in self._clones:
            clone.close()


def take_stamp(opened: IO[bytes], about: dict[str, Any], *, is_synced: bool) -> tuple[int, ...]:
    """What tells whether a file has changed since; empty if that must not be believed. Completes `about`.

    While programs wait nothing is synced. So what such a pass sends is looked at again by the next one.
    """
    checked_at = time.time_ns()
    if is_synced:
        os.fsync(opened.fileno())
    info = os.fstat(opened.fileno())
    times = info.st_mtime_ns, info.st_ctime_ns
    about |= {"size": info.st_size, "time": info.st_mtime_ns}
    return (info.st_ino, info.st_size, *times) if max(times) < checked_at - YOUNG_NS else ()


def _encoded(name: str) -> str:
    """A path as it travels."""
    return os.fsencode(name).hex()


def _line(entry: dict[str, Any]) -> bytes:
    return json.dumps(entry, separators=(",", ":")).encode() + b"\n"
