"""`swarm cp`: files to and from a task, as a tar archive that is made and read while it is on its way.

The names at both ends mean what they mean to `docker cp`: into a directory, a copy keeps its name; a target that does not exist
is the copy's new name; `dir/.` is what the directory holds.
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
from posixpath import basename, dirname, normpath
from typing import IO, cast

from attrs import frozen

from swarm.commands.common.context import Context, ExitCode, fail, stop, usage
from swarm.commands.common.streams import note
from swarm.executors.exec import Copy, FileStat
from swarm.ports.storage import tar_archives
from swarm.ports.storage.directory_stack import shorten_path
from swarm.runtime.errors import SwarmError
from swarm.wire.exec_client import ProgramClient
from swarm.wire.messages.exec import FindFile, ProgramInput, Wanted

PART_BYTES = 64 * 1024
ARCHIVE = "-"
_DESCRIPTOR_PATH = re.compile(r"/dev/std(in|out|err)|/(dev|proc/self)/fd/\d+")


@frozen
class Place:
    """A path on this machine, or in the task `who`."""

    who: str
    path: str

    @property
    def is_content(self) -> bool:
        """Whether it names what a directory holds, and not the directory."""
        return self.path.endswith("/.") or self.path == "."


def place_of(text: str, empty: str = "") -> Place:
    """A typed path. One with a colon that begins with `/` or `.` is of this machine, as with `docker cp`. `empty` is what `NAME:`
    alone means."""
    who, colon, path = text.partition(":")
    if not colon or text.startswith(("/", ".")) or not who:
        return Place("", text)
    return Place(who, path or empty)


def run(context: Context, source: str, target: str, *, keeps_owners: bool) -> None:
    """Copy, or end with the reason why that is impossible."""
    there, here = place_of(source), place_of(target, ".")  # the root of a plain process is that of its node
    if bool(there.who) is bool(here.who):
        usage("one of the two has to be in a task, as NAME:PATH, and the other one on this machine")
    if there.who and not there.path:
        usage(f"{source} names no file: write {source}PATH, as in {source}/tmp/report.txt")
    try:
        if there.who:
            _fetch(context, there, here.path)
        else:
            _send(context, there, here, keeps_owners)
    except SwarmError as error:
        fail(error)
    except OSError as error:
        stop(f"{error.strerror}: {shorten_path(str(error.filename))}" if error.filename else str(error))
    except tarfile.TarError as error:
        stop(str(error))


# --- out of a task --------------------------------------------------------------------------------------------------
def _fetch(context: Context, source: Place, target: str) -> None:
    if _find(context, source.who, source.path) is None:
        stop(f"there is no {source.path} in {source.who}")
    with _running(context, source.who, Copy(normpath(source.path))) as client:
        output = _Output(client)
        if target == ARCHIVE:
            while data := output.read(PART_BYTES):
                sys.stdout.buffer.write(data)
            return
        into, name = target, ""
        if not os.path.isdir(target):
            if target.endswith("/"):
                stop(f"there is no directory {target}")
            into, name = os.path.split(os.path.abspath(target))
            if not os.path.isdir(into):
                stop(f"there is no directory {into}")
        elif source.is_content:
            name = "."
        with tar_archives.open_stream(cast(IO[bytes], output)) as archive:
            if _is_stream(target):
                tar_archives.write_content(archive, target)
            else:
                unpack(archive, into, name)
        while output.read(PART_BYTES):
            pass  # what fills the archive's last block, then the exit code


def _is_stream(target: str) -> bool:
    """Return whether the user named a device, a FIFO or a descriptor, which must be written to and not replaced.

    No archive can create these. Any other symbolic link may come from an earlier copy, and is not followed.
    """
    if not os.path.lexists(target) or os.path.isdir(target):
        return False
    is_special = stat.S_IFMT(os.lstat(target).st_mode) not in (stat.S_IFREG, stat.S_IFLNK)
    return is_special or _DESCRIPTOR_PATH.fullmatch(os.path.abspath(target)) is not None


def unpack(archive: tarfile.TarFile, into: str, name: str) -> None:
    """Unpack an archive into the directory `into`. The first component of each path becomes `name`, unless that is empty.

    Nothing outside of `into` changes, whatever the archive and the directory contain. Raises `TarError` or `OSError`.
    """
    tar_archives.extract(archive, into, name, lambda path: note(f"skipped {path!r}: it is a device or a FIFO"))


renamed = tar_archives.rename_root  # the released name


# --- into a task ----------------------------------------------------------------------------------------------------
def _send(context: Context, source: Place, target: Place, keeps_owners: bool) -> None:
    found = _find(context, target.who, target.path)
    into, name = target.path, basename(normpath(os.path.abspath(source.path)))
    if source.path != ARCHIVE:
        os.lstat(source.path)  # says what is missing before anything is sent
    if found is None or not found.is_directory:
        if source.path == ARCHIVE or target.path.endswith("/"):
            stop(f"there is no directory {target.path} in {target.who}")
        if found is not None and os.path.isdir(source.path):
            stop(f"{target.path} in {target.who} is a file, and {source.path} a directory")
        into, name = dirname(normpath(target.path)) or ".", basename(normpath(target.path))
        if found is None and _find(context, target.who, into) is None:
            stop(f"there is no directory {into} in {target.who}")
    elif source.is_content:
        name = "."
    with _running(context, target.who, Copy(into, is_written=True, keeps_owners=keeps_owners)) as client:
        to_task = _Input(client)
        if source.path == ARCHIVE:
            while data := sys.stdin.buffer.read(PART_BYTES):
                to_task.write(data)
        else:
            with tarfile.open(fileobj=cast(IO[bytes], to_task), mode="w|", format=tarfile.PAX_FORMAT) as archive:
                tar_archives.pack(archive, source.path, name)
        to_task.end()
        while _Output(client).read(PART_BYTES):
            pass


def _find(context: Context, who: str, path: str) -> FileStat | None:
    with _running(context, who, FindFile(path)) as client:
        item = client.next_output()
        return None if item is None else item.found


# --- the connection -------------------------------------------------------------------------------------------------
@contextmanager
def _running(context: Context, who: str, wanted: Wanted) -> Iterator[ProgramClient]:
    with ProgramClient(context.socket) as client:
        client.begin(who, wanted)
        yield client


class _Output(io.RawIOBase):
    """What the task sends, as a file. Errors go to standard error, and end the command."""

    def __init__(self, client: ProgramClient) -> None:
        super().__init__()
        self._client = client
        self._rest = b""

    def read(self, size: int = -1) -> bytes:
        """The next bytes, `size` at most; empty at the end."""
        while not self._rest:
            item = self._client.next_output()
            if item is None:
                stop("the connection to the task has ended", ExitCode.UNREACHABLE)
            if item.exit_code is not None:
                if item.exit_code:
                    sys.exit(item.exit_code)
                self._client.output.appendleft(item)  # a reader may ask again
                return b""
            if item.is_error:
                sys.stderr.buffer.write(item.data)
                sys.stderr.flush()
            else:
                self._rest = item.data
        data, self._rest = (self._rest, b"") if size < 0 else (self._rest[:size], self._rest[size:])
        return data


class _Input(io.RawIOBase):
    """What the task gets, as a file."""

    def __init__(self, client: ProgramClient) -> None:
        super().__init__()
        self._client = client

    def write(self, data: bytes) -> int:  # type: ignore[override]  # tarfile writes bytes alone
        """Send all of it, as soon as the task takes it."""
        for start in range(0, len(data), PART_BYTES):
            self._ready()
            self._client.send(ProgramInput(data[start : start + PART_BYTES]))
        return len(data)

    def end(self) -> None:
        """Nothing follows."""
        self._ready()
        self._client.send(ProgramInput(is_end=True))

    def _ready(self) -> None:
        while not self._client.takes_input:
            if any(item.exit_code is not None for item in self._client.output) or self._client.has_ended:
                _Output(self._client).read()  # says why
                stop("the task has stopped reading", ExitCode.FAILED)
            self._client.wait()
