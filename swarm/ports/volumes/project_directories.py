"""Creates the directories that a container mounts from a project path's volume, and gives them to its user.

Running tasks control the volume's content, so no link is followed. All functions block, and raise `OSError`.
"""

from __future__ import annotations

import os
import stat
from itertools import islice

from swarm.ports.volumes.csi_directories import open_subpath

_DIRECTORIES_MAX = 100
"""The number of directories beyond which a tree counts as used, even if it has no files."""


def create_directories(root: str, subpath: str) -> bool:
    """Create the missing directories of `subpath`, each with its parent's owner. Return True if any was missing."""
    names, was_missing = [name for name in subpath.split("/") if name], False
    for depth in range(1, len(names) + 1):
        path = "/".join(names[:depth])
        try:
            with open_subpath(root, path, may_create=False):
                continue
        except FileNotFoundError:
            was_missing = True
        with open_subpath(root, "/".join(names[: depth - 1]), may_create=False) as parent:
            owner = os.fstat(parent)
        with open_subpath(root, path, may_create=True) as created:
            os.chown(f"/proc/self/fd/{created}", owner.st_uid, owner.st_gid)
    return was_missing


def list_unclaimed(root: str, subpath: str, root_user_id: int) -> list[str]:
    """Return the directory `subpath` if it belongs to the containers' root user and has no files, along with such
    directories below it. Those lead to nested paths.
    """
    unclaimed, pending = list[str](), [subpath]
    while pending and len(unclaimed) < _DIRECTORIES_MAX:
        with open_subpath(root, path := pending.pop(), may_create=False) as descriptor:
            status = os.fstat(descriptor)
            if not stat.S_ISDIR(status.st_mode) or status.st_uid != root_user_id:
                continue
            with os.scandir(f"/proc/self/fd/{descriptor}") as listing:
                entries = {it.name: it.is_dir(follow_symlinks=False) for it in islice(listing, _DIRECTORIES_MAX)}
        if len(entries) < _DIRECTORIES_MAX and all(entries.values()):
            unclaimed.append(path)
            pending += [os.path.join(path, name) for name in sorted(entries)]
    return unclaimed


def change_owner(root: str, subpath: str, user_id: int, group_id: int) -> None:
    """Change the owner of one directory, and not of its content."""
    with open_subpath(root, subpath, may_create=False) as descriptor:
        os.chown(f"/proc/self/fd/{descriptor}", user_id, group_id)
