"""Implements `swarm cp`, which copies files to and from a task or an unused volume as a streamed tar archive.

Paths have the same meaning as in `docker cp`: a file copied into a directory keeps its name, a target that does not
exist becomes the new name, and `dir/.` means the contents of the directory.
"""

from __future__ import annotations

import io
import os
import re
import stat
import sys
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from posixpath import basename, dirname, join, normpath
from typing import IO, cast

from attrs import frozen

from swarm.commands.common.context import Context, ExitCode, exit_with_error, exit_with_usage_error, fail
from swarm.commands.common.streams import note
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
        return self.path.endswith("/.") or self.path == "."


def parse_copy_path(text: str, default_path: str = "") -> CopyPath:
    """Parse a `cp` argument. As in `docker cp`, a path that starts with `/` or `.` is local even if it contains a colon.

    `default_path` is the path to use for a bare `NAME:`.
    """
    name_or_id, colon, path = text.partition(":")
    if not colon or text.startswith(("/", ".")) or not name_or_id:
        return CopyPath("", text)
    return CopyPath(name_or_id, path or default_path)


def copy_files(context: Context, source: str, target: str, *, preserve_ownership: bool) -> None:
    """Copy `source` to `target`, or exit with an error."""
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
            _copy_from_task(context, source_path, target_path.path, preserve_ownership)
        else:
            _copy_to_task(context, source_path, target_path, preserve_ownership)
    except SwarmError as error:
        fail(error)
    except OSError as error:
        exit_with_error(f"{error.strerror}: {shorten_path(str(error.filename))}" if error.filename else str(error))
    except tarfile.TarError as error:
        exit_with_error(str(error))


# --- out of a task --------------------------------------------------------------------------------------------------
def _copy_from_task(context: Context, source: CopyPath, target: str, preserve_ownership: bool) -> None:
    existing = _stat_in_task(context, source.who, source.path)
    if existing is None:
        exit_with_error(f"{source.path} does not exist in {source.who}")
    _warn_about_tmpfs(source, existing)
    with _open_exec_session(context, source.who, FileCopySpec(normpath(source.path))) as client:
        output = _TaskReader(client)
        if target == STDIO_ARCHIVE_PATH:
            while data := output.read(CHUNK_BYTES):
                sys.stdout.buffer.write(data)
            return
        directory, name = target, ""
        if not os.path.isdir(target):
            if target.endswith("/"):
                exit_with_error(f"there is no directory {target}")
            directory, name = os.path.split(os.path.abspath(target))
            if not os.path.isdir(directory):
                exit_with_error(f"there is no directory {directory}")
        elif source.is_directory_contents:
            name = "."
        with tar_archives.open_archive_stream(cast(IO[bytes], output)) as archive:
            if is_stream_path(target):
                tar_archives.write_single_file_content(archive, target)
            else:
                unpack(archive, directory, name, keeps_owners=preserve_ownership)
        while output.read(CHUNK_BYTES):
            pass  # Drain the padding of the archive's last block, then the exit code.


def is_stream_path(target: str) -> bool:
    """Return True if `target` is a device, a FIFO or a file descriptor path. Such a target must be written to rather
    than replaced.

    Unpacking an archive cannot create these targets. A symbolic link other than a file descriptor path is not followed,
    because an earlier copy may have created it.
    """
    if not os.path.lexists(target) or os.path.isdir(target):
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
        lambda path: note(f"skipped {path!r}: devices and FIFOs are not copied"),
        keeps_owners=keeps_owners,
    )


renamed = tar_archives.rename_member_root  # Kept as an alias, because this name was released.


# --- into a task ----------------------------------------------------------------------------------------------------
def _copy_to_task(context: Context, source: CopyPath, target: CopyPath, preserve_ownership: bool) -> None:
    existing = _stat_in_task(context, target.who, target.path)
    directory, name = target.path, basename(normpath(os.path.abspath(source.path)))
    if source.path != STDIO_ARCHIVE_PATH:
        os.lstat(source.path)  # Fail on a missing source before anything is sent.
    if existing is None or not existing.is_directory:
        if source.path == STDIO_ARCHIVE_PATH or target.path.endswith("/"):
            exit_with_error(f"there is no directory {target.path} in {target.who}")
        if existing is not None and os.path.isdir(source.path):
            exit_with_error(f"{target.path} in {target.who} is a file, but {source.path} is a directory")
        directory, name = dirname(normpath(target.path)) or ".", basename(normpath(target.path))
        if existing is None and _stat_in_task(context, target.who, directory) is None:
            exit_with_error(f"there is no directory {directory} in {target.who}")
    elif source.is_directory_contents:
        name = "."
    if existing is not None and source.path == STDIO_ARCHIVE_PATH:
        _warn_about_tmpfs(target, existing)
    elif existing is not None:
        _refuse_files_for_tmpfs(source.path, name, target, existing)
    with _open_exec_session(
        context, target.who, FileCopySpec(directory, is_written=True, keeps_owners=preserve_ownership)
    ) as client:
        to_task = _TaskWriter(client)
        if source.path == STDIO_ARCHIVE_PATH:
            while data := sys.stdin.buffer.read(CHUNK_BYTES):
                to_task.write(data)
        else:
            with tarfile.open(fileobj=cast(IO[bytes], to_task), mode="w|", format=tarfile.PAX_FORMAT) as archive:
                tar_archives.add_to_archive(archive, source.path, name, keeps_owners=preserve_ownership)
        to_task.send_eof()
        while _TaskReader(client).read(CHUNK_BYTES):
            pass


def _refuse_files_for_tmpfs(source: str, name: str, target: CopyPath, directory: FileStat) -> None:
    """Exit with an error if copying `source` into the target directory as `name` would put files under a tmpfs mount,
    where the task would not see them.
    """
    prefix = "" if name == "." else f"{name}/"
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
