"""Lists the databases in a directory, and looks for damage that their servers would not notice when they start.

Unlike `content_scan.py`, which answers one question quickly, a survey finds every database and its path. Containers
control these directories, so it reads only names and attributes, and follows no symbolic link below the root.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Iterator
from contextlib import suppress

from swarm.model.backups.verification import DatabaseDirectory, VolumeSurvey
from swarm.model.volumes.contents import DATABASE_MARKERS, MARKER_DEPTH_MAX, DirectoryContent, recognize_database
from swarm.model.volumes.postgresql import find_file_damage
from swarm.ports.volumes.content_scan import DIRECTORIES_MAX, list_names, open_directory, scan_directory

DATABASES_MAX = 8
"""The number of databases that one survey reports, which bounds the size of a task's status."""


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
    name = next((marker.live_name for marker in DATABASE_MARKERS if marker.content is content), "")
    with suppress(OSError), open_directory(root, path) as fd:
        return os.lstat(name, dir_fd=fd).st_mtime_ns % (1 << 63) if name else 0
    return 0


def _find_postgresql_damage(root: str, path: str) -> str:
    def read_sizes(directory: str) -> dict[str, int]:
        with open_directory(root, path + directory) as fd, os.scandir(fd) as entries:
            return {it.name: it.stat(follow_symlinks=False).st_size for it in entries if not it.is_symlink()}

    # A directory may be a link to another volume, and the server reports one that is missing.
    with suppress(OSError):
        databases = [f"base/{name}" for name in sorted(read_sizes("base")) if name.isdecimal()]
        return find_file_damage(read_sizes("global"), ((name, read_sizes(name)) for name in databases))
    return ""
