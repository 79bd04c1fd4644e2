"""Lists the databases in a directory, and looks for damage that their servers would not notice when they start.

Unlike `content_scan.py`, which answers one question quickly, a survey finds every database and its path. Containers
control these directories, so it reads only names, attributes and `postmaster.pid`, and follows no symbolic link below
the root.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from posixpath import join

from swarm.model.backups.verification import DatabaseDirectory, VolumeSurvey
from swarm.model.volumes.contents import DATABASE_MARKERS, MARKER_DEPTH_MAX, DirectoryContent, recognize_database
from swarm.model.volumes.postgresql import find_file_damage
from swarm.model.volumes.server_state import OpenedDatabase, ServerObservation
from swarm.ports.published_ports.listeners import has_unix_listener, read_listeners
from swarm.ports.volumes.content_scan import DIRECTORIES_MAX, list_names, open_directory, scan_directory
from swarm.ports.volumes.sqlite_scan import read_file_start
from swarm.ports.volumes.used_databases import read_database_use

DATABASES_MAX = 8
"""The number of databases that one survey reports, which bounds the size of a task's status."""
_PID_FILE_BYTES_MAX = 4096
_STATUS_LINE_INDEX = 7
"""The line of `postmaster.pid` that `pg_ctl start --wait` reads. See `pidfile.h` in PostgreSQL's source."""


def survey_directory(root: str, name: str, *, wants_damage: bool) -> VolumeSurvey:
    """Return the content of the directory `root`, which holds the volume `name`. This call blocks.

    Ask for damage only while no server is using the directory.
    """
    databases = [
        DatabaseDirectory(
            _make_printable(path),
            content,
            _read_start_stamp(root, path, content),
            _find_postgresql_damage(root, path) if wants_damage and content is DirectoryContent.POSTGRESQL else "",
        )
        for _, (path, content) in zip(range(DATABASES_MAX), _find_databases(root), strict=False)
    ]
    return VolumeSurvey(name, scan_directory(root), tuple(databases))


def observe_server(
    roots: Sequence[str], created_at: float, pid: int | None, working_directory: str
) -> ServerObservation:
    """Return how far a container has come in opening a database. This call blocks.

    `roots` are the directories of its volumes, and `pid` is its first process, or None if that cannot be inspected.
    """
    found = [(root, *database) for root in roots for database in islice(_find_databases(root), DATABASES_MAX)]
    contents = frozenset({content for _, _, content in found})
    opened = [it for root, path, kind in found if (it := _read_opened(root, path, kind, created_at)).is_stamped]
    if pid is None or not found:
        return ServerObservation(contents, tuple(opened))
    use = read_database_use(pid, working_directory, created_at, (), ())
    opened += [_read_opened(f"/proc/{pid:d}/root", it.path, it.content, created_at) for it in (use.used if use else ())]
    return ServerObservation(contents, tuple(opened), bool(read_listeners(pid)) or has_unix_listener(pid))


def _read_opened(root: str, path: str, content: DirectoryContent, created_at: float) -> OpenedDatabase:
    stamp = _stat_file(root, path, _get_stamp_name(content))
    # A restored stamp has its old modification time, which another node's clock has set. Its change time is this node's.
    if stamp is None or min(stamp.st_mtime, stamp.st_ctime) < created_at:
        return OpenedDatabase(content)
    if content is not DirectoryContent.POSTGRESQL:
        return OpenedDatabase(content, is_stamped=True)
    lines = read_file_start(root, join(path, _get_stamp_name(content)), _PID_FILE_BYTES_MAX).split(b"\n")
    status = lines[_STATUS_LINE_INDEX].strip().decode(errors="replace") if len(lines) > _STATUS_LINE_INDEX else ""
    return OpenedDatabase(content, True, status, _stat_file(root, path, "standby.signal") is not None)


def _make_printable(path: str) -> str:
    return path.encode(errors="replace").decode()


def _find_databases(root: str) -> Iterator[tuple[str, DirectoryContent]]:
    pending = deque([""])
    for _ in range(DIRECTORIES_MAX):
        if not pending:
            return
        path = pending.popleft()
        with suppress(OSError):
            names = list_names(root, path)
            if database := recognize_database(names, path):
                yield path, database
            if path.count("/") < MARKER_DEPTH_MAX:
                pending.extend(path + name for name in sorted(names) if name.endswith("/"))


def _read_start_stamp(root: str, path: str, content: DirectoryContent) -> int:
    stamp = _stat_file(root, path, _get_stamp_name(content))
    return 0 if stamp is None else stamp.st_mtime_ns % (1 << 63)


def _get_stamp_name(content: DirectoryContent) -> str:
    return next((marker.live_name for marker in DATABASE_MARKERS if marker.content is content), "")


def _stat_file(root: str, path: str, name: str) -> os.stat_result | None:
    with suppress(OSError), open_directory(root, path) as fd:
        return os.lstat(name, dir_fd=fd) if name else None
    return None


def _find_postgresql_damage(root: str, path: str) -> str:
    def read_sizes(directory: str) -> dict[str, int]:
        with open_directory(root, path + directory) as fd, os.scandir(fd) as entries:
            return {it.name: it.stat(follow_symlinks=False).st_size for it in entries if not it.is_symlink()}

    # A directory may be a link to another volume, and the server reports one that is missing.
    with suppress(OSError):
        databases = [f"base/{name}" for name in sorted(read_sizes("base")) if name.isdecimal()]
        return find_file_damage(read_sizes("global"), ((name, read_sizes(name)) for name in databases))
    return ""
