"""The data of a volume that moves here. They gather beside the volume's own directory, and take its place when they are whole.

    _data.swarm-incoming  -->  _data  -->  _data.swarm-replaced

So `_data` has the old data or the new ones, and never a part. Between the two renames it is missing, and the engine starts no
container with it. If `_data` is a link to another disk, all of this happens there.
"""

from __future__ import annotations

import errno
import os
from pathlib import Path

from swarm.ports.volumes import procedures
from swarm.ports.volumes.disk import open_folder
from swarm.ports.volumes.storage import DATA, INCOMING
from swarm.ports.volumes.tree_copy import CopyBroken
from swarm.ports.volumes.tree_files import free_name, resolved


def begin(data: Path) -> Path:
    """Create an empty directory for the arriving data. Raises `CopyBroken` if it could not take the place of `data`."""
    procedures.tidy_move(*open_folder(data))
    real = resolved(data)
    if _is_mount_point(real):
        raise CopyBroken(f"{real} is a mount point, which no move can replace; make {data} a link to a directory in it")
    incoming = real.with_name(real.name + INCOMING.removeprefix(DATA))
    incoming.mkdir(0o700)
    return incoming


def put_in_place(data: Path) -> None:
    """Swap the complete data in, unmarked. This is `volume_procedures.put_move_in_place` without its checks.

    Released; tools that test a file system call it.
    """
    procedures.swap_in_move(*open_folder(data))


def _is_mount_point(folder: Path) -> bool:
    """Also one of the same disk, which `os.path.ismount` misses. The kernel compares the mounts before it looks for the name."""
    try:
        os.rename(free_name(folder / "nothing"), free_name(folder))
    except OSError as error:
        return error.errno == errno.EXDEV
    return False
