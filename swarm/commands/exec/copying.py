"""Implements `swarm cp`, which copies files to and from a task or an unused volume as a streamed tar archive.

Paths have the same meaning as in `docker cp`; `copy_paths.py` has the rules. This module looks up the source and the
target, follows their symbolic links, and moves the archive.
"""

from __future__ import annotations

import errno
import io
import os
import re
import stat
import sys
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from posixpath import dirname, join, normpath
from typing import IO, cast

from swarm.classes import frozen
from swarm.commands.common.context import Context, ExitCode, exit_with_error, exit_with_usage_error, fail
from swarm.commands.common.streams import note
from swarm.commands.exec.copy_paths import (
    CONTENTS,
    CopyError,
    CopySource,
    CopyTarget,
    Destination,
    TargetKind,
    choose_destination,
    derive_source_name,
    refers_to_contents,
    requires_directory,
    strip_ending,
)
from swarm.executors.exec import FileCopySpec, FileStat
from swarm.model.volumes.archives import ArchiveAction, VolumeArchiveSpec
from swarm.ports.storage import tar_archives
from swarm.ports.storage.directory_stack import shorten_path
from swarm.runtime.errors import SwarmError
from swarm.wire.exec_client import ExecClient
from swarm.wire.messages.exec import ExecInput, FindFile

CHUNK_BYTES = 64 * 1024
STDIO_ARCHIVE_PATH = "-"
VOLUME_PREFIX = "volume/"
"""The prefix that marks a volume, as in `volume/NAME:PATH`. No service name, slot or task ID contains a slash."""
_DESCRIPTOR_PATH_PATTERN = re.compile(r"/dev/std(in|out|err)|/(dev|proc/self)/fd/\d+")


@frozen
class CopyPath:
    """A local path, or a path in the task or volume named by `who`."""

    who: str
    path: str

    @property
    def is_directory_contents(self) -> bool:
        """True if the path refers to the contents of a directory rather than the directory itself."""
        return refers_to_contents(self.path)

    @property
    def is_in_volume(self) -> bool:
        return self.who.startswith(VOLUME_PREFIX)


def parse_copy_path(text: str, default_path: str = "") -> CopyPath:
    """Parse a `cp` argument. As in `docker cp`, a path that starts with `/` or `.` is local even if it contains a colon.

    `default_path` is the path to use for a bare `NAME:`.
    """
    name_or_id, colon, path = text.partition(":")
    if not colon or text.startswith(("/", ".")) or not name_or_id:
        return CopyPath("", text)
    return CopyPath(name_or_id, path or default_path)


def copy_files(
    context: Context, source: str, target: str, *, preserve_ownership: bool, follow_link: bool = False
) -> None:
    """Copy `source` to `target`, or exit with an error. `follow_link` applies only to a link at `source` itself."""
    if not source or not target:
        exit_with_usage_error(f"{'TARGET' if source else 'SOURCE'} is empty: write . for the current directory")
    # A bare `NAME:` as the target means the working directory, because a plain process's root is the node's root.
    source_path, target_path = parse_copy_path(source), parse_copy_path(target, ".")
    if bool(source_path.who) is bool(target_path.who):
        exit_with_usage_error(
            "one path must be in a task, as NAME:PATH, or in a volume, as volume/NAME:PATH, and the other on this machine"
        )
    if source_path.who and not source_path.path:
        exit_with_usage_error(f"{source} is missing a path: write {source}PATH, as in {source}/tmp/report.txt")
    try:
        if source_path.who:
            _copy_from_task(context, source_path, target_path.path, preserve_ownership, follow_link)
        else:
            _copy_to_task(context, source_path, target_path, preserve_ownership, follow_link)
    except SwarmError as error:
        fail(error)
    except OSError as error:
        exit_with_error(f"{error.strerror}: {shorten_path(str(error.filename))}" if error.filename else str(error))
    except (CopyError, tarfile.TarError) as error:
        exit_with_error(str(error))


# --- out of a task --------------------------------------------------------------------------------------------------
def _copy_from_task(context: Context, source: CopyPath, target: str, keeps_owners: bool, follow_link: bool) -> None:
    follows = follow_link or requires_directory(source.path)
    found, request = _find_task_source(context, source, follows)
    destination = None if target == STDIO_ARCHIVE_PATH else _choose_local_destination(found, target)
    with _open_exec_session(context, source.who, request) as client:
        output = _TaskReader(client)
        # An older node does not report links, so the only sign of one is that it arrives in place of its target.
        if follows and output.starts_with_link():
            raise CopyError(
                f"cannot follow the symbolic link {found.label}: upgrade its node, or use the path that it points to"
            )
        if destination is None:
            while data := output.read(CHUNK_BYTES):
                sys.stdout.buffer.write(data)
            return
        with tar_archives.open_archive_stream(cast(IO[bytes], output)) as archive:
            path = os.path.join(destination.directory, destination.name)
            if not os.path.isdir(os.path.normpath(target)) and is_stream_path(path):
                tar_archives.write_single_file_content(archive, path)
            else:
                unpack(archive, destination.directory, destination.name, keeps_owners=keeps_owners)
        while output.read(CHUNK_BYTES):
            pass  # Drain the padding of the archive's last block, then the exit code.


def _find_task_source(context: Context, source: CopyPath, follows: bool) -> tuple[CopySource, FileCopySpec]:
    """Look up the source in a task or volume. Return it, and the request that reads it. Raises `CopyError`."""
    label, path = f"{source.path} in {source.who}", strip_ending(source.path)
    entry = _stat_in_task(context, source.who, path)
    if entry is None:
        raise CopyError(f"{source.path} does not exist in {source.who}")
    resolved_path, found = _follow_task_links(context, source, entry) if follows else (path, entry)
    if found is None:
        raise CopyError(f"{label} is a symbolic link to {resolved_path}, which does not exist")
    is_directory = found.is_directory and not found.link
    if requires_directory(source.path) and not is_directory:
        raise CopyError(f"{path} in {source.who} is not a directory")
    _warn_about_tmpfs(source, found)

    name = derive_source_name(source.path)
    if source.is_in_volume and name == CONTENTS and not source.is_directory_contents:
        name = source.who.removeprefix(VOLUME_PREFIX)  # a volume's root is named after the volume
    # The request determines the names in the archive, which the user sees if the target is standard output.
    if CONTENTS in (name, derive_source_name(resolved_path)):  # for `/` itself, the engine would write absolute names
        request_path = join(resolved_path, ".")
    else:
        request_path = source.path if source.path.endswith("/") and not source.is_in_volume else resolved_path
    return CopySource(label, name, is_directory), FileCopySpec(request_path)


def _choose_local_destination(source: CopySource, target: str) -> Destination:
    """Return where to unpack an archive on this machine. Raises `CopyError`, `TarError` or `OSError`."""
    path = os.path.normpath(target)
    if os.path.isdir(path):
        kind = TargetKind.DIRECTORY
    else:
        path = path if requires_directory(target) else _follow_own_links(path)
        kind = TargetKind.FILE if os.path.lexists(path) else TargetKind.MISSING
    destination = choose_destination(source, CopyTarget(target, path, kind))
    if not os.path.isdir(destination.directory):
        raise CopyError(f"there is no directory {os.path.abspath(destination.directory)}")
    return destination


def _follow_own_links(target: str) -> str:
    """Follow the symbolic links at the end of a local path, up to one that a copy has created. Such a link is replaced
    instead, because a task has chosen where it points.
    """
    path = target
    for _ in range(tar_archives.SYMLINKS_FOLLOWED_MAX):
        if not os.path.islink(path) or tar_archives.is_marked_as_copied(os.lstat(path)) or is_stream_path(path):
            return path
        # An absolute link discards the path so far, which the extraction could then no longer check.
        tar_archives.refuse_copied_links(os.path.dirname(path))
        path = strip_ending(os.path.join(os.path.dirname(path), os.readlink(path)))
    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), target)


def is_stream_path(target: str) -> bool:
    """Return True if `target` is a device, a FIFO or a file descriptor path. Such a target must be written to rather
    than replaced.

    A FIFO that an earlier copy has created does not count, because nothing reads from it. A symbolic link other than a
    file descriptor path is not followed.
    """
    if not os.path.lexists(target) or os.path.isdir(target) or tar_archives.is_marked_as_copied(os.lstat(target)):
        return False
    is_special = stat.S_IFMT(os.lstat(target).st_mode) not in (stat.S_IFREG, stat.S_IFLNK)
    return is_special or _DESCRIPTOR_PATH_PATTERN.fullmatch(os.path.abspath(target)) is not None


def unpack(archive: tarfile.TarFile, directory: str, root_name: str, *, keeps_owners: bool = False) -> None:
    """Unpack an archive into `directory`. The first component of each path becomes `root_name`, unless that is empty.

    Nothing outside of `directory` changes, whatever the archive and the directory contain. Raises `TarError` or
    `OSError`.
    """
    tar_archives.extract_archive(
        archive,
        directory,
        root_name,
        lambda path: note(f"skipped {path!r}: devices are not copied"),
        keeps_owners=keeps_owners,
    )


renamed = tar_archives.rename_member_root  # Kept as an alias, because this name was released.


# --- into a task ----------------------------------------------------------------------------------------------------
def _copy_to_task(context: Context, source: CopyPath, target: CopyPath, keeps_owners: bool, follow_link: bool) -> None:
    found, existing = _find_task_target(context, target)
    if source.path == STDIO_ARCHIVE_PATH:
        if existing is None or not existing.is_directory:
            raise CopyError(f"there is no directory {target.path} in {target.who}")
        _warn_about_tmpfs(target, existing)
        with _write_to_task(context, target.who, found.resolved_path, keeps_owners) as to_task:
            while data := sys.stdin.buffer.read(CHUNK_BYTES):
                to_task.write(data)
        return
    local, path = _find_local_source(source.path, follow_link)
    destination = choose_destination(local, found)
    if existing is not None:
        _refuse_files_for_tmpfs(path, destination.name, target, existing)
    elif (parent := _stat_in_task(context, target.who, destination.directory)) is None or not parent.is_directory:
        raise CopyError(f"there is no directory {destination.directory} in {target.who}")
    if destination.name == CONTENTS and not os.listdir(path):
        return  # a volume rejects an archive without members
    with (
        _write_to_task(context, target.who, destination.directory, keeps_owners) as to_task,
        tarfile.open(fileobj=cast(IO[bytes], to_task), mode="w|", format=tarfile.PAX_FORMAT) as archive,
    ):
        tar_archives.add_to_archive(
            archive,
            path,
            destination.name,
            keeps_owners=keeps_owners,
            on_skipped=lambda skipped: note(f"skipped {skipped!r}: sockets are not copied"),
        )


def _find_local_source(source: str, follow_link: bool) -> tuple[CopySource, str]:
    """Look up a local source. Return it, and the path to pack. Raises `OSError`."""
    path = os.path.normpath(source)
    name = CONTENTS if refers_to_contents(source) else derive_source_name(os.path.abspath(path))
    if requires_directory(source):
        path = os.path.join(path, "")  # the kernel then follows a link, and rejects anything but a directory
    elif follow_link and os.path.islink(path):
        path = os.path.realpath(path, strict=True)
    return CopySource(source, name, stat.S_ISDIR(os.lstat(path).st_mode)), path


def _find_task_target(context: Context, target: CopyPath) -> tuple[CopyTarget, FileStat | None]:
    """Look up the target in a task or volume. Return it, and the file that it names, if any. Raises `CopyError`."""
    path = strip_ending(target.path)
    existing = _stat_in_task(context, target.who, path)
    # A link in a volume is replaced: its destination is a path in a task's file system, which is unknown here.
    if existing is not None and not target.is_in_volume:
        resolved_path, resolved = _follow_task_links(context, target, existing)
        if resolved is not None or not requires_directory(target.path):
            path, existing = resolved_path, resolved
    kind = TargetKind.MISSING
    if existing is not None:
        kind = TargetKind.DIRECTORY if existing.is_directory else TargetKind.FILE
    return CopyTarget(target.path, normpath(path), kind, f" in {target.who}"), existing


@contextmanager
def _write_to_task(context: Context, name_or_id: str, directory: str, keeps_owners: bool) -> Iterator[_TaskWriter]:
    """Yield a file for an archive to be unpacked in `directory`, and afterward wait until it has been unpacked."""
    request = FileCopySpec(directory, is_written=True, keeps_owners=keeps_owners)
    with _open_exec_session(context, name_or_id, request) as client:
        to_task = _TaskWriter(client)
        yield to_task
        to_task.send_eof()
        while _TaskReader(client).read(CHUNK_BYTES):
            pass


def _refuse_files_for_tmpfs(source: str, name: str, target: CopyPath, directory: FileStat) -> None:
    """Exit with an error if copying `source` into the target directory as `name` would put files under a tmpfs mount,
    where the task would not see them.
    """
    prefix = "" if name == CONTENTS else f"{name}/"
    for mount in directory.tmpfs_below:
        if not f"{mount}/".startswith(prefix):
            continue
        local = os.path.join(source, mount[len(prefix) :])
        if os.path.isdir(local) and os.listdir(local):
            exit_with_error(
                f"cannot copy {os.path.normpath(local)}: {_describe_tmpfs(target, mount)}",
                hint="pipe the files through `swarm exec -i` with `tar` instead",
            )


def _warn_about_tmpfs(path: CopyPath, directory: FileStat) -> None:
    for mount in directory.tmpfs_below:
        note(f"warning: {_describe_tmpfs(path, mount)}")


def _describe_tmpfs(path: CopyPath, mount: str) -> str:
    mount_point = normpath(join(path.path, mount))
    return f"{mount_point} in {path.who} is an in-memory file system, which the Docker Engine cannot copy to or from"


def _follow_task_links(context: Context, start: CopyPath, entry: FileStat) -> tuple[str, FileStat | None]:
    """Follow the symbolic links at the end of a path in a task or volume, given the `entry` at that path. Return the
    final path and its file, which is None if the last link is dangling. Raises `CopyError`.
    """
    path = strip_ending(start.path)
    found: FileStat | None = entry
    for _ in range(tar_archives.SYMLINKS_FOLLOWED_MAX):
        if found is None or not found.link:
            return path, found
        if start.is_in_volume and found.link.startswith("/"):
            raise CopyError(
                f"{path} in {start.who} is a symbolic link to {found.link}, a path in a task; "
                "use the path from the volume's root instead"
            )
        path = strip_ending(join(dirname(path), found.link))
        found = _stat_in_task(context, start.who, path)
    raise CopyError(f"{start.path} in {start.who} has too many levels of symbolic links")


def _stat_in_task(context: Context, name_or_id: str, path: str) -> FileStat | None:
    with _open_exec_session(context, name_or_id, FindFile(path)) as client:
        item = client.next_output()
        return None if item is None else item.found


# --- the connection -------------------------------------------------------------------------------------------------
@contextmanager
def _open_exec_session(context: Context, name_or_id: str, operation: FileCopySpec | FindFile) -> Iterator[ExecClient]:
    with ExecClient(context.socket) as client:
        if name_or_id.startswith(VOLUME_PREFIX):
            client.start(name_or_id.removeprefix(VOLUME_PREFIX), _build_volume_request(operation))
        else:
            client.start(name_or_id, operation)
        yield client


def _build_volume_request(operation: FileCopySpec | FindFile) -> VolumeArchiveSpec:
    """Convert a request for a task's files to one for a volume's files. The replies have the same form."""
    if isinstance(operation, FindFile):
        return VolumeArchiveSpec(ArchiveAction.STAT, operation.path)
    action = ArchiveAction.COPY_IN if operation.is_written else ArchiveAction.COPY_OUT
    return VolumeArchiveSpec(action, operation.path, operation.keeps_owners)


class _TaskReader(io.RawIOBase):
    """A file-like object that reads a task's output. On an error, it prints a message to stderr and exits the command."""

    def __init__(self, client: ExecClient) -> None:
        super().__init__()
        self._client = client
        self._rest = b""
        self._peeked: bytearray | None = None
        """The bytes that `starts_with_link` has read so far, or None outside of that method."""

    def starts_with_link(self) -> bool:
        """Return True if the first member of the archive is a symbolic link, without consuming any output."""
        self._peeked = bytearray()
        with tar_archives.open_archive_stream(cast(IO[bytes], self)) as archive:
            member = next(tar_archives.list_members(archive), None)
        self._rest, self._peeked = bytes(self._peeked) + self._rest, None
        return member is not None and member.issym()

    def read(self, size: int = -1) -> bytes:
        """Return up to `size` bytes, or empty bytes at EOF."""
        while not self._rest:
            item = self._client.next_output()
            if item is None:
                exit_with_error("the connection to the task was closed", ExitCode.UNREACHABLE)
            if item.exit_code is not None:
                if item.exit_code:
                    sys.exit(item.exit_code)
                self._client.output.appendleft(item)  # Keep the exit item, so that later reads also see EOF.
                return b""
            if item.is_error:
                sys.stderr.buffer.write(item.data)
                sys.stderr.flush()
            else:
                self._rest = item.data
        data, self._rest = (self._rest, b"") if size < 0 else (self._rest[:size], self._rest[size:])
        if self._peeked is not None:
            self._peeked += data
        return data


class _TaskWriter(io.RawIOBase):
    """A writable file for the task's input."""

    def __init__(self, client: ExecClient) -> None:
        super().__init__()
        self._client = client

    def write(self, data: bytes) -> int:  # type: ignore[override]  # tarfile writes only bytes
        """Send all of `data`, blocking until the task accepts it."""
        for start in range(0, len(data), CHUNK_BYTES):
            self._wait_until_writable()
            self._client.send(ExecInput(data[start : start + CHUNK_BYTES]))
        return len(data)

    def send_eof(self) -> None:
        """Signal the end of the input."""
        self._wait_until_writable()
        self._client.send(ExecInput(is_end=True))

    def _wait_until_writable(self) -> None:
        while not self._client.accepts_input:
            if any(item.exit_code is not None for item in self._client.output) or self._client.has_ended:
                _TaskReader(self._client).read()  # Prints the task's error and exits, if there is one.
                exit_with_error("the task stopped reading before the copy was complete", ExitCode.FAILED)
            self._client.wait()
