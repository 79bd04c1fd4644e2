"""Packs and unpacks the tar archives of `swarm cp`, at any directory depth.

An archive comes from a task and may be hostile, as may the target's content, which an earlier archive may have written.
Three rules ensure that unpacking never changes anything outside the target directory:

1. Parents are opened one component at a time with `O_NOFOLLOW`, so no path passes through a symbolic link.
2. An existing entry is never opened. A new one is created under a temporary name and renamed over it, so nothing is
   written through a symbolic link or a hard link, or into a FIFO or a device.
3. A hard link may only refer to an entry that the same archive has created.

The path of the target directory may itself pass through a link from an earlier archive. Checking a link's destination
when it is created cannot prevent that, because later archives can change what it resolves to. Instead, every unpacked
link is marked with a fixed modification time, and a target that is reached through a marked link is rejected. The
user's own links still work. FIFOs get the same mark, so that a later copy replaces one instead of blocking on it.

`tarfile` is used only for parsing. Its own extraction works on paths, and its filters check them with `realpath`, which
misses hard links.
"""

from __future__ import annotations

import errno
import os
import stat
import tarfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import IO, Self, cast

from swarm.model.prefixes import count_common_prefix
from swarm.ports.storage.directory_stack import PATH_BYTES_MAX, DirectoryStack, shorten_path

HEADER_BYTES_MAX = 1 << 20
"""The maximum size of one member's extended headers, which `tarfile` reads into memory."""
COPIED_LINK_MTIME = 347_155_262
"""The modification time that marks a symbolic link or a FIFO as unpacked. A timestamp is used because symbolic
links cannot have extended attributes. The value is an even-numbered second in 1981, so that file systems can store it
exactly.
"""
SYMLINKS_FOLLOWED_MAX = 40
"""The maximum number of symbolic links that Linux follows in one path."""
TRUNCATED_MESSAGE = "the archive is incomplete: it stops before its end marker"
_READ_CHUNK_BYTES = 256 << 10
PathComponents = tuple[str, ...]


def add_to_archive(
    archive: tarfile.TarFile,
    path: str,
    name: str,
    *,
    keeps_owners: bool = False,
    on_skipped: Callable[[str], None] = lambda path: None,
) -> None:
    """Add a file or a directory tree to an archive under `name`, or only the directory's contents if `name` is `.`.

    The members belong to root unless `keeps_owners` is set. `on_skipped` is called with the paths of sockets. If a path
    is longer than PATH_MAX, raise an `OSError` that includes the path.
    """
    first_names: dict[tuple[int, int], str] = {}

    def adjust_header(info: os.stat_result, member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.mtime = info.st_mtime_ns // 10**9  # whole seconds, as in `docker cp`
        member.uname = member.gname = ""  # `tar` would prefer the names to the numbers
        if not keeps_owners:
            member.uid = member.gid = 0
        if info.st_nlink > 1 and (member.issym() or member.isdev()):  # `tarfile` links only regular files
            first = first_names.setdefault((info.st_dev, info.st_ino), member.name)
            if first != member.name:
                member.type, member.linkname = tarfile.LNKTYPE, first
        return member

    pending = [(path, name)]
    while pending:
        path, name = pending.pop()
        info = os.lstat(path)
        if stat.S_ISSOCK(info.st_mode):
            on_skipped(path)
        elif name != ".":  # `tar` would apply the mode and owner of `.` to the directory that it unpacks into
            archive.add(path, name, recursive=False, filter=partial(adjust_header, info))
        if stat.S_ISDIR(info.st_mode):
            entries = sorted(os.listdir(path), reverse=True)
            pending += [(os.path.join(path, entry), os.path.join(name, entry)) for entry in entries]


def open_archive_stream(source: IO[bytes]) -> tarfile.TarFile:
    """Open an untrusted archive for sequential reading. Raises `TarError`."""
    with translate_header_errors():
        return tarfile.open(fileobj=source, mode="r|", tarinfo=StrictTarInfo)


def extract_archive(
    archive: tarfile.TarFile,
    target_dir: str,
    name: str,
    on_skipped: Callable[[str], None],
    *,
    keeps_owners: bool = False,
) -> None:
    """Unpack an archive into a directory. If `name` is not empty, it replaces the first component of each path.

    `on_skipped` is called with the paths of devices, which are not created. The files belong to the caller, unless
    `keeps_owners` is set and the caller is root. The directory itself keeps its mode and owner. Raises `TarError` or
    `OSError`.
    """
    refuse_copied_links(target_dir)
    with closing(ArchiveExtraction(archive, target_dir, keeps_owners)) as extraction:
        for member in list_members(archive):
            parts = split_path(rename_member_root(member.name, name))
            with translate_member_errors(member):
                if member.isdir():
                    if parts:
                        extraction.refuse_non_directory(parts)
                        extraction.add_directory(parts, member)
                elif member.isreg():
                    extraction.add_file(parts, member)
                elif member.issym():
                    extraction.add_symbolic_link(parts, member)
                elif member.isfifo():
                    extraction.add_fifo(parts, member)
                elif member.islnk():
                    extraction.add_hard_link(parts, split_path(rename_member_root(member.linkname, name)))
                else:
                    on_skipped("/".join(parts))
        extraction.finish()


def write_single_file_content(archive: tarfile.TarFile, path: str) -> None:
    """Write the content of an archive's only file to an existing device or pipe. Raises `TarError` or `OSError`."""
    refuse_copied_links(os.path.dirname(path))
    member = next(list_members(archive), None)
    if member is None or not member.isreg() or member.sparse is not None:
        raise tarfile.TarError(f"only a regular file can be copied to {path}")
    with open(path, "wb") as target, translate_member_errors(member):
        _copy_bytes(archive, target, member.size)


def rename_member_root(path: str, name: str) -> str:
    """Return a member's path with its first component replaced by `name`, if `name` is not empty. A leading `.` counts
    as a component. Raises `TarError` for an unsafe path.
    """
    parts = split_path(path)
    if ".." in parts or path.startswith("/"):
        raise tarfile.TarError(f"the archive contains {shorten_path(path)!r}, which is outside the target directory")
    if len(path.encode(errors="replace")) > PATH_BYTES_MAX:
        raise tarfile.TarError(
            f"the archive contains the path {shorten_path(path)!r}, which is longer than {PATH_BYTES_MAX} bytes"
        )
    if name and path.startswith("./"):
        parts = (".", *parts)
    return "/".join([name or (parts[0] if parts else "."), *parts[1:]])


def refuse_copied_links(directory: str) -> None:
    """Resolve a path as the kernel does, and raise `TarError` if it passes through a link that an archive has created."""
    resolved = "/" if directory.startswith("/") else ""
    pending, followed = [*reversed(split_path(directory))], 0
    while pending:
        # `resolved` contains no links, so `..` needs no special handling.
        path = os.path.join(resolved, pending.pop())
        info = os.lstat(path)
        if not stat.S_ISLNK(info.st_mode):
            resolved = os.path.normpath(path)
            continue
        if is_marked_as_copied(info):
            raise tarfile.TarError(
                f"refusing to follow {shorten_path(path)!r}, a symbolic link that an earlier copy created; "
                "remove the link, or specify the directory that it points to"
            )
        followed += 1
        if followed > SYMLINKS_FOLLOWED_MAX:
            raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), directory)
        destination = os.readlink(path)
        resolved = "/" if destination.startswith("/") else resolved
        pending += reversed(split_path(destination))


def is_marked_as_copied(info: os.stat_result) -> bool:
    """Return True if an `lstat` result is that of a symbolic link or a FIFO that an archive has created."""
    return stat.S_IFMT(info.st_mode) in (stat.S_IFLNK, stat.S_IFIFO) and info.st_mtime == COPIED_LINK_MTIME


def compute_copied_mode(member: tarfile.TarInfo) -> int:
    """Return a member's mode without the bits that would let a program run as the user who unpacks it."""
    return member.mode & ~(stat.S_ISUID if member.isdir() else stat.S_ISUID | stat.S_ISGID) & 0o7777


def split_path(path: str) -> PathComponents:
    return tuple(part for part in path.split("/") if part not in ("", "."))


class ArchiveExtraction:
    """The state of unpacking one archive. Paths are tuples of components below the target directory."""

    def __init__(self, archive: tarfile.TarFile, target_dir: str, keeps_owners: bool) -> None:
        self._archive = archive
        self._keeps_owners = keeps_owners and os.geteuid() == 0
        self._stack = DirectoryStack(target_dir)
        self._created: set[str] = set()
        """The paths of the files and links that this archive has created."""
        self._directories: dict[str, tarfile.TarInfo] = {}

    def close(self) -> None:
        self._stack.close()

    def refuse_non_directory(self, parts: PathComponents) -> None:
        """Raise `TarError` if something other than a directory exists at a path."""
        self._enter_directory(parts[:-1])
        with self._stack.annotate_errors(parts[-1]), suppress(FileNotFoundError):
            mode = os.lstat(parts[-1], dir_fd=self._stack.descriptor).st_mode
            if not stat.S_ISDIR(mode):
                kind = "symbolic link" if stat.S_ISLNK(mode) else "file"
                path = shorten_path("/".join(parts))
                raise tarfile.TarError(f"cannot replace the {kind} {path!r} with a directory; remove it first")

    def add_directory(self, parts: PathComponents, member: tarfile.TarInfo) -> None:
        """Create a directory, unless it already exists. A link or special file at that path is replaced, but a regular
        file is not.
        """
        if parts:
            self._enter_directory(parts[:-1])
            name, parent = parts[-1], self._stack.descriptor
            with self._stack.annotate_errors(name):
                with suppress(FileNotFoundError):
                    mode = os.lstat(name, dir_fd=parent).st_mode
                    if not (stat.S_ISDIR(mode) or stat.S_ISREG(mode)):
                        os.unlink(name, dir_fd=parent)
                with suppress(FileExistsError):
                    os.mkdir(name, 0o700, dir_fd=parent)
                self._stack.enter(name)
        self._defer_directory_metadata(parts, member)

    def _defer_directory_metadata(self, parts: PathComponents, member: tarfile.TarInfo) -> None:
        """Remember a directory for `finish`. Its metadata is set last, because each new entry changes the directory's
        mtime, and its mode may forbid new entries.
        """
        self._directories["/".join(parts)] = member

    def add_file(self, parts: PathComponents, member: tarfile.TarInfo) -> None:
        with (
            self._replace_atomically(parts) as (temporary, parent),
            open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=parent), "wb") as file,
        ):
            for offset, size in list_data_regions(member):
                file.seek(offset)
                _copy_bytes(self._archive, file, size)
            file.truncate(member.size)
            file.flush()
            _set_metadata(file.fileno(), member, self._keeps_owners)

    def add_symbolic_link(self, parts: PathComponents, member: tarfile.TarInfo) -> None:
        with self._replace_atomically(parts) as (temporary, parent):
            os.symlink(member.linkname, temporary, dir_fd=parent)
            self._mark_as_copied(temporary, parts, member)

    def add_fifo(self, parts: PathComponents, member: tarfile.TarInfo) -> None:
        with self._replace_atomically(parts) as (temporary, parent):
            os.mkfifo(temporary, 0o600, dir_fd=parent)
            # A descriptor is used because `chmod` would follow a link that has taken the FIFO's place.
            descriptor = os.open(temporary, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW, dir_fd=parent)
            try:
                _set_metadata(descriptor, member, sets_owner=False)
            finally:
                os.close(descriptor)
            self._mark_as_copied(temporary, parts, member)

    def _mark_as_copied(self, temporary: str, parts: PathComponents, member: tarfile.TarInfo) -> None:
        """Set the owner and the marker time of a new symbolic link or FIFO at the current position."""
        parent = self._stack.descriptor
        if self._keeps_owners:
            with suppress(OSError):
                os.chown(temporary, member.uid, member.gid, dir_fd=parent, follow_symlinks=False)
        os.utime(temporary, (COPIED_LINK_MTIME, COPIED_LINK_MTIME), dir_fd=parent, follow_symlinks=False)
        if not is_marked_as_copied(os.lstat(temporary, dir_fd=parent)):
            path = shorten_path("/".join(parts))
            raise tarfile.TarError(
                f"cannot create {path!r}: the file system does not store timestamps of symbolic links or FIFOs"
            )

    def add_hard_link(self, parts: PathComponents, target_parts: PathComponents) -> None:
        if not self._has_created(target_parts):
            link, missing = (shorten_path("/".join(components)) for components in (parts, target_parts))
            raise tarfile.TarError(f"{link!r} is a hard link to {missing!r}, which is not a file in the archive")
        self._enter_directory(target_parts[:-1])
        source = os.dup(self._stack.descriptor)
        try:
            with self._replace_atomically(parts) as (temporary, parent):
                os.link(target_parts[-1], temporary, src_dir_fd=source, dst_dir_fd=parent, follow_symlinks=False)
        finally:
            os.close(source)

    def finish(self) -> None:
        """Set the metadata of the unpacked directories. Children are handled before their parents, because a parent's
        mode may forbid access to its children.
        """
        for path, member in sorted(self._directories.items(), reverse=True):
            self._enter_directory(split_path(path))
            with self._stack.annotate_errors(), translate_member_errors(member):
                descriptor = os.open(".", os.O_RDONLY, dir_fd=self._stack.descriptor)
                try:
                    _set_metadata(descriptor, member, self._keeps_owners)
                finally:
                    os.close(descriptor)

    def _enter_directory(self, parts: PathComponents) -> None:
        """Make a directory the current position, creating it and its parents if they are missing."""
        stack = self._stack
        shared = count_common_prefix(stack.names, parts)
        while len(stack.names) > shared:
            stack.leave()
        for name in parts[shared:]:
            with stack.annotate_errors(name):
                with suppress(FileExistsError):
                    self._create_parent(name)
                if stat.S_ISLNK(
                    os.lstat(name, dir_fd=stack.descriptor).st_mode
                ):  # only for a clearer error message; `enter` enforces this
                    link = shorten_path("/".join([*stack.names, name]))
                    raise tarfile.TarError(f"the archive has files below {link!r}, which is a symbolic link")
                stack.enter(name)

    @contextmanager
    def _replace_atomically(self, parts: PathComponents) -> Iterator[tuple[str, int]]:
        """Yield an unused temporary name and the descriptor of its parent directory. The `with` block creates an entry
        under that name, and the entry is then renamed to the path `parts`.
        """
        if not parts:
            raise tarfile.TarError("the archive would replace the target directory with a file")
        self._enter_directory(parts[:-1])
        temporary, parent = f".swarm-cp-{os.urandom(8).hex()}", self._stack.descriptor
        with self._stack.annotate_errors(parts[-1]):
            try:
                yield temporary, parent
                os.replace(temporary, parts[-1], src_dir_fd=parent, dst_dir_fd=parent)
            finally:
                # the temporary name also remains if both names were links to one inode
                with suppress(FileNotFoundError):
                    os.unlink(temporary, dir_fd=parent)
        self._record_created(parts)

    def _create_parent(self, name: str) -> None:
        """Create a directory that has no member of its own, at the current position. Raises `FileExistsError`."""
        os.mkdir(name, dir_fd=self._stack.descriptor)

    def _record_created(self, parts: PathComponents) -> None:
        self._created.add("/".join(parts))

    def _has_created(self, parts: PathComponents) -> bool:
        """Return whether this archive has created a file or link at the path."""
        return "/".join(parts) in self._created


def list_data_regions(member: tarfile.TarInfo) -> list[tuple[int, int]]:
    """Return the offsets and sizes of a file's data regions. Only a sparse file has more than one."""
    regions = cast("list[tuple[int, int]] | None", member.sparse)
    return [(0, member.size)] if regions is None else regions


def _copy_bytes(archive: tarfile.TarFile, target: IO[bytes], size: int) -> None:
    """Copy the next bytes of the current member."""
    assert archive.fileobj is not None, "the archive must be open"
    while size > 0:
        data = archive.fileobj.read(min(size, _READ_CHUNK_BYTES))
        if not data:
            raise tarfile.ReadError("the archive ends in the middle of a file")
        target.write(data)
        size -= len(data)


def _set_metadata(descriptor: int, member: tarfile.TarInfo, sets_owner: bool) -> None:
    """Set a file's owner (only if `sets_owner` is true), mode and modification time. A file system may not support
    all of these attributes.
    """
    if sets_owner:
        with suppress(OSError):
            os.fchown(descriptor, member.uid, member.gid)
    with suppress(OSError):
        os.fchmod(descriptor, compute_copied_mode(member))
    with suppress(OSError):
        os.utime(descriptor, (member.mtime, member.mtime))


def list_members(archive: tarfile.TarFile) -> Iterator[tarfile.TarInfo]:
    """Yield the members, with the archive positioned at each member's data."""
    members = iter(archive)
    while True:
        with translate_header_errors():
            member = next(members, None)
        if member is None:
            return
        with read_member(archive, member):
            yield member


@contextmanager
def read_member(archive: tarfile.TarFile, member: tarfile.TarInfo) -> Iterator[None]:
    """Position the archive at the data of the member whose header was just read, and afterward skip any data that the
    `with` block has not read.
    """
    assert archive.fileobj is not None, "the archive must be open"
    if member.size < 0:
        raise tarfile.ReadError(f"the archive is damaged: {shorten_path(member.name)!r} has a negative size")
    archive.fileobj.seek(member.offset_data)
    yield
    # `tarfile` would skip unread data block by block without noticing the end of the stream.
    while (unread := archive.offset - archive.fileobj.tell()) > 0:
        if not archive.fileobj.read(min(unread, _READ_CHUNK_BYTES)):
            raise tarfile.ReadError("the archive ends in the middle of a file")


@contextmanager
def translate_header_errors() -> Iterator[None]:
    """Convert the miscellaneous exceptions that `tarfile` raises for malformed headers to `ReadError`."""
    try:
        yield
    except (ValueError, IndexError, OverflowError, RecursionError):
        raise tarfile.ReadError("the archive is damaged: it has an invalid header") from None


@contextmanager
def translate_member_errors(member: tarfile.TarInfo) -> Iterator[None]:
    """Convert errors for values that no system call accepts, such as a NUL in a name or an infinite time, to `ReadError`."""
    try:
        yield
    except (ValueError, OverflowError) as error:
        raise tarfile.ReadError(f"the archive is damaged at {shorten_path(member.name)!r}: {error}") from None


class SizeLimitedTarInfo(tarfile.TarInfo):
    """A `TarInfo` that rejects an oversized extended header before reading it."""

    _EXTENDED_TYPES = (
        tarfile.GNUTYPE_LONGNAME,
        tarfile.GNUTYPE_LONGLINK,
        tarfile.XHDTYPE,
        tarfile.XGLTYPE,
        tarfile.SOLARIS_XHDTYPE,
    )

    def _proc_member(self, archive: tarfile.TarFile) -> tarfile.TarInfo:
        """Check the header size before parsing. `tarfile` designates this method as the hook for subclasses."""
        if self.type in self._EXTENDED_TYPES and not 0 <= self.size <= HEADER_BYTES_MAX:
            raise tarfile.ReadError(f"the archive has a header of more than {HEADER_BYTES_MAX} bytes")
        return cast(tarfile.TarInfo, super()._proc_member(archive))  # type: ignore[misc]  # typeshed omits the hook


class StrictTarInfo(SizeLimitedTarInfo):
    """A `TarInfo` for which only a block of zeros ends the archive. `tarfile` would also stop, without an error, at a
    missing or damaged header.
    """

    @classmethod
    def fromtarfile(cls, archive: tarfile.TarFile) -> Self:
        try:
            return super().fromtarfile(archive)
        except tarfile.EOFHeaderError:  # type: ignore[attr-defined]  # typeshed omits the subclasses of HeaderError
            raise
        except tarfile.HeaderError as error:
            is_short = isinstance(error, tarfile.EmptyHeaderError | tarfile.TruncatedHeaderError)  # type: ignore[attr-defined]  # as above
            if not archive.offset:
                raise tarfile.ReadError("the input is not a tar archive, or is cut off in its first header") from None
            text = TRUNCATED_MESSAGE if is_short else f"the archive is damaged or incomplete at byte {archive.offset}"
            raise tarfile.ReadError(text) from None
