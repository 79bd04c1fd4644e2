"""Finds the databases that a container's processes use, from /proc (see proc_pid_cwd(5) and proc_pid_fd(5)). Blocks.

A process uses a server's database if it has one of its files open for writing, or works in its directory, as PostgreSQL,
MySQL and Redis do. A backup tool only reads, and `docker exec` and health checks do not descend from the container's
first process. A SQLite file also counts if it has changed since the container started, as it may be open only briefly.

Containers control these paths, so no symbolic link leads out of the container, and the work is bounded.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from posixpath import basename, dirname, isabs, join, normpath

from attrs import evolve

from swarm.model.volumes.contents import (
    DATABASE_MARKERS,
    PLACEHOLDER_NAMES,
    DirectoryContent,
    has_redis_file,
    recognize_database,
)
from swarm.model.volumes.inventory import SNAPSHOT_ONLY
from swarm.model.volumes.programs import parse_command_line
from swarm.plan.nodes.served_databases import DatabaseUse, UsedDatabase
from swarm.ports.volumes.content_scan import list_names, open_directory
from swarm.ports.volumes.sqlite_scan import find_sqlite_files, has_changed_since, is_sqlite_file, read_file_start

PROCESSES_MAX = 64
"""The number of processes that are examined, parents first."""
THREADS_MAX = 64
"""The number of a process's threads whose children are listed."""
DESCRIPTORS_MAX = 256
"""The number of a process's descriptors that are examined. A server opens its database before it accepts connections."""
PATHS_MAX = 128
"""The number of directories, and of files, that are read."""
LINKS_MAX = 8

_INNER_DIRECTORIES = frozenset({name[:-1] for it in DATABASE_MARKERS for name in it.names if name.endswith("/")})
_VERSION_PATTERN = re.compile(rb"[0-9]+(\.[0-9]+)?")


def read_database_use(
    pid: int, working_directory: str, started_at: float, expected: Collection[str], searched: Collection[str]
) -> DatabaseUse | None:
    """Return what the container with this first process uses, or None if the process cannot be inspected.

    `expected` are the paths at which databases were, and `searched` the directories to search for changed SQLite files.
    """
    root = f"/proc/{pid:d}/root"
    links = {_resolve(root, path): path for path in expected}
    processes = list(islice(_walk_processes(pid), PROCESSES_MAX))
    files = list(dict.fromkeys(path for process in processes for path in _list_written_files(process)))
    programs = dict.fromkeys(map(_read_directory_and_server, processes))
    # A process may be in a directory only because its image says so, like a tool in Redis's image.
    entered = {path for path, server in programs if path and (server or path != working_directory)}
    of_redis = {path for path, server in programs if server is DirectoryContent.REDIS}
    # Only the database's own subdirectories count: a new database may be forming in any other.
    parents = dict.fromkeys(map(dirname, files))
    directories = [*sorted(entered), *parents, *(dirname(it) for it in parents if basename(it) in _INNER_DIRECTORIES)]
    used = [
        evolve(database, path=links.get(path, path))
        for path in islice(dict.fromkeys(directories), PATHS_MAX)
        if (
            database := _read_database(
                root, path, started_at, files, is_entered=path in entered, has_redis=path in of_redis
            )
        )
    ]
    known = [*links, *(join(it, path) for it in searched for path in find_sqlite_files(root, it))]
    changed = [path for path in known if has_changed_since(root, path, started_at)]
    candidates = dict.fromkeys((*files[:PATHS_MAX], *changed))
    used += [
        UsedDatabase(DirectoryContent.FILES, links.get(it, it), is_open=it in files)
        for it in candidates
        if is_sqlite_file(root, it)
    ]
    missing = frozenset(path for resolved, path in links.items() if _is_missing(root, resolved))
    try:
        os.stat(root)  # checked last: if the process has exited meanwhile, the results are incomplete
    except OSError:
        return None
    return DatabaseUse(tuple(used), missing)


def _resolve(root: str, path: str) -> str:
    """Return a path without symbolic links, as the container would resolve it. An image may link a mount point elsewhere."""
    resolved, pending, links = "/", path.split("/"), 0
    while pending and links <= LINKS_MAX:
        name = pending.pop(0)
        try:
            with open_directory(root, resolved) as parent:
                target = os.readlink(name, dir_fd=parent)
        except OSError:
            resolved = normpath(join(resolved, name))
        else:
            resolved, pending, links = "/" if isabs(target) else resolved, [*target.split("/"), *pending], links + 1
    return path if pending else resolved


def _walk_processes(pid: int) -> Iterator[int]:
    pending = [pid]
    for process in pending:
        yield process
        with suppress(OSError):
            for thread in os.listdir(f"/proc/{process}/task")[:THREADS_MAX]:
                with suppress(OSError):
                    pending += map(int, Path(f"/proc/{process}/task/{thread}/children").read_bytes().split())


def _list_written_files(pid: int) -> Iterator[str]:
    with suppress(OSError), os.scandir(f"/proc/{pid}/fd") as descriptors:
        for descriptor in islice(descriptors, DESCRIPTORS_MAX):
            with suppress(OSError):
                # The link's own permissions show the mode in which the file was opened.
                if descriptor.stat(follow_symlinks=False).st_mode & stat.S_IWUSR:
                    path = os.readlink(descriptor.path)
                    if _is_reportable(path) and not path.startswith(("/dev/", "/proc/", "/sys/")):
                        yield path


def _read_directory_and_server(pid: int) -> tuple[str, DirectoryContent | None]:
    """Return a process's working directory, and the database that it serves if its name is a well-known server's."""
    with suppress(OSError):
        path, name = os.readlink(f"/proc/{pid}/cwd"), Path(f"/proc/{pid}/comm").read_text(errors="replace").strip()
        if _is_reportable(path):
            return path, parse_command_line("", [name]).server
    return "", None


def _is_reportable(path: str) -> bool:
    return path.startswith("/") and path.isprintable() and not path.endswith(" (deleted)")


def _read_database(
    root: str, path: str, started_at: float, written: Collection[str], *, is_entered: bool, has_redis: bool
) -> UsedDatabase | None:
    with suppress(OSError):
        names = list_names(root, path)
        content = recognize_database(names, "" if is_entered else f"{path}/")
        if content is DirectoryContent.REDIS or (has_redis and has_redis_file(names)):
            # An append-only file that is not open is left from an earlier setting, and lacks all writes since.
            has_log = any(it.startswith(join(path, "appendonly")) for it in written)
            return UsedDatabase(DirectoryContent.REDIS, path, "" if has_log else SNAPSHOT_ONLY)
        if content is not None:
            version = read_file_start(root, join(path, "PG_VERSION"), 8).strip()
            with open_directory(root, path) as fd:
                is_new = all(_is_new(fd, name, started_at) for name in names - PLACEHOLDER_NAMES)
            return UsedDatabase(
                content, path, version.decode() if _VERSION_PATTERN.fullmatch(version) else "", True, is_new
            )
    return None


def _is_new(directory: int, name: str, started_at: float) -> bool:
    try:
        return os.lstat(name.rstrip("/"), dir_fd=directory).st_mtime >= started_at
    except FileNotFoundError:
        return True


def _is_missing(root: str, path: str) -> bool:
    """Return True if there certainly is no database at the path."""
    try:
        names = list_names(root, path)
    except FileNotFoundError:
        return True
    except NotADirectoryError:
        return not is_sqlite_file(root, path)
    except OSError:
        return False
    return recognize_database(names) is None and not has_redis_file(names)
