"""Recognizes a database that allows only one server, from the names in a directory. Pure.

A false alarm makes a legitimate task wait, so a marker is a combination of names that only a server's own directory
has, and backups are told apart where their layout allows it. SQLite is absent because it allows several processes.
`ports/volumes/content_scan.py` applies the table to a directory tree.
"""

from __future__ import annotations

import re
from collections.abc import Set

from swarm.classes import frozen
from swarm.model.directory_content import DirectoryContent as DirectoryContent


@frozen
class DatabaseMarker:
    """The names that identify a database's directory. The name of a subdirectory ends in a slash."""

    content: DirectoryContent
    names: tuple[str, ...]
    """The names that must all be present, the most distinctive one first."""
    backup_names: tuple[str, ...] = ()
    """The names that show the directory to be a backup."""
    live_name: str = ""
    """A file that a running server creates and backups omit. It overrides `backup_names`, which may survive a restore."""


DATABASE_MARKERS = (
    # initdb writes PG_VERSION before any other file.
    DatabaseMarker(DirectoryContent.POSTGRESQL, ("PG_VERSION", "global/"), ("backup_label",), "postmaster.pid"),
    DatabaseMarker(
        DirectoryContent.MYSQL,
        ("ibdata1", "mysql/"),
        ("xtrabackup_checkpoints", "mariadb_backup_checkpoints"),
        "ibtmp1",
    ),
    DatabaseMarker(DirectoryContent.MONGODB, ("WiredTiger.wt", "WiredTiger.lock")),
    DatabaseMarker(DirectoryContent.REDIS, ("appendonlydir/",)),
    DatabaseMarker(DirectoryContent.SQL_SERVER, ("master.mdf", "mastlog.ldf")),
    DatabaseMarker(DirectoryContent.ETCD, ("snap/", "wal/")),
    DatabaseMarker(DirectoryContent.PROMETHEUS, ("chunks_head/", "wal/")),
    DatabaseMarker(DirectoryContent.ELASTICSEARCH, ("node.lock", "_state/")),
)
MARKER_DEPTH_MAX = 3
"""The number of levels below a mount in which a database is recognized. PostgreSQL 18's image uses `18/docker`."""
PLACEHOLDER_NAMES = frozenset({"lost+found/", ".gitkeep", ".keep"})
"""The names that a new file system or a checkout puts into an otherwise empty directory."""

_REDIS_DATA_FILES = frozenset({"dump.rdb", "appendonly.aof"})
_REDIS_COMPANION_PATTERN = re.compile(r"temp-.*\.(rdb|aof)|.*\.(conf|acl|log|pid|sock)|\..*")


def recognize_database(names: Set[str], path: str = "") -> DirectoryContent | None:
    """Return the database whose own directory has these names, or None.

    `path` leads from the mount to the directory. It is empty or ends in a slash, like the names of subdirectories.
    """
    for marker in DATABASE_MARKERS:
        is_backup = not names.isdisjoint(marker.backup_names) and marker.live_name not in names
        if not is_backup and all(name in names for name in marker.names):
            return marker.content
    return DirectoryContent.REDIS if _is_single_file_redis(names, path) else None


def has_redis_file(names: Set[str]) -> bool:
    """Return True if one of these file names is that of a Redis data file.

    This alone does not prove that the directory is a Redis database, unless Redis is known to use it.
    """
    return not names.isdisjoint(_REDIS_DATA_FILES)


def _is_single_file_redis(names: Set[str], path: str) -> bool:
    # A backup or an upload is the very same file, so only its place and its neighbors tell them apart.
    return (
        not names.isdisjoint(_REDIS_DATA_FILES)
        and path in ("", "data/")
        and all(map(_REDIS_COMPANION_PATTERN.fullmatch, names - _REDIS_DATA_FILES - PLACEHOLDER_NAMES))
    )
