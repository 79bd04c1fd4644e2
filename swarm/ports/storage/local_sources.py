"""Examines the local file or directory that a Compose file mounts, and reads it if it can be shipped.

Nothing outside the named path is ever read: every entry is opened relative to its directory's descriptor, without
following a link, and is judged by that descriptor. A link is kept as its text. The walk ends at the first limit, and
never opens a FIFO, socket or device.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager
from enum import Enum, auto
from itertools import islice

from attrs import define, evolve, field

from swarm.classes import frozen
from swarm.model.private_paths import is_world_readable
from swarm.model.shipped_files import (
    DEPTH_MAX,
    MODE_MASK,
    PATH_BYTES_MAX,
    SOURCE_BYTES_MAX,
    SOURCE_ENTRIES_MAX,
    Entry,
    EntryKind,
    is_valid_path,
    resolve_in_tree,
)
from swarm.model.text.quantities import format_size, pluralize
from swarm.model.text.quote import quote_input
from swarm.model.volumes.contents import MARKER_DEPTH_MAX, PLACEHOLDER_NAMES, recognize_database

_PLACEHOLDERS = frozenset(
    map(os.fsencode, (*PLACEHOLDER_NAMES, ".gitignore", ".gitempty", ".empty", ".placeholder", ".DS_Store"))
)
"""The files that keep an otherwise empty directory in a repository."""
_SKIPPED_NAMES = (".git", "lost+found")
"""The names that are never shipped. A `.git` differs between checkouts, and holds history and credentials."""
_SECRET_NAME_PATTERN = re.compile(r"\.env\..*|.*\.env|(docker-)?compose([.-].*)?\.ya?ml")
"""The names of environment and Compose files. They hold passwords whatever their mode, and every user can read a config."""
_PRIVATE_KEY_PATTERN = re.compile(rb"-----BEGIN [A-Z ]{0,20}PRIVATE KEY")
"""The start of a private key. Such a file is often made world-readable only so that a container's user can read it."""
_SQLITE_MAGIC = b"SQLite format 3\0"
_OPEN_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC
_SEARCH_FLAGS = getattr(os, "O_PATH", os.O_RDONLY) | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_WARNINGS_MAX = 3
"""The number of warnings about one source that are shown. The others are counted."""


class SourceKind(Enum):
    MISSING = auto()
    EMPTY = auto()
    """A directory with nothing but directories and placeholders such as `.gitkeep`."""
    FILE = auto()
    DIRECTORY = auto()
    """A directory with content, within the limits."""
    TOO_LARGE = auto()
    DATABASE = auto()
    """A database's file, or a directory that holds a database."""
    UNUSABLE = auto()
    """Something unreadable, a FIFO, socket or device, or a link that leaves the project."""


@frozen
class LocalSource:
    """The result of examining a path. Only the kinds EMPTY, FILE and DIRECTORY have entries."""

    kind: SourceKind
    problem: str = ""
    """Why the source cannot be shipped, as a phrase that follows its name: `holds a PostgreSQL database`."""
    public: tuple[Entry, ...] = field(default=(), repr=False)
    private: tuple[Entry, ...] = field(default=(), repr=False)
    """The entries that are not world-readable, or lie in a directory that is not, and files that hold passwords or keys."""
    owner: tuple[int, int] | None = None
    """The user and group of what is not world-readable, preferring files to directories and other users to root."""
    warnings: tuple[str, ...] = ()
    """Phrases that follow the source's name, about entries that will differ in the container."""
    is_unshippable_file: bool = False
    """Whether `problem` is about something other than a directory."""
    is_denied: bool = False
    """Whether `problem` is that this user may not read everything, as is usual for a database's directory."""
    dropped_bytes: int = 0
    """The size of the data that `drop_data` has removed from the entries."""

    @property
    def is_directory(self) -> bool:
        return self.kind not in (SourceKind.MISSING, SourceKind.FILE) and not self.is_unshippable_file

    @property
    def entries(self) -> tuple[Entry, ...]:
        return self.public + self.private

    @property
    def file_count(self) -> int:
        return sum(entry.kind is not EntryKind.DIRECTORY for entry in self.entries)

    @property
    def size_bytes(self) -> int:
        return self.dropped_bytes + sum(len(entry.data) for entry in self.entries)

    @property
    def summary(self) -> str:
        """A phrase such as `6 files, 14 KiB`."""
        return f"{pluralize(self.file_count, 'file')}, {format_size(self.size_bytes)}"

    def hide(self, is_private: Callable[[Entry], bool]) -> LocalSource:
        """Return a copy in which the public entries that match `is_private` are private.

        If `is_private` matches a directory, it must also match everything in that directory.
        """
        hidden = {entry.path: entry for entry in self.public if is_private(entry)}
        public = tuple([entry for entry in self.public if entry.path not in hidden])
        return evolve(self, public=public, private=(*self.private, *hidden.values()))

    def drop_data(self) -> LocalSource:
        """Return a copy without the files' data, to save memory. The path must be read again before it is shipped."""
        public, private = (tuple([evolve(it, data=b"") for it in entries]) for entries in (self.public, self.private))
        return evolve(self, public=public, private=private, dropped_bytes=self.size_bytes)


class _UnshippableError(Exception):
    def __init__(self, kind: SourceKind, problem: str) -> None:
        self.source = LocalSource(kind, problem)


def examine_source(
    path: str,
    project_directory: str,
    *,
    start: str = "",
    left_out: Collection[str] = (),
    allows_databases: bool = False,
) -> LocalSource:
    """Return the kind and the content of the absolute, normalized `path`. This call blocks, but never raises `OSError`.

    The path may be or contain a link only if that stays in the project's directory or, for a path outside the project,
    in the path's own directory. `left_out` holds paths relative to the source that are skipped with all their content.
    `start` is the directory from which the file names the path, by default the project's. A private directory between
    the two makes the whole source private.
    """
    walk = _Walk(frozenset(map(os.fsencode, left_out)), allows_databases)
    is_in_project = f"{path}/".startswith(project_directory.rstrip("/") + "/")
    try:
        base = os.path.realpath(project_directory if is_in_project else os.path.dirname(path))
        real_path = os.path.realpath(path)
        if os.path.commonpath([base, real_path]) != base:
            problem = f"leads through a link to {quote_input(real_path)}, which is not followed: name that path instead"
            return LocalSource(SourceKind.UNUSABLE, problem)
        walk.is_all_secret = _is_below_private_directory(real_path, os.path.realpath(start or project_directory))
        *directories, name = os.path.relpath(real_path, base).split("/")
        with _open_directories(base, directories) as parent:
            if not _is_file_or_directory(os.lstat(name, dir_fd=parent)):
                return LocalSource(SourceKind.UNUSABLE, "is not a regular file or a directory")
            walk.add_entry(parent, name, b"", is_private=False)
    except _UnshippableError as error:
        return error.source
    except (OSError, ValueError) as error:
        if isinstance(error, FileNotFoundError) and not walk.current_path:
            return LocalSource(SourceKind.MISSING, "does not exist")
        subject = f"has {_quote(walk.current_path)}, which " if walk.current_path else ""
        problem = f"{subject}cannot be read: {getattr(error, 'strerror', error)}"
        return LocalSource(SourceKind.UNUSABLE, problem, is_denied=isinstance(error, PermissionError))
    return walk.build_source()


def _is_below_private_directory(path: str, start: str) -> bool:
    """Return whether a directory above `path` is not world-readable, other than `start` and those above it."""
    shared = os.path.commonpath([path, start])
    while len(path := os.path.dirname(path)) > len(shared):
        if not is_world_readable(os.stat(path).st_mode):
            return True
    return False


@contextmanager
def _open_directories(base: str, names: Collection[str]) -> Iterator[int]:
    with ExitStack() as stack:
        stack.callback(os.close, fd := os.open(base, _SEARCH_FLAGS))
        for name in names:
            stack.callback(os.close, fd := os.open(name, _SEARCH_FLAGS, dir_fd=fd))
        yield fd


def _is_file_or_directory(status: os.stat_result) -> bool:
    return stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode)


def _quote(path: bytes) -> str:
    return quote_input(path.decode(errors="replace"))


@define
class _Walk:
    """The state of reading one source."""

    left_out: frozenset[bytes] = field(repr=False)
    allows_databases: bool
    is_all_secret: bool = False
    public: list[Entry] = field(factory=list)
    private: list[Entry] = field(factory=list)
    owners: list[tuple[bool, bool, int, int]] = field(factory=list)
    """The user and group of each private entry, after whether it is a directory and whether it is root's."""
    warnings: list[str] = field(factory=list)
    current_path: bytes = field(default=b"", repr=False)
    entries_left: int = SOURCE_ENTRIES_MAX - 1
    bytes_left: int = SOURCE_BYTES_MAX

    def add_entry(self, parent: int, name: str, path: bytes, *, is_private: bool) -> None:
        """Add the entry `name` of the directory `parent`, with everything below it."""
        self.current_path = path
        if path and not is_valid_path(path):
            problem = f"has a path with more than {PATH_BYTES_MAX} bytes or {DEPTH_MAX} levels"
            raise _UnshippableError(SourceKind.TOO_LARGE, problem)
        status = os.lstat(name, dir_fd=parent)
        if stat.S_ISLNK(status.st_mode) and path:
            target = os.fsencode(os.readlink(name, dir_fd=parent))
            if len(target) > PATH_BYTES_MAX:
                raise _UnshippableError(SourceKind.TOO_LARGE, f"has a link with more than {PATH_BYTES_MAX} bytes")
            self._reserve(len(target))
            self._keep(Entry(path, EntryKind.LINK, MODE_MASK, target), is_secret=is_private)
        elif not _is_file_or_directory(status) and path:
            self.warnings.append(f"has {_quote(path)}, which is left out because it is a FIFO, socket or device")
        else:
            fd = os.open(name, _OPEN_FLAGS, dir_fd=parent)
            try:
                self._add_opened_entry(fd, name, path, is_private)
            finally:
                os.close(fd)

    def _add_opened_entry(self, fd: int, name: str, path: bytes, is_private: bool) -> None:
        status = os.fstat(fd)  # the name may have been given to something else since `lstat`
        if not _is_file_or_directory(status):
            raise _UnshippableError(SourceKind.UNUSABLE, "changed while it was being read")
        is_directory = stat.S_ISDIR(status.st_mode)
        is_private = is_private or not is_world_readable(status.st_mode)
        if is_private:
            self.owners.append((is_directory, status.st_uid == 0, status.st_uid, status.st_gid))
        mode = status.st_mode & MODE_MASK
        if not is_directory:
            if not path:
                self._refuse_database({name}, "")
            data = self._read_file(fd, path, status.st_size)
            looks_secret = bool(_SECRET_NAME_PATTERN.fullmatch(name) or _PRIVATE_KEY_PATTERN.search(data))
            self._keep(Entry(path, EntryKind.FILE, mode, data), is_secret=is_private or looks_secret)
            return
        self._keep(Entry(path, EntryKind.DIRECTORY, mode), is_secret=is_private)
        for child in self._list_directory(fd, path + b"/" if path else b""):
            self.add_entry(fd, child, os.path.join(path, os.fsencode(child)), is_private=is_private)

    def _keep(self, entry: Entry, *, is_secret: bool) -> None:
        (self.private if is_secret or self.is_all_secret else self.public).append(entry)

    def _list_directory(self, fd: int, prefix: bytes) -> list[str]:
        with os.scandir(fd) as listing:
            wanted = (
                entry
                for entry in listing
                if entry.name not in _SKIPPED_NAMES and prefix + os.fsencode(entry.name) not in self.left_out
            )
            found = {it.name: it.is_dir(follow_symlinks=False) for it in islice(wanted, self.entries_left + 1)}
        if prefix.count(b"/") <= MARKER_DEPTH_MAX:
            self._refuse_database({name + "/" * is_dir for name, is_dir in found.items()}, os.fsdecode(prefix))
        self.entries_left -= len(found)
        if self.entries_left < 0:
            raise _UnshippableError(SourceKind.TOO_LARGE, f"has more than {SOURCE_ENTRIES_MAX:,} files and directories")
        return sorted(found)

    def _refuse_database(self, names: set[str], prefix: str) -> None:
        if not self.allows_databases and (database := recognize_database(names, prefix)):
            raise _UnshippableError(SourceKind.DATABASE, f"holds {database.description}")

    def _read_file(self, fd: int, path: bytes, size_bytes: int) -> bytes:
        with open(fd, "rb", closefd=False) as file:
            start = file.read(len(_SQLITE_MAGIC)) or b""
            if start == _SQLITE_MAGIC and not self.allows_databases:
                place = f" ({_quote(path)})" if path else ""
                raise _UnshippableError(SourceKind.DATABASE, f"holds a SQLite database{place}")
            self._reserve(size_bytes)
            data = start + (file.read(size_bytes) or b"")
        if len(data) != size_bytes:
            raise _UnshippableError(SourceKind.UNUSABLE, "changed while it was being read")
        return data

    def _reserve(self, size_bytes: int) -> None:
        self.bytes_left -= size_bytes
        if self.bytes_left < 0:
            raise _UnshippableError(SourceKind.TOO_LARGE, f"is larger than {SOURCE_BYTES_MAX >> 20} MiB")

    def build_source(self) -> LocalSource:
        entries = {entry.path: entry for entry in (*self.public, *self.private)}
        links = {path: entry.data for path, entry in entries.items() if entry.kind is EntryKind.LINK}
        warnings = self.warnings + [
            f"has the link {_quote(path)}, which leads to nothing inside it; the link is shipped without its target"
            for path in links
            if resolve_in_tree(path, links.get) is None
        ]
        if len(warnings) > _WARNINGS_MAX + 1:
            warnings[_WARNINGS_MAX:] = [f"has {len(warnings) - _WARNINGS_MAX} more such entries"]
        if entries[b""].kind is EntryKind.FILE:
            kind = SourceKind.FILE
        elif all(
            it.kind is EntryKind.DIRECTORY or os.path.basename(it.path) in _PLACEHOLDERS for it in entries.values()
        ):
            kind = SourceKind.EMPTY
        else:
            kind = SourceKind.DIRECTORY
        owner = min(self.owners)[2:] if self.owners else None
        if len({user for is_directory, _, user, _ in self.owners if not is_directory}) > 1:
            warnings.append("has private files of several users, which get a single owner: mount them separately")
        return LocalSource(kind, "", tuple(self.public), tuple(self.private), owner, tuple(warnings))
