"""Stages the data of a volume that is moving to this node. The data is written next to the volume's directory, and
replaces that directory once the transfer is complete.

    _data.swarm-incoming  -->  _data  -->  _data.swarm-replaced

`_data` therefore holds either the old data or the new data, never a partial copy. Between the two renames it is
missing, so the engine cannot start a container with it. If `_data` is a symbolic link to another disk, all of this
happens on that disk.
"""

from __future__ import annotations

import errno
import os
from pathlib import Path

from swarm.ports.volumes import procedures
from swarm.ports.volumes.disk import open_folder_storage
from swarm.ports.volumes.storage import DATA, INCOMING
from swarm.ports.volumes.tree_copy import TreeCopyError
from swarm.ports.volumes.tree_files import find_unused_path, resolve_root


def create_staging_directory(data_dir: Path) -> Path:
    """Create an empty staging directory for the incoming data. Raise `TreeCopyError` if the staging directory could not
    later replace the directory `data_dir`.
    """
    procedures.clean_up_move(*open_folder_storage(data_dir))
    real = resolve_root(data_dir)
    if _is_mount_point(real):
        raise TreeCopyError(
            f"{real} is a mount point, which a volume move cannot replace; make {data_dir} a symbolic link to a "
            "directory inside the mount point"
        )
    incoming = real.with_name(real.name + INCOMING.removeprefix(DATA))
    incoming.mkdir(0o700)
    return incoming


def _is_mount_point(folder: Path) -> bool:
    """Return True if `folder` is a mount point, including a bind mount from the same disk, which `os.path.ismount` misses.

    The test tries to rename a nonexistent file. The kernel rejects a rename across mounts before it looks up the file
    name, so the error shows whether `folder` is on a different mount.
    """
    try:
        os.rename(find_unused_path(folder / "nothing"), find_unused_path(folder))
    except OSError as error:
        return error.errno == errno.EXDEV
    return False
