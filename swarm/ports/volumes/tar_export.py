"""Packs a volume's files into a PAX tar archive, for `swarm volume export` and `swarm cp`.

The archive has numeric owners, modes, nanosecond times, hard links, symbolic links and extended attributes. The tree is
walked by descriptor, so no symbolic link is followed. Sockets and devices are left out, and holes become zeros.

tar accepts an archive that stops between two members, so a broken stream could pass for a complete archive. Every chunk
but the last therefore ends inside a member: after the first block of its extended header, or before more of its content.
"""

from __future__ import annotations

import base64
import os
import stat
import tarfile
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from attrs import evolve

from swarm.ports.storage.directory_stack import DirectoryStack, shorten_path
from swarm.ports.volumes.storage import VolumeError
from swarm.ports.volumes.tar_metadata import encode_attribute, format_time, is_attribute_allowed
from swarm.ports.volumes.tree_files import TreeEntry, read_attributes, walk

CHUNK_BYTES = 64 << 10
"""The usual size of a chunk. A chunk is much larger only if a member's header exceeds this size."""
_MEMBER_TYPES = {
    stat.S_IFREG: tarfile.REGTYPE,
    stat.S_IFDIR: tarfile.DIRTYPE,
    stat.S_IFLNK: tarfile.SYMTYPE,
    stat.S_IFIFO: tarfile.FIFOTYPE,
}


@contextmanager
def open_beneath(root: Path, parts: Iterable[str]) -> Iterator[DirectoryStack]:
    """Open the entry at a path below `root`, which may be a symbolic link but may not pass through one.

    Raises `VolumeError`, `FileNotFoundError` or `NotADirectoryError`.
    """
    with closing(DirectoryStack(root)) as stack:
        for name in parts:
            if name in ("", ".", "..") or "/" in name or "\0" in name:
                raise VolumeError(f"{shorten_path(name)!r} is not a valid file name")
            if stat.S_ISLNK(os.fstat(stack.descriptor).st_mode):
                link = shorten_path("/" + "/".join(stack.names))
                raise VolumeError(f"{link} is a symbolic link, which is not followed; use the path that it points to")
            stack.enter(name, os.O_PATH | os.O_NOFOLLOW)
        yield stack


def generate_archive(
    root: Path, parts: tuple[str, ...], name: str, on_warning: Callable[[str], None], *, is_privileged: bool
) -> Generator[bytes, None, None]:
    """Yield the chunks of an archive of the entry at `parts` below `root`. Raises `OSError` or `VolumeError`.

    The entry is called `name` in the archive. `is_privileged` is as in `is_attribute_allowed`.
    """
    first_names: dict[tuple[int, int], str] = {}
    pending = bytearray()
    with open_beneath(root, parts) as stack, closing(_walk_entry(stack, name)) as entries:
        for entry in entries:
            member = _build_member(entry, first_names)
            if member is None:
                if not stat.S_ISSOCK(entry.info.st_mode):  # a socket is useless without its process
                    on_warning(f"skipped the device {shorten_path(entry.name)!r}")
                continue
            if not member.issym() and not member.islnk():
                _add_attributes(member, entry, on_warning, is_privileged)
            for piece, may_cut_before in _generate_member(member, entry):
                if may_cut_before and len(pending) + len(piece) > CHUNK_BYTES:
                    yield bytes(pending)
                    pending.clear()
                pending += piece
    yield bytes(pending) + bytes(2 * tarfile.BLOCKSIZE)


def _walk_entry(stack: DirectoryStack, name: str) -> Generator[TreeEntry, None, None]:
    """Yield the entry at the stack's position and everything below it, each under its name in the archive."""
    info = os.fstat(stack.descriptor)
    if not stat.S_ISDIR(info.st_mode):
        yield TreeEntry(name, info, stack.descriptor)
        return
    with closing(walk(Path(stack.path))) as tree:
        for entry in tree:
            yield evolve(entry, name=name if entry.name == "." else f"{name}/{entry.name}")


def _build_member(entry: TreeEntry, first_names: dict[tuple[int, int], str]) -> tarfile.TarInfo | None:
    """Return an entry's header, or None for a socket or device. `first_names` maps each inode with several links to
    the member that has its content, and is updated.
    """
    info, member = entry.info, tarfile.TarInfo(entry.name)
    if stat.S_IFMT(info.st_mode) not in _MEMBER_TYPES:
        return None
    member.type, member.mode = _MEMBER_TYPES[stat.S_IFMT(info.st_mode)], stat.S_IMODE(info.st_mode)
    member.uid, member.gid, member.mtime = info.st_uid, info.st_gid, info.st_mtime_ns // 10**9
    # The exact time also gives every member an extended header, inside which a chunk can end.
    member.pax_headers = {"mtime": format_time(info.st_mtime_ns)}
    if member.issym():
        member.linkname = os.readlink("", dir_fd=entry.descriptor)
    elif member.isreg():
        first = first_names.setdefault((info.st_dev, info.st_ino), entry.name) if info.st_nlink > 1 else entry.name
        if first == entry.name:
            member.size = info.st_size
        else:
            member.type, member.linkname = tarfile.LNKTYPE, first
    return member


def _add_attributes(
    member: tarfile.TarInfo, entry: TreeEntry, on_warning: Callable[[str], None], is_privileged: bool
) -> None:
    headers = dict(member.pax_headers)
    for name, value in sorted(read_attributes(entry.fd_path, follow_symlinks=True).items()):
        if is_attribute_allowed(name, is_privileged=is_privileged):
            headers.update([encode_attribute(name, base64.b64decode(value))])
        else:
            on_warning(f"skipped the extended attribute {name!r}")
    member.pax_headers = headers


def _generate_member(member: tarfile.TarInfo, entry: TreeEntry) -> Iterator[tuple[bytes, bool]]:
    """Yield the pieces of a member, each with a flag that is True if tar would detect a truncation just before that
    piece.
    """
    header = member.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")
    yield header[: tarfile.BLOCKSIZE], False
    yield header[tarfile.BLOCKSIZE :], True
    if not member.size:
        return
    with open(entry.fd_path, "rb") as file:
        for offset in range(0, member.size, CHUNK_BYTES // 2):
            size = min(CHUNK_BYTES // 2, member.size - offset)
            data = file.read(size)
            if len(data) < size:
                raise VolumeError(f"{shorten_path(entry.name)!r} was truncated while it was being read")
            yield data + bytes(-size % tarfile.BLOCKSIZE), True
