"""Reads and copies the files of a Compose project on this node, for `swarm import compose`.

As in a bind mount, a path may be a symbolic link, but no link below it is followed. Every function blocks, and raises
`OSError` or `TreeCopyError`.
"""

from __future__ import annotations

import errno
import os
import stat
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from swarm.model.compose_projects import HostFile, HostPath, HostPathKind
from swarm.model.private_paths import is_world_readable
from swarm.ports.volumes import tree_files
from swarm.ports.volumes.content_scan import scan_directory
from swarm.ports.volumes.disk_reserve import DiskReserve
from swarm.ports.volumes.storage import VolumeError
from swarm.ports.volumes.tree_copy import TreeSender
from swarm.ports.volumes.tree_receiver import TreeReceiver

MEASUREMENT_S_MAX = 10.0
"""Seconds after which the measurement of a directory ends early, so that the request does not time out."""
SMALL_TREE_BYTES_MAX = 6 << 20
"""The size, with all names, up to which the files at a path are returned. They must fit into one reply."""
_ENTRY_OVERHEAD_BYTES = 32
_ST_BLOCKS_UNIT_BYTES = 512


def survey_path(path: str) -> HostPath:
    """Return the kind, size and content of a path."""
    kind = _classify_path(path)
    if kind is HostPathKind.FILE:
        info = os.stat(path)
        return HostPath(kind, info.st_size, modified_at=info.st_mtime, is_link=os.path.islink(path))
    if kind is not HostPathKind.DIRECTORY:
        return HostPath(kind)
    blocks, linked, until_s = 0, set[int](), time.monotonic() + MEASUREMENT_S_MAX
    with closing(tree_files.scan(Path(path).resolve())) as tree:
        for _, info in tree:
            blocks += info.st_blocks if info.st_ino not in linked else 0
            if info.st_nlink > 1:
                linked.add(info.st_ino)
            if time.monotonic() > until_s:
                break
    return HostPath(kind, blocks * _ST_BLOCKS_UNIT_BYTES, scan_directory(path), is_link=os.path.islink(path))


def read_small_tree(path: str) -> HostPath:
    """Return a path's kind, its `HostPath.private_path`, and its files unless they exceed `SMALL_TREE_BYTES_MAX`."""
    kind, root = _classify_path(path), Path(path).resolve()
    if kind not in (HostPathKind.FILE, HostPathKind.DIRECTORY):
        return HostPath(kind)
    private = next((str(it) for it in (root, *root.parents) if not is_world_readable(it.stat().st_mode)), "")
    return HostPath(kind, files=_read_small_files(root, kind), private_path=private)


def _read_small_files(root: Path, kind: HostPathKind) -> tuple[HostFile, ...]:
    if kind is HostPathKind.FILE:
        with root.open("rb") as file:
            info = os.fstat(file.fileno())
            only = HostFile(b".", info.st_mode, file.read(SMALL_TREE_BYTES_MAX + 1), (info.st_uid, info.st_gid))
        return (only,) if len(only.data) <= SMALL_TREE_BYTES_MAX else ()
    files, room_bytes = [], SMALL_TREE_BYTES_MAX
    with closing(tree_files.walk(root)) as tree:
        for entry in tree:
            name, data = os.fsencode(entry.name), b""
            if stat.S_ISLNK(entry.info.st_mode):
                data = os.readlink(b"", dir_fd=entry.descriptor)
            elif stat.S_ISREG(entry.info.st_mode):
                with open(entry.fd_path, "rb") as file:
                    data = file.read(room_bytes + 1)
            room_bytes -= len(name) + len(data) + _ENTRY_OVERHEAD_BYTES
            if room_bytes < 0:
                return ()
            files.append(HostFile(name, entry.info.st_mode, data, (entry.info.st_uid, entry.info.st_gid)))
    return tuple(files)


def _classify_path(path: str) -> HostPathKind:
    if not path.startswith("/") or "\0" in path:
        raise VolumeError(f"{path!r} is not an absolute path")
    try:
        mode = os.stat(path).st_mode
    except (FileNotFoundError, NotADirectoryError):
        return HostPathKind.MISSING
    if stat.S_ISDIR(mode):
        return HostPathKind.DIRECTORY
    return HostPathKind.FILE if stat.S_ISREG(mode) else HostPathKind.SPECIAL


def copy_directory(source: str, target: Path, on_progress: Callable[[int], None]) -> None:
    """Copy a directory that nothing writes to, as a volume move would, and leave the disk's reserve free.

    `target` must not exist. `on_progress` receives the number of bytes copied so far, and may raise an error.
    """
    root = Path(source).resolve()
    if _classify_path(source) is not HostPathKind.DIRECTORY:
        raise VolumeError(f"{source} is not a directory")
    if target.resolve().is_relative_to(root):
        raise VolumeError(f"cannot copy {source}, because it contains the engine's volumes")
    try:
        copy_tree(root, target, on_progress)
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise VolumeError(f"a copy of {source} does not fit on the disk of the engine's volumes") from None
        raise


def copy_tree(root: Path, target: Path, on_progress: Callable[[int], None]) -> None:
    """Copy like `copy_directory`, without checking the paths. Raises `OSError` with ENOSPC at the disk's reserve."""
    target.mkdir(0o700)
    sender, reserve = TreeSender(root), DiskReserve(target)
    with closing(TreeReceiver(target)) as receiver, closing(sender.generate_chunks(0, is_at_rest=True)) as chunks:
        receiver.start_pass()
        for chunk in chunks:
            receiver.write(chunk)
            reserve.check()
            on_progress(sender.sent)
