"""Finds out whether a directory exists, is on a network file system, has changed, or has a database. Every function blocks."""

from __future__ import annotations

import os
from hashlib import sha256
from pathlib import Path

from swarm.model.volumes.contents import recognize_database
from swarm.ports.volumes.free_space import read_file_system_type

NETWORK_FS_TYPES = frozenset({
    "nfs", "nfs4", "cifs", "smb3", "ceph", "glusterfs", "lustre", "gfs2", "ocfs2", "gpfs", "beegfs", "fuse.glusterfs",
    "fuse.ceph", "fuse.ceph-fuse", "fuse.juicefs", "fuse.mfs", "fuse.seaweedfs", "fuse.sshfs", "fuse.s3fs", "fuse.rclone",
})  # fmt: skip
FINGERPRINT_FILES_MAX = 200_000
"""The number of files that a fingerprint covers. Reading that many takes about a second from the cache."""
SQLITE_HEADER = b"SQLite format 3\0"


def is_missing(path: str) -> bool:
    """Return True if a path is known not to exist. Raises `OSError` if that cannot be determined."""
    try:
        Path(path).stat()
    except FileNotFoundError:
        return True
    return False


def find_mount_point(path: str) -> str:
    """Return the mount point of the file system that holds a path. Raises `OSError`."""
    resolved = Path(os.path.realpath(path, strict=True))
    return str(next((it for it in (resolved, *resolved.parents) if it.is_mount()), "/"))


def is_unmounted(mount_point: str) -> bool:
    """Return True if a former mount point still exists, but has nothing mounted on it. Raises `OSError`."""
    return not is_missing(mount_point) and not Path(mount_point).is_mount()


def is_on_network_fs(path: str) -> bool:
    """Return True if a path is on a file system that several hosts can mount. Raises `OSError`."""
    return read_file_system_type(Path(path)) in NETWORK_FS_TYPES


def compute_fingerprint(root: str) -> str:
    """Return a hash that changes whenever anything below `root` does, or an empty string if the tree is too large.
    Raises `OSError`.

    It relies on the inodes' change times, which a container cannot set.
    """
    pending, lines = [root], list[str]()
    while pending:
        with os.scandir(pending.pop()) as entries:
            for entry in entries:
                info = entry.stat(follow_symlinks=False)
                lines.append(f"{entry.path!a} {info.st_ino} {info.st_size} {info.st_ctime_ns}")
                if len(lines) > FINGERPRINT_FILES_MAX:
                    return ""
                if entry.is_dir(follow_symlinks=False):
                    pending.append(entry.path)
    return sha256("\n".join(sorted(lines)).encode()).hexdigest()


def has_database(root: str) -> bool:
    """Return True if there is a SQLite file or a recognized database at any depth below `root`. Raises `OSError`.

    Unlike `content_scan.py`, this has no limit and opens files, so it is only for volumes that no container uses.
    """
    pending = [""]
    while pending:
        path, names = pending.pop(), set[str]()
        with os.scandir(f"{root}/{path}") as entries:
            for entry in entries:
                if entry.is_file(follow_symlinks=False) and _is_sqlite_file(entry.path):
                    return True
                names.add(f"{entry.name}/" if entry.is_dir(follow_symlinks=False) else entry.name)
        if recognize_database(names, path):
            return True
        pending += [path + name for name in names if name.endswith("/")]
    return False


def _is_sqlite_file(path: str) -> bool:
    fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        return os.read(fd, len(SQLITE_HEADER)) == SQLITE_HEADER
    finally:
        os.close(fd)
