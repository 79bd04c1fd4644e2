"""Replaces the content of a Compose project's directory with that of its volume, when an import is undone.

The volume is only read, and the former content is renamed to `NAME.before-undo-FINGERPRINT`, so nothing is deleted or
overwritten. The directory itself stays, because it may be a mount point, or be mounted by other containers.

The work happens in a private directory. The name of its entry tells how far the work has come after a crash:

    entry        state                                                     `finish_copy_back` then
    copying      the volume is being copied; the directory is untouched    deletes the copy
    copied       the copy is durable; the former entries move to `former`  continues
    installing   the copy's entries move into the directory                continues
    former       only the final rename is left                             continues

The private directory and the former content are placed beside the project's directory. They are placed inside it if
files cannot be renamed into its parent, as when it is a mount point. Every function blocks, and raises `OSError` or
`TreeCopyError`.
"""

from __future__ import annotations

import errno
import hashlib
import os
import stat
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from pathlib import Path

from swarm.model.compose_projects import RecordedCopy
from swarm.model.text.quantities import format_size
from swarm.ports.storage import disk
from swarm.ports.volumes import host_paths, tree_files
from swarm.ports.volumes.csi_plugins import read_mount_points
from swarm.ports.volumes.free_space import read_free_bytes
from swarm.ports.volumes.storage import VolumeError

_COPYING, _COPIED, _INSTALLING, _FORMER = "copying", "copied", "installing", "former"
_FINGERPRINT_LENGTH = 12


def compute_fingerprint(data: Path) -> str:
    """Return a digest that any change to a volume's files alters, even a write whose mtime was reset. No file is read."""
    return _digest_metadata(data, lambda info: (info.st_size, info.st_mtime_ns, info.st_ctime_ns))


def compute_source_fingerprint(source: str) -> str:
    """Return a digest of a project's directory, from its files' sizes and modification times.

    A copy of the directory has the same digest, so copying back an enclosing directory does not change it.
    """
    return _digest_metadata(Path(source), lambda info: (info.st_size, info.st_mtime_ns))


def _digest_metadata(root: Path, get_stamp: Callable[[os.stat_result], tuple[int, ...]]) -> str:
    digest = hashlib.sha256()
    with closing(tree_files.scan(root)) as tree:
        for name, info in tree:
            if stat.S_IFMT(info.st_mode) in (stat.S_IFDIR, stat.S_IFREG, stat.S_IFLNK):  # nothing else is copied
                stamp = () if stat.S_ISDIR(info.st_mode) else get_stamp(info)
                digest.update(ascii((name, info.st_mode, info.st_uid, info.st_gid, stamp)).encode())
    return digest.hexdigest()[:_FINGERPRINT_LENGTH]


def check_copy_back(copies: Iterable[tuple[RecordedCopy, Path]]) -> None:
    """Raise `VolumeError` if the directories cannot take their volumes' data, each of which is at the given path."""
    needed_bytes, mount_points = Counter[int](), sorted(read_mount_points())
    for copy, data in copies:
        directory = Path(copy.source).resolve()
        if not directory.is_dir():
            raise VolumeError(f"{copy.source} is no longer a directory; create it again")
        if inner := [it for it in mount_points if it.startswith(f"{directory}/")]:
            raise VolumeError(f"the content of {copy.source} cannot be set aside while {inner[0]} is mounted")
        if not tree_files.is_empty(directory) and compute_source_fingerprint(copy.source) != copy.source_fingerprint:
            raise VolumeError(
                f"both {copy.source} and volume {copy.volume} have changed since the import; to use the volume's data, "
                "move the directory's content elsewhere"
            )
        device, free_bytes = directory.stat().st_dev, read_free_bytes(directory)
        needed_bytes[device] += host_paths.survey_path(str(data)).size_bytes
        if free_bytes is not None and needed_bytes[device] > free_bytes:
            raise VolumeError(
                f"the disk of {copy.source} has room for {format_size(free_bytes)}, but the stack's data needs "
                f"{format_size(needed_bytes[device])}; free some space"
            )


def find_former_content(copy: RecordedCopy, fingerprint: str) -> str:
    """Return the path to which `copy_back` moved the directory's former content, or an empty string if there is none.

    `fingerprint` identifies the volume data that replaced the content.
    """
    directory = Path(copy.source).resolve()
    paths = (place / _name_former_content(directory, fingerprint) for place in (directory.parent, directory))
    return next((str(path) for path in paths if path.is_dir()), "")


def is_copy_back_unfinished(copy: RecordedCopy) -> bool:
    """Return whether a copy to the directory was interrupted, so that `finish_copy_back` must run before it is used."""
    return bool(_list_work_directories(copy))


def copy_back(copy: RecordedCopy, data: Path, fingerprint: str, on_progress: Callable[[int], None]) -> None:
    """Give the directory a copy of `data`, which has this fingerprint. No earlier copy may be unfinished.

    `on_progress` receives the number of bytes copied so far, and may raise an error, which leaves the directory as it was.
    """
    directory = Path(copy.source).resolve()
    work = directory / f"{_get_work_prefix(copy)}{fingerprint}"
    work.mkdir(0o700)
    with suppress(OSError):  # if this rename works, so will later renames to and from the parent
        work = work.rename(directory.parent / work.name)
    try:
        host_paths.copy_tree(data, work / _COPYING, on_progress)
        if compute_fingerprint(data) != fingerprint:
            raise VolumeError(f"volume {copy.volume} has changed while it was copied")
        disk.sync_file_system(str(work))
    except BaseException as error:
        with suppress(OSError):
            tree_files.remove(work)
        if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise VolumeError(f"the stack's data does not fit on the disk of {copy.source}; free some space") from None
        raise
    _rename_durably(work / _COPYING, work / _COPIED)
    finish_copy_back(copy)


def finish_copy_back(copy: RecordedCopy) -> None:
    """Leave the directory with all of the volume's data if that was copied completely, and otherwise as it was."""
    directory = Path(copy.source).resolve()
    for work in _list_work_directories(copy):
        tree_files.remove(work / _COPYING)
        if (work / _COPIED).exists():
            (work / _FORMER).mkdir(0o700, exist_ok=True)
            _copy_metadata(directory, work / _FORMER)
            _move_entries(directory, work / _FORMER, except_for=work)
            _rename_durably(work / _COPIED, work / _INSTALLING)
        if (work / _INSTALLING).exists():
            _copy_metadata(work / _INSTALLING, directory)
            _move_entries(work / _INSTALLING, directory)
            (work / _INSTALLING).rmdir()
        if (work / _FORMER).exists():
            fingerprint = work.name.removeprefix(_get_work_prefix(copy))
            _rename_durably(work / _FORMER, work.with_name(_name_former_content(directory, fingerprint)))
        work.rmdir()
        disk.sync_directory(str(work.parent))


def _get_work_prefix(copy: RecordedCopy) -> str:
    # The ID is random, so no container can have prepared such a directory among its files.
    return f".swarm-undo-{copy.id}-"


def _list_work_directories(copy: RecordedCopy) -> list[Path]:
    directory = Path(copy.source).resolve()
    return [path for place in (directory, directory.parent) for path in place.glob(f"{_get_work_prefix(copy)}*")]


def _name_former_content(directory: Path, fingerprint: str) -> str:
    return f"{directory.name[:50]}.before-undo-{fingerprint}"


def _move_entries(source: Path, target: Path, except_for: Path | None = None) -> None:
    for path in sorted(set(source.iterdir()) - {except_for}):
        _rename(path, target / path.name)
    disk.sync_file_system(str(target))


def _rename_durably(source: Path, target: Path) -> None:
    _rename(source, target)
    disk.sync_directory(str(target.parent))


def _rename(source: Path, target: Path) -> None:
    if os.path.lexists(target):
        raise VolumeError(f"cannot rename {source} to {target}, which exists; move one of them elsewhere")
    source.rename(target)


def _copy_metadata(source: Path, target: Path) -> None:
    info, attributes = source.stat(), tree_files.read_attributes(source, follow_symlinks=False)
    tree_files.set_metadata(target, (info.st_uid, info.st_gid), info.st_mode, info.st_mtime_ns, attributes)
