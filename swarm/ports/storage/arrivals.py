"""The data of a volume that moves here. They gather beside the volume's own directory, and take its place when they are whole.

    _data.swarm-incoming  -->  _data  -->  _data.swarm-replaced

So `_data` has the old data or the new ones, and never a part. Between the two renames it is missing, and the engine starts no
container with it. If `_data` is a link to another disk, all of this happens there.
"""

from __future__ import annotations

import errno
import os
from pathlib import Path

from swarm.ports.storage import disk
from swarm.ports.storage.tree_copy import CopyBroken
from swarm.ports.storage.tree_files import free_name, remove, resolved

_INCOMING = ".swarm-incoming"
_REPLACED = ".swarm-replaced"


def begin(data: Path) -> Path:
    """An empty directory for the data that come. Raises `CopyBroken` if it could not take the volume's place."""
    tidy(data)
    real, incoming = _places(data)[:2]
    if _is_mount_point(real):
        raise CopyBroken(f"{real} is a mount point, which no move can replace; make {data} a link to a directory in it")
    incoming.mkdir(0o700)
    return incoming


def put_in_place(data: Path) -> None:
    """The data that have come are whole. The old ones stay until `tidy`, since a service waits for this."""
    real, incoming, replaced = _places(data)
    remove(replaced)
    os.replace(real, replaced)
    os.replace(incoming, real)
    disk.sync_directory(str(real.parent))


def repair(data: Path) -> None:
    """Bring the old data back if a crash has interrupted `put_in_place`."""
    real, _, replaced = _places(data)
    if replaced.is_dir() and not real.exists():
        os.replace(replaced, real)
        disk.sync_directory(str(real.parent))


def tidy(data: Path) -> None:
    """Delete what moves have left beside the volume's data."""
    repair(data)
    for path in _places(data)[1:]:
        remove(path)


def _places(data: Path) -> tuple[Path, Path, Path]:
    real = resolved(data)
    return real, real.parent / (real.name + _INCOMING), real.parent / (real.name + _REPLACED)


def _is_mount_point(folder: Path) -> bool:
    """Also one of the same disk, which `os.path.ismount` misses. The kernel compares the mounts before it looks for the name."""
    try:
        os.rename(free_name(folder / "nothing"), free_name(folder))
    except OSError as error:
        return error.errno == errno.EXDEV
    return False
