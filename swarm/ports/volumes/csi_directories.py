"""Prepares the directories of a mounted CSI volume that containers get: subpaths, and the owner of a new disk.

A volume's content is controlled by its tasks. One of them could replace a subpath with a link to `/` after this node
has checked the path and before the engine mounts it. The engine is therefore never given a path inside the volume.
The subpath is opened one component at a time without following links, and the open descriptor is bind-mounted at a
path that no task can reach. The kubelet does the same since CVE-2017-1002101.

All functions block for as long as the storage does, and raise `OSError`.
"""

from __future__ import annotations

import errno
import hashlib
import os
import stat
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from swarm.ports.storage import disk
from swarm.ports.system import syscalls

LOST_AND_FOUND = "lost+found"
_SUBPATH_MODE = 0o755
_DIGEST_LENGTH = 32
_BROKEN_MOUNT_ERRORS = frozenset({errno.ENOTCONN, errno.ECONNABORTED, errno.ESTALE, errno.EIO})
"""The errors of a FUSE mount whose process has exited, a stale NFS mount, and a file system that has shut down."""


def bind_subpath(root: str, subpath: str, mounts_dir: str, may_create: bool) -> str:
    """Mount `subpath` of the volume at `root` in `mounts_dir`, unless it is already mounted there. Return the mount point."""
    with open_subpath(root, subpath, may_create) as descriptor:
        source = os.fstat(descriptor)
        # A subpath that has been replaced gets another mount point. A container that was created with the old one then
        # fails to start, rather than getting the empty directory beneath.
        prefix = hashlib.sha256(os.fsencode(subpath)).hexdigest()[:_DIGEST_LENGTH]
        target = f"{mounts_dir}/{prefix}-{source.st_ino}"
        with suppress(OSError):
            if os.path.samestat(source, os.stat(target)):
                return target
        disk.make_directory(mounts_dir)
        for name in os.listdir(mounts_dir):
            if name.startswith(prefix):
                remove_mount_point(f"{mounts_dir}/{name}")
        if stat.S_ISDIR(source.st_mode):
            os.mkdir(target)
        else:
            disk.write_new_file(target, b"", 0o600)
        try:
            syscalls.bind_mount(f"/proc/self/fd/{descriptor}", target)
        except OSError:
            remove_mount_point(target)
            raise
        return target


@contextmanager
def open_subpath(root: str, subpath: str, may_create: bool) -> Iterator[int]:
    """Open a directory or regular file below `root`, refusing symbolic links. Missing directories are created if
    `may_create` is true.
    """
    with ExitStack() as stack:
        descriptor = stack.enter_context(disk.open_descriptor(root, os.O_PATH | os.O_DIRECTORY))
        for name in filter(None, subpath.split("/")):
            if name == "..":
                raise OSError(errno.EINVAL, "the path leaves the volume")
            child = _open_entry(descriptor, name, may_create)
            stack.close()  # only one level stays open, however deep the path is
            stack.callback(os.close, descriptor := child)
            mode = os.fstat(descriptor).st_mode
            if stat.S_ISLNK(mode):
                raise OSError(errno.ELOOP, f"{name} is a symbolic link; give the path that it points to")
            if not stat.S_ISDIR(mode) and not stat.S_ISREG(mode):
                raise OSError(errno.EINVAL, f"{name} is neither a directory nor a regular file")
        yield descriptor


def _open_entry(parent: int, name: str, may_create: bool) -> int:
    flags = os.O_PATH | os.O_NOFOLLOW
    try:
        return os.open(name, flags, dir_fd=parent)
    except FileNotFoundError:
        if not may_create:
            raise
    with suppress(FileExistsError):  # another node has just created it
        os.mkdir(name, _SUBPATH_MODE, dir_fd=parent)
        # The mode must not depend on the daemon's umask. Some network file systems have no modes to change.
        created = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
        with suppress(OSError):
            os.fchmod(created, stat.S_IMODE(os.fstat(created).st_mode) | _SUBPATH_MODE)
        os.close(created)
    return os.open(name, flags, dir_fd=parent)


def remove_mount_point(path: str) -> None:
    """Unmount a subpath if it is mounted, and delete its empty mount point. Running containers keep their own mounts."""
    with suppress(OSError):  # if it is still mounted, the deletion fails with EBUSY
        syscalls.detach_mount(path)
    (os.rmdir if os.path.isdir(path) else os.unlink)(path)


def is_broken_mount(path: str) -> bool:
    """Return whether the file system at `path` has stopped working, and has to be mounted again."""
    try:
        os.statvfs(path)  # always reaches the process behind a FUSE mount, whereas `stat` may be answered from a cache
        os.stat(path)
    except OSError as error:
        return error.errno in _BROKEN_MOUNT_ERRORS
    return False


def is_unused_directory(path: str) -> bool:
    """Return whether a directory is as a plugin or `mkfs` left it: owned by the daemon's user, and empty apart from
    `lost+found`.
    """
    status = os.stat(path)
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.geteuid():
        return False
    with os.scandir(path) as entries:
        return all(entry.name == LOST_AND_FOUND for entry in entries)


def initialize_directory(path: str, user_id: int, group_id: int) -> None:
    """Make an unused directory empty, and give it to this user and group."""
    # Databases refuse to initialize a directory that is not empty. `e2fsck` recreates `lost+found` when it needs it.
    with suppress(OSError):
        os.rmdir(f"{path}/{LOST_AND_FOUND}")
    if (user_id, group_id) != (0, 0):  # a plugin may have chosen another group for root
        disk.change_owner(path, user_id, group_id)
