"""Defines the archives in which a stack ships a local file or directory to its containers, and their limits. Pure.

A source becomes up to two archives: configs hold the entries that everyone may read, and secrets hold the others. An
archive that is too large for one config or secret is cut into parts (`FileReference.part`).

The same content must give the same bytes on every client, or a deploy would restart services for nothing. So an archive
holds no times or owners, and uses bzip2, whose output, unlike zlib's, does not depend on the library that Python uses.
A deployer can send any bytes, so `unpack_archives` trusts nothing. The format is not tar because it must not be able to
express devices, hard links or owners.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from enum import IntEnum

from attrs import define, field

from swarm.classes import frozen
from swarm.model.specs import FileReference
from swarm.model.states import FileKind

SOURCE_ENTRIES_MAX = 10_000
"""The maximum number of files, directories and links in one source. mailcow's web root has about 3,800."""
SOURCE_BYTES_MAX = 40 << 20
"""The maximum size of the files of one source. mailcow's web root has 34 MiB."""
SOURCE_STORED_BYTES_MAX = 10 << 20
"""The maximum compressed size of one source. Every manager keeps it in memory, once for each retained version."""
SERVICE_ENTRIES_MAX = 20_000
SERVICE_BYTES_MAX = 64 << 20
"""The maximum size of the files that are shipped to one service. A node keeps them in memory for each task."""
STACK_STORED_BYTES_MAX = 16 << 20
"""The maximum compressed size of a stack's sources, which is half of the limit for its whole declaration."""
PATH_BYTES_MAX = 1024
"""The maximum length of an entry's path and of a link's target. With the node's directory, a path must fit in 4096."""
NAME_BYTES_MAX = 255
DEPTH_MAX = 64
"""The maximum number of components in an entry's path."""
LINKS_FOLLOWED_MAX = 40
"""The number of links after which a path counts as a loop, as in Linux."""
MODE_MASK = 0o755
"""The mode bits that are shipped. The mount is read-only, and the other write bits vary with the umask."""

PAGE_BYTES = 4096
"""The unit in which a memory file system allocates space."""
MEASURED_BYTES_MAX = 1 << 20
MEASURED_ENTRIES_MAX = 1_000
"""The limits on bytes and entries when the leader unpacks an archive to measure it. They keep that to about 50 ms."""

ARCHIVE_MAGIC = b"swarm-files-1\n"
_HEADER = struct.Struct(">BHHI")
"""An entry's kind, mode, path length and data length. The path and the data follow."""
_PADDING_BYTES = 1024
"""An archive's size is a multiple of this, because the exact compressed size of a secret would hint at its content."""
_COMPRESSION_STEP_BYTES = 1 << 20


class ArchiveError(ValueError):
    """An archive is damaged, unsafe or too large. The message never quotes it, because it may be a secret."""


class EntryKind(IntEnum):
    FILE = 1
    DIRECTORY = 2
    LINK = 3


@frozen
class Entry:
    """A file, directory or symbolic link of a source."""

    path: bytes = field(repr=False)
    """The path below the source, or empty for the source itself."""
    kind: EntryKind
    mode: int
    data: bytes = field(default=b"", repr=False)
    """A file's content, or a link's target."""


@define
class UnpackBudget:
    """The amount that the remaining archives of one task may unpack to."""

    entries: int = SERVICE_ENTRIES_MAX
    size_bytes: int = SERVICE_BYTES_MAX


def list_mounted_files(references: Iterable[FileReference]) -> list[FileReference]:
    """Return one reference for each mount: every plain file, and the last part of those that share a target."""
    references = list(references)
    trees = {use.container_path: use for use in references if use.part}
    return [*(use for use in references if not use.part), *trees.values()]


def may_be_executable(reference: FileReference) -> bool:
    """Return whether a secret or config has an execute bit, or is an archive whose files may have one."""
    return bool(reference.part or (reference.mode or 0) & 0o111)


def join_parts(parts: Mapping[FileReference, bytes]) -> dict[str, list[bytes]]:
    """Return the archives that the parts form, by their target."""
    archives: dict[str, list[bytes]] = {}
    for uses in group_parts(parts):
        archives.setdefault(uses[0].container_path, []).append(b"".join(parts[use] for use in uses))
    return archives


def group_parts(references: Iterable[FileReference]) -> list[list[FileReference]]:
    """Return the parts of each archive, in order."""
    groups: dict[tuple[str, FileKind], list[FileReference]] = {}
    for use in sorted(references, key=lambda use: use.part):
        groups.setdefault((use.container_path, use.kind), []).append(use)
    return list(groups.values())


def map_declared_sizes(parts: Mapping[FileReference, bytes], sizes: Mapping[FileReference, int]) -> dict[bytes, int]:
    """Return the size that each archive may unpack to, given each part's `ClusterFile.unpacked_bytes`.

    An archive is left out if its size is unknown, or is at least `SERVICE_BYTES_MAX`, which applies in any case.
    """
    declared: dict[bytes, int] = {}
    for uses in group_parts(parts):
        if 0 < (size := sizes[uses[-1]]) < SERVICE_BYTES_MAX:
            archive = b"".join(parts[use] for use in uses)
            declared[archive] = min(size, declared.get(archive, size))
    return declared


def pack_archive(entries: Iterable[Entry], size_bytes_max: int) -> bytes | None:
    """Return the archive of these entries, or None as soon as it turns out to exceed `size_bytes_max`."""
    import bz2  # few daemons and commands need it

    stream = b"".join(
        _HEADER.pack(entry.kind, entry.mode, len(entry.path), len(entry.data)) + entry.path + entry.data
        for entry in sorted(entries, key=lambda entry: entry.path)
    )
    archive, compressor = bytearray(ARCHIVE_MAGIC), bz2.BZ2Compressor()
    for start in range(0, len(stream), _COMPRESSION_STEP_BYTES):
        archive += compressor.compress(stream[start : start + _COMPRESSION_STEP_BYTES])
        if len(archive) > size_bytes_max:
            return None
    archive += compressor.flush()
    archive += bytes(-len(archive) % _PADDING_BYTES)
    return bytes(archive) if len(archive) <= size_bytes_max else None


def measure_entries(entries: Iterable[Entry]) -> int:
    """Return the bytes of memory that the entries take on a node. Each takes whole pages, and at least one."""
    return sum(max(1, -(-len(entry.data) // PAGE_BYTES)) for entry in entries) * PAGE_BYTES


def estimate_unpacked_bytes(data: bytes) -> int:
    """Return `ClusterFile.unpacked_bytes` for content whose author has not declared it."""
    if not data or not ARCHIVE_MAGIC.startswith(data[: len(ARCHIVE_MAGIC)]):
        return 0
    try:
        return measure_entries(_read_entries(data, UnpackBudget(MEASURED_ENTRIES_MAX, MEASURED_BYTES_MAX)))
    except ArchiveError:
        return SERVICE_BYTES_MAX


def unpack_archives(
    archives: Iterable[bytes], budget: UnpackBudget, declared_bytes: Mapping[bytes, int] | None = None
) -> list[Entry]:
    """Return the entries of one source's archives, each after its directory, and deduct them from `budget`.

    The first entry is the source itself, which is not a link. Every other entry lies in a directory entry, so creating
    them in order never follows a link. `declared_bytes` is the result of `map_declared_sizes`. Raises `ArchiveError`.
    """
    entries: list[Entry] = []
    for archive in archives:
        unpacked = list(_read_entries(archive, budget))
        if declared_bytes and archive in declared_bytes and measure_entries(unpacked) > declared_bytes[archive]:
            raise ArchiveError("it is larger than its deploy has declared")
        entries += unpacked
    entries.sort(key=lambda entry: entry.path)
    if not entries or entries[0].path or entries[0].kind is EntryKind.LINK:
        raise ArchiveError("it holds no file or directory to mount")
    kinds: dict[bytes, EntryKind] = {b"": entries[0].kind}
    for entry in entries[1:]:
        if entry.path in kinds or not is_valid_path(entry.path):
            raise ArchiveError("it has an invalid or duplicate path")
        if kinds.get(entry.path.rpartition(b"/")[0]) is not EntryKind.DIRECTORY:
            raise ArchiveError("it has an entry that is not in one of its directories")
        kinds[entry.path] = entry.kind
    return entries


def is_valid_path(path: bytes) -> bool:
    """Return whether `path` is a normalized relative path within the limits."""
    names = path.split(b"/")
    return (
        len(path) <= PATH_BYTES_MAX
        and len(names) <= DEPTH_MAX
        and b"\0" not in path
        and all(name not in (b"", b".", b"..") and len(name) <= NAME_BYTES_MAX for name in names)
    )


def _read_entries(archive: bytes, budget: UnpackBudget) -> Iterator[Entry]:
    import bz2

    if not archive.startswith(ARCHIVE_MAGIC):
        raise ArchiveError("it is not an archive that `swarm stack deploy` made")
    decompressor, unread = bz2.BZ2Decompressor(), [archive[len(ARCHIVE_MAGIC) :]]

    def read(size_bytes: int, *, may_end: bool = False) -> bytes:
        try:
            is_needed = size_bytes and not decompressor.eof
            data = decompressor.decompress(unread.pop() if unread else b"", size_bytes) if is_needed else b""
        except OSError:
            raise ArchiveError("it is damaged") from None
        if len(data) < size_bytes and not (may_end and decompressor.eof and not data):
            raise ArchiveError("it is incomplete")
        return data

    while header := read(_HEADER.size, may_end=True):
        kind, mode, path_bytes, data_bytes = _HEADER.unpack(header)
        budget.entries -= 1
        budget.size_bytes -= data_bytes
        if budget.entries < 0 or budget.size_bytes < 0:
            raise ArchiveError(
                f"the task's files exceed {SERVICE_ENTRIES_MAX:,} entries or {SERVICE_BYTES_MAX >> 20} MiB"
            )
        if kind not in tuple(EntryKind) or mode & ~MODE_MASK or path_bytes > PATH_BYTES_MAX:
            raise ArchiveError("it has an entry with an invalid type, mode or path")
        entry = Entry(read(path_bytes), EntryKind(kind), mode, read(data_bytes))
        if entry.kind is EntryKind.LINK and (b"\0" in entry.data or not 0 < data_bytes <= PATH_BYTES_MAX):
            raise ArchiveError("it has an invalid link")
        yield entry


def resolve_in_tree(path: bytes, read_link: Callable[[bytes], bytes | None]) -> Sequence[bytes] | None:
    """Return the components of a relative path after following the tree's links, or None if it leaves the tree or loops.

    `read_link` returns the target of the link at a path, or None if there is no link. It is only given paths inside the
    tree whose directories are not links.
    """
    resolved: list[bytes] = []
    pending, links_left = path.split(b"/")[::-1], LINKS_FOLLOWED_MAX
    while pending:
        name = pending.pop()
        if name in (b"", b"."):
            continue
        if name == b"..":
            if not resolved:
                return None
            resolved.pop()
        elif (target := read_link(b"/".join([*resolved, name]))) is None:
            resolved.append(name)
        elif target.startswith(b"/") or not links_left:
            return None
        else:
            links_left -= 1
            pending += target.split(b"/")[::-1]
    return resolved
