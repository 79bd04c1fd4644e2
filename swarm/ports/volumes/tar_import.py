"""Unpacks an untrusted tar archive into a staging directory, for `swarm volume import` and `swarm cp`.

`ports/storage/tar_archives.py` keeps every write inside the directory. This module adds what a volume needs:

- All metadata is kept. That includes setuid bits and file capabilities, because root in a default container can set
  them on its volume too. Devices are never created. `tar_metadata.py` decides which extended attributes are kept.
- The archive must be complete. `tarfile` treats a missing or damaged header as the end of the archive.
- Memory use does not depend on the archive: headers are limited, and the list of directories is kept in a file.
"""

from __future__ import annotations

import base64
import gzip
import json
import os
import stat
import tarfile
import tempfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import IO, Any, cast

from attrs import astuple

from swarm.classes import frozen
from swarm.ports.storage import tar_archives
from swarm.ports.storage.directory_stack import DirectoryStack, shorten_path
from swarm.ports.storage.tar_archives import HEADER_BYTES_MAX, PathComponents
from swarm.ports.volumes.disk_reserve import DiskReserve
from swarm.ports.volumes.storage import VolumeError
from swarm.ports.volumes.tar_metadata import decode_attributes, is_attribute_allowed, parse_mtime_ns
from swarm.ports.volumes.tree_files import set_metadata

MEMBER_HEADERS_BYTES_MAX = 4 * HEADER_BYTES_MAX
"""The maximum size of all headers and the sparse map of one member, which `tarfile` parses in memory."""
_READ_BYTES = 64 << 10
"""The size of one read. A piece of a file that has only zeros becomes a hole."""
_ZEROS = bytes(_READ_BYTES)
_GZIP_MAGIC = b"\x1f\x8b"
_UNSUPPORTED_MAGICS = {b"\x28\xb5\x2f\xfd": "zstd", b"\xfd7zXZ\0": "xz", b"BZh91AY&SY": "bzip2", b"PK\x03\x04": "zip"}


@frozen
class UnpackOptions:
    """Selects the metadata that the unpacked files get."""

    is_exact: bool = True
    """Whether to keep setuid bits and extended attributes. `swarm cp` drops them."""
    keeps_owners: bool = True
    """Whether to keep the archive's numeric owners. Otherwise the files belong to this process's user."""
    is_privileged: bool = False
    """Whether the user has host privileges. See `is_attribute_allowed`."""


def unpack_archive(
    receive: Callable[[], bytes],
    staging: Path,
    options: UnpackOptions,
    on_warning: Callable[[str], None],
    check_canceled: Callable[[], None] = lambda: None,
    make_room: Callable[[], object] = lambda: None,
) -> None:
    """Unpack a plain or gzip-compressed archive into an empty directory that no other process uses.

    `receive` returns the next bytes, and empty bytes at the end. Raises `VolumeError` for a bad archive, and `OSError`.
    `make_room` is as in `DiskReserve`.
    """
    reserve = DiskReserve(staging, make_room)

    def before_read() -> None:
        check_canceled()  # one chunk of gzip data can expand for seconds
        reserve.check()  # the size of a streamed archive is not known in advance

    try:
        source = _HeaderLimiter(_open_decompressed(_ChunkReader(receive)), before_read)
        with tar_archives.translate_header_errors():
            archive = tarfile.open(  # noqa: SIM115  # closed by the next statement
                fileobj=cast(IO[bytes], source),
                mode="r|",
                bufsize=_READ_BYTES,
                tarinfo=tar_archives.StrictTarInfo,
                encoding="utf-8",
            )
        with (
            archive,
            tempfile.TemporaryFile("w+", dir=staging.parent) as directories,
            closing(_VolumeExtraction(archive, staging, options, directories, on_warning)) as extraction,
        ):
            for member in _list_limited_members(archive, source):
                with tar_archives.translate_member_errors(member):
                    extraction.add_member(member)
            _check_end(archive)
            with tar_archives.translate_header_errors():
                extraction.finish()
    except EOFError:
        raise VolumeError("the archive is incomplete: its gzip stream stops early") from None
    except (gzip.BadGzipFile, zlib.error) as error:
        raise VolumeError(f"the archive's gzip stream is damaged: {error}") from None
    except tarfile.TarError as error:
        raise VolumeError(str(error)) from None


class _ChunkReader:
    """A readable file whose content comes from a function that returns chunks of any size."""

    def __init__(self, receive: Callable[[], bytes]) -> None:
        self._receive = receive
        self._buffer = bytearray()

    def peek(self, size: int) -> bytes:
        """Return the next `size` bytes without consuming them. The result is shorter only at the end."""
        while len(self._buffer) < size and (chunk := self._receive()):
            self._buffer += chunk
        return bytes(self._buffer[:size])

    def read(self, size: int) -> bytes:
        data = self.peek(size)
        del self._buffer[:size]
        return data


def _open_decompressed(reader: _ChunkReader) -> Callable[[int], bytes]:
    """Return the function that reads the uncompressed archive."""
    start = reader.peek(tarfile.BLOCKSIZE)
    if start.startswith(_GZIP_MAGIC):
        return gzip.GzipFile(fileobj=cast(IO[bytes], reader), mode="rb").read
    for magic, name in _UNSUPPORTED_MAGICS.items():
        if start.startswith(magic):
            raise VolumeError(f"the input is compressed with {name}; only plain and gzip tar archives are accepted")
    return reader.read


class _HeaderLimiter:
    """The file that `tarfile` reads. It stops `tarfile` from buffering an endless chain of headers or an endless sparse
    map.
    """

    def __init__(self, read: Callable[[int], bytes], before_read: Callable[[], None]) -> None:
        self._read = read
        self._before_read = before_read
        self.allowed_bytes: int | None = MEMBER_HEADERS_BYTES_MAX
        """The number of bytes that the current member's headers may still use. None while content is being read."""

    def read(self, size: int) -> bytes:
        self._before_read()
        if self.allowed_bytes is not None:
            self.allowed_bytes -= size
            if self.allowed_bytes < 0:
                raise tarfile.ReadError(f"the archive has headers of more than {MEMBER_HEADERS_BYTES_MAX} bytes")
        return self._read(size)


def _list_limited_members(archive: tarfile.TarFile, source: _HeaderLimiter) -> Iterator[tarfile.TarInfo]:
    """Yield the members, with the archive positioned at each member's content. Raises `TarError` if there are none."""
    assert archive.fileobj is not None, "the archive must be open"
    is_empty = True
    while True:
        source.allowed_bytes = MEMBER_HEADERS_BYTES_MAX
        with tar_archives.translate_header_errors():
            member = archive.next()
        source.allowed_bytes = None
        if member is None:
            break
        cast(Any, archive).members.clear()  # `tarfile` would keep every header
        if sum(len(key) + len(value) for key, value in archive.pax_headers.items()) > HEADER_BYTES_MAX:
            raise tarfile.ReadError(f"the archive has global headers of more than {HEADER_BYTES_MAX} bytes")
        is_empty = False
        with tar_archives.read_member(archive, member):
            yield member
    if is_empty:
        raise tarfile.ReadError("the archive is empty")


def _check_end(archive: tarfile.TarFile) -> None:
    """Read the input after the first block of zeros, which also verifies the gzip checksum. Raise `TarError` unless
    that input is the rest of the end marker and padding. Other data means a header that was zeroed, or a second
    archive.
    """
    assert archive.fileobj is not None, "the archive must be open"
    size_bytes = 0
    while data := archive.fileobj.read(_READ_BYTES):
        if data != _ZEROS[: len(data)]:
            raise tarfile.ReadError("the archive is damaged: it has data after its end marker")
        size_bytes += len(data)
    if size_bytes < tarfile.BLOCKSIZE:
        raise tarfile.ReadError(tar_archives.TRUNCATED_MESSAGE)


@frozen
class _Metadata:
    """The metadata of one unpacked entry. The values of `attributes` are in base64."""

    uid: int
    gid: int
    mode: int
    mtime_ns: int
    attributes: dict[str, str]


class _VolumeExtraction(tar_archives.ArchiveExtraction):
    """The state of unpacking one archive into a directory that was empty."""

    def __init__(
        self,
        archive: tarfile.TarFile,
        staging: Path,
        options: UnpackOptions,
        directories: IO[str],
        on_warning: Callable[[str], None],
    ) -> None:
        super().__init__(archive, str(staging), keeps_owners=False)
        self._staging = staging.resolve()
        self._options = options
        self._deferred = directories
        """The path and metadata of each directory, as lines of JSON."""
        self._on_warning = on_warning

    def add_member(self, member: tarfile.TarInfo) -> None:
        """Create the entry for a member whose content is next in the archive."""
        parts = _split_safe_path(member.name)
        if member.isdir():
            return self.add_directory(parts, member)
        if member.islnk():
            return self.add_hard_link(parts, _split_safe_path(member.linkname))
        if member.ischr() or member.isblk():
            return self._on_warning(f"skipped the device {shorten_path(member.name)!r}")
        if not (member.isreg() or member.issym() or member.isfifo()):  # such as a part of a multi-volume archive
            raise tarfile.ReadError(f"{shorten_path(member.name)!r} has the unsupported type {member.type!r}")
        with self._replace_atomically(parts) as (temporary, parent):
            if member.issym():
                os.symlink(member.linkname, temporary, dir_fd=parent)
            elif member.isfifo():
                os.mkfifo(temporary, 0o600, dir_fd=parent)
            else:
                with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=parent), "wb") as file:
                    self._write_content(member, file)
        return self._apply_metadata(parts, self._choose_metadata(member))

    def finish(self) -> None:
        """Set the metadata of the directories. If a directory has several members, the last one applies."""
        self._deferred.seek(0)
        for line in self._deferred:
            parts, fields = json.loads(line)
            self._apply_metadata(tuple(parts), _Metadata(*fields))

    def _write_content(self, member: tarfile.TarInfo, file: IO[bytes]) -> None:
        assert self._archive.fileobj is not None, "the archive must be open"
        for offset, remaining in tar_archives.list_data_regions(member):
            file.seek(offset)
            while remaining > 0:
                data = self._archive.fileobj.read(min(remaining, _READ_BYTES))
                if not data:
                    raise tarfile.ReadError("the archive is incomplete: it ends in the middle of a file")
                if data == _ZEROS:
                    file.seek(len(data), os.SEEK_CUR)
                else:
                    file.write(data)
                remaining -= len(data)
        file.truncate(member.size)

    def _choose_metadata(self, member: tarfile.TarInfo) -> _Metadata:
        options, attributes = self._options, {}
        for name, value in decode_attributes(member).items() if options.is_exact else ():
            # Linux allows `user.*` only on files and directories.
            if is_attribute_allowed(name, is_privileged=options.is_privileged) and (member.isreg() or member.isdir()):
                attributes[name] = base64.b64encode(value).decode()
            else:
                self._on_warning(f"skipped the extended attribute {shorten_path(name)!r}")
        if "SCHILY.acl.access" in member.pax_headers and "system.posix_acl_access" not in attributes:
            self._on_warning("skipped ACLs in text form; only ACLs that are stored as extended attributes are kept")
        uid, gid = (member.uid, member.gid) if options.keeps_owners else (os.geteuid(), os.getegid())
        mode = member.mode & 0o7777 if options.is_exact else tar_archives.compute_copied_mode(member)
        return _Metadata(uid, gid, mode, parse_mtime_ns(member), attributes)

    def _apply_metadata(self, parts: PathComponents, metadata: _Metadata) -> None:
        self._enter_directory(parts[:-1])
        path = Path(self._stack.path, parts[-1]) if parts else self._staging
        with self._stack.annotate_errors(*parts[-1:]):
            set_metadata(path, (metadata.uid, metadata.gid), metadata.mode, metadata.mtime_ns, metadata.attributes)

    def _defer_directory_metadata(self, parts: PathComponents, member: tarfile.TarInfo) -> None:
        self._deferred.write(json.dumps([parts, astuple(self._choose_metadata(member))]) + "\n")

    def _create_parent(self, name: str) -> None:
        super()._create_parent(name)
        os.chmod(name, 0o755, dir_fd=self._stack.descriptor)  # whatever the daemon's umask is

    def _record_created(self, parts: PathComponents) -> None:
        pass  # the directory was empty, so the archive has created everything in it

    def _has_created(self, parts: PathComponents) -> bool:
        self._enter_directory(parts[:-1])
        return bool(parts) and _find_mode(self._stack, parts[-1]) not in (None, stat.S_IFDIR)


def _split_safe_path(path: str) -> PathComponents:
    """Return the components of a member's path. Raises `TarError` if it is absolute, too long, or contains `..`."""
    return tar_archives.split_path(tar_archives.rename_member_root(path, ""))


def _find_mode(stack: DirectoryStack, name: str) -> int | None:
    """Return the file type of an entry at the stack's position, or None if it does not exist."""
    try:
        return stat.S_IFMT(os.lstat(name, dir_fd=stack.descriptor).st_mode)
    except FileNotFoundError:
        return None


# --- adding staged files to existing data ------------------------------------------------------------------------------
def merge_directory(staging: Path, target: Path) -> None:
    """Move the staged entries into a directory, without following its symbolic links.

    Files and links replace existing ones. Existing directories keep their metadata and their other entries. If a
    directory would replace a file or link, or be replaced by one, `VolumeError` is raised before anything has changed.
    """
    for _ in _list_merge_steps(staging, target):
        pass
    for source, destination, name in _list_merge_steps(staging, target):
        os.replace(name, name, src_dir_fd=source, dst_dir_fd=destination)


def _list_merge_steps(staging: Path, target: Path) -> Iterator[tuple[int, int, str]]:
    """Yield each entry to rename, as the descriptors of its old and new directory, and its name."""
    with closing(DirectoryStack(staging)) as source, closing(DirectoryStack(target)) as destination:
        pending = [os.listdir(source.path)]  # for each level, the entries that are still to be moved
        while source.names or pending[0]:
            if not pending[-1]:
                pending.pop()
                source.leave()
                destination.leave()
                continue
            name = pending[-1].pop()
            new, old = _find_mode(source, name), _find_mode(destination, name)
            if new == old == stat.S_IFDIR:
                source.enter(name)
                destination.enter(name)
                pending.append(os.listdir(source.path))
            elif old is None or stat.S_IFDIR not in (new, old):
                yield source.descriptor, destination.descriptor, name
            else:
                path = shorten_path("/".join([*source.names, name]))
                kind = "a symbolic link" if old == stat.S_IFLNK else "a file"
                conflict = "a directory with a file" if old == stat.S_IFDIR else f"{kind} with a directory"
                raise VolumeError(f"copying {path!r} would replace {conflict}")
