"""Implements `VolumeStorage` on a Docker Engine's real files, where the data of volume `pgdata` is in
`volumes/pgdata/_data`.

`_data` may be a symbolic link to another disk. A move then receives and swaps its data on that disk, so the link is
preserved. Every other rename moves the link itself.
"""

from __future__ import annotations

import errno
import fcntl
import os
import stat
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Protocol

from swarm.classes import frozen
from swarm.model.backups.verification import VolumeSurvey
from swarm.model.disk_usage import DiskUsage
from swarm.model.ids import Instant
from swarm.plan.volumes.disk_room import DiskState
from swarm.ports.storage import disk
from swarm.ports.volumes.directory_claims import DirectoryClaim, list_claims
from swarm.ports.volumes.disk_reserve import measure_disk
from swarm.ports.volumes.free_space import is_space_predictable, read_free_bytes
from swarm.ports.volumes.restore_size import measure_allocated
from swarm.ports.volumes.storage import (
    DATA,
    INCOMING,
    REPLACED,
    DirectoryMeasurement,
    EngineVolume,
    VolumeError,
    VolumeNote,
)
from swarm.ports.volumes.survey import survey_directory
from swarm.ports.volumes.tree_copy import TreeSender
from swarm.ports.volumes.tree_files import fsync_path, remove, resolve_root, scan
from swarm.ports.volumes.tree_receiver import TreeReceiver

_SPACE_RESERVE_FILE = "_reserve"
SPACE_RESERVE_BYTES = 1 << 20
"""The size of the file that reserves disk space for a volume's marker files. It is deleted when a marker does not fit.

A full disk is a common reason to move a volume, and a move must write markers. XFS needs several hundred kilobytes free
to create any file.
"""


@frozen
class ListedVolume:
    """The engine's description of a volume."""

    name: str
    data: Path | None
    """The directory that containers mount, or None if the volume has a driver or options."""
    is_anonymous: bool = False


class VolumeEngine(Protocol):
    """The interface for volume operations on the Docker Engine. All methods block and may raise `VolumeError`."""

    def list_volumes(self) -> list[ListedVolume]:
        """Return all of the engine's volumes."""
        ...

    def find_volume(self, volume: str) -> ListedVolume | None:
        """Return the volume with this name, or None if it does not exist."""
        ...

    def create_volume(self, volume: str, labels: Mapping[str, str]) -> ListedVolume:
        """Create the volume if it does not exist, and return it."""
        ...

    def remove_volume(self, volume: str) -> None:
        """Remove the volume from the engine."""
        ...

    def list_consumers(self, volume: str) -> list[str]:
        """Return the names of the containers that use the volume. See `VolumeStorage`."""
        ...


class FolderEngine:
    """A `VolumeEngine` without containers, whose volumes are the directories in `root`. Used to work directly on an
    engine's files.
    """

    def __init__(self, root: Path) -> None:
        self._root = root

    def list_volumes(self) -> list[ListedVolume]:
        return [ListedVolume(path.name, path / DATA) for path in self._root.iterdir() if path.is_dir()]

    def find_volume(self, volume: str) -> ListedVolume | None:
        return ListedVolume(volume, self._root / volume / DATA) if (self._root / volume).is_dir() else None

    def create_volume(self, volume: str, labels: Mapping[str, str]) -> ListedVolume:
        if self.find_volume(volume) is None:
            (self._root / volume / DATA).mkdir(parents=True)
        return ListedVolume(volume, self._root / volume / DATA)

    def remove_volume(self, volume: str) -> None:
        remove(self._root / volume)

    def list_consumers(self, volume: str) -> list[str]:
        return []


def open_folder_storage(data: Path) -> tuple[DiskVolumeStorage, str]:
    """Return a volume storage that works without a Docker Engine, and the name under which it knows the volume whose
    data directory is `data`.
    """
    return DiskVolumeStorage(FolderEngine(data.parent.parent)), data.parent.name


class DiskVolumeStorage:
    """The `VolumeStorage` implementation that works on the engine's real files."""

    def __init__(self, engine: VolumeEngine) -> None:
        self._engine = engine
        self._folders: dict[str, Path] = {}

    def list_volumes(self) -> list[EngineVolume]:
        return [self._register_volume(volume) for volume in self._engine.list_volumes()]

    def find_volume(self, volume: str) -> EngineVolume | None:
        listed_volume = self._engine.find_volume(volume)
        return None if listed_volume is None else self._register_volume(listed_volume)

    def create_volume(self, volume: str, labels: Mapping[str, str]) -> EngineVolume:
        created = self._register_volume(self._engine.create_volume(volume, labels))
        if not created.is_opaque:
            # The engine does not sync the folder's name, and data that is moved there must not vanish with it.
            fsync_path(self._find_folder(volume))
            disk.sync_parent_directory(str(self._find_folder(volume)))
        return created

    def _register_volume(self, listed_volume: ListedVolume) -> EngineVolume:
        data = listed_volume.data
        if data is None or data.name != DATA or not os.access(data.parent, os.R_OK | os.W_OK | os.X_OK):
            return EngineVolume(listed_volume.name, True, listed_volume.is_anonymous)
        self._folders[listed_volume.name] = data.parent
        return EngineVolume(listed_volume.name, False, listed_volume.is_anonymous)

    def remove_volume(self, volume: str) -> None:
        self._engine.remove_volume(volume)

    def list_consumers(self, volume: str) -> list[str]:
        return self._engine.list_consumers(volume)

    @contextmanager
    def lock(self, volume: str) -> Iterator[None]:
        with disk.open_descriptor(str(self._find_folder(volume)), os.O_RDONLY | os.O_DIRECTORY) as folder:
            fcntl.flock(folder, fcntl.LOCK_EX)
            yield

    def _find_folder(self, volume: str) -> Path:
        if volume not in self._folders:
            self.find_volume(volume)
        if volume not in self._folders:
            raise VolumeError(f"volume {volume} is not on this node, or this daemon cannot modify the volume's files")
        return self._folders[volume]

    def _get_path(self, volume: str, name: str) -> Path:
        if name in (INCOMING, REPLACED):
            real = resolve_root(self._find_folder(volume) / DATA)
            return real.with_name(real.name + name.removeprefix(DATA))
        return self._find_folder(volume) / name

    def list_names(self, volume: str) -> set[str]:
        with os.scandir(self._find_folder(volume)) as entries:
            is_link = {entry.name: entry.is_symlink() for entry in entries}
        if not is_link.get(DATA):
            return set(is_link)
        linked = {DATA, INCOMING, REPLACED}
        return (is_link.keys() - linked) | {name for name in linked if self._get_path(volume, name).is_dir()}

    def read_note(self, volume: str, name: str) -> VolumeNote | None:
        try:
            with self._get_path(volume, name).open("rb") as file:
                return VolumeNote(file.read().decode(errors="replace"), os.fstat(file.fileno()).st_mtime_ns)
        except FileNotFoundError:
            return None

    def write_note(self, volume: str, name: str, text: str) -> None:
        path, reserve = self._get_path(volume, name), self._get_path(volume, _SPACE_RESERVE_FILE)
        try:
            write_note(path, text)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT) or not reserve.exists():
                raise
            reserve.unlink()
            disk.sync_file_system(str(path.parent))  # file systems reuse freed blocks only after a commit
            write_note(path, text)
            return
        if name.endswith(".json") and not reserve.exists():
            _create_space_reserve_file(reserve)

    def delete_note(self, volume: str, name: str) -> None:
        with suppress(FileNotFoundError):
            self._get_path(volume, name).unlink()
            fsync_path(self._find_folder(volume))

    def create_directory(self, volume: str, name: str) -> None:
        path = self._get_path(volume, name)
        path.mkdir()
        path.chmod(0o755)  # as the engine creates `_data`, whatever this process's umask is
        fsync_path(path)
        fsync_path(path.parent)

    def rename(self, volume: str, name: str, new_volume: str, new_name: str) -> None:
        old, new = self._get_path(volume, name), self._get_path(new_volume, new_name)
        if {name, new_name} & {INCOMING, REPLACED}:
            old, new = resolve_root(old), resolve_root(new)
        os.replace(old, new)
        for folder in dict.fromkeys((new.parent, old.parent)):
            fsync_path(folder)

    def copy(self, volume: str, name: str, new_name: str) -> None:
        self._get_path(volume, new_name).mkdir(0o700)
        with closing(TreeReceiver(self._get_path(volume, new_name))) as receiver:
            receiver.start_pass()
            for part in TreeSender(self._get_path(volume, name)).generate_chunks(0, is_at_rest=True):
                receiver.write(part)

    def delete(self, volume: str, name: str) -> None:
        path = self._get_path(volume, name)
        # Trash is deleted outside of the lock, so another process may be deleting the same files.
        while os.path.lexists(path):
            with suppress(FileNotFoundError):
                remove(path)

    def flush(self, volume: str) -> None:
        folder = self._find_folder(volume)
        disk.sync_file_system(str(folder))
        if (folder / DATA).is_symlink() and (folder / DATA).is_dir():
            disk.sync_file_system(str(folder / DATA))

    def locate(self, volume: str, name: str) -> Path:
        return self._get_path(volume, name)

    def read_free_bytes(self, volume: str) -> int | None:
        return read_free_bytes(self._find_folder(volume))

    def is_space_predictable(self, directory: Path) -> bool:
        return is_space_predictable(_find_existing(directory))

    def measure_disk(self, directory: Path) -> DiskState | None:
        return measure_disk(_find_existing(directory))

    def measure_allocated(self, directory: Path) -> DiskUsage:
        return measure_allocated(directory) if directory.exists() else DiskUsage()

    def claim(self, directory: Path) -> DirectoryClaim:
        return DirectoryClaim(_find_existing(directory))

    def is_claimed(self, directory: Path) -> bool:
        return bool(list_claims(directory))

    def is_directory(self, volume: str, name: str) -> bool:
        path = self._get_path(volume, name)
        return path.is_dir() and not path.is_symlink()

    def is_empty(self, volume: str, name: str) -> bool:
        try:
            with os.scandir(self._get_path(volume, name)) as entries:
                return next(entries, None) is None
        except PermissionError:
            return False  # with a rootless engine, a container's user may own the directory

    def survey(self, volume: str, name: str) -> VolumeSurvey:
        return survey_directory(str(self._get_path(volume, name)), volume, wants_damage=True)

    def is_written_since(self, volume: str, name: str, time_ns: int) -> bool:
        # A write sets both times. A rename sets only ctime, and mtime alone may come from another host's clock.
        with closing(scan(self._get_path(volume, name))) as tree:
            return any(min(info.st_mtime_ns, info.st_ctime_ns) > time_ns for _, info in tree)

    def shares_files(self, volume: str, name: str) -> bool:
        links_elsewhere = Counter[int]()
        for _, info in scan(self._get_path(volume, name)):
            if not stat.S_ISDIR(info.st_mode) and info.st_nlink > 1:
                links_elsewhere[info.st_ino] = links_elsewhere.get(info.st_ino, info.st_nlink) - 1
        return any(links_elsewhere.values())

    def read_rename_time_ns(self, volume: str, name: str) -> int:
        return self._get_path(volume, name).stat().st_ctime_ns

    def measure(self, volume: str, name: str) -> DirectoryMeasurement:
        size_bytes, written_at, stamp, linked = 0, 0.0, 0, set[int]()
        for _, info in scan(self._get_path(volume, name)):
            written_at = max(written_at, info.st_mtime)
            stamp += hash((info.st_ino, info.st_size, info.st_mtime_ns))
            if stat.S_ISREG(info.st_mode) and info.st_ino not in linked:
                size_bytes += info.st_size
                if info.st_nlink > 1:
                    linked.add(info.st_ino)
        return DirectoryMeasurement(size_bytes, Instant(written_at), stamp)


def _find_existing(directory: Path) -> Path:
    """Return the directory, or its nearest ancestor if it has not been created yet."""
    return next(path for path in (directory, *directory.parents) if path.exists())


def write_note(path: Path, text: str) -> None:
    """Replace a small file atomically and durably."""
    disk.replace_bytes(str(path), text.encode(), mode=0o644)


def _create_space_reserve_file(path: Path) -> None:
    try:
        with disk.open_descriptor(str(path), os.O_WRONLY | os.O_CREAT) as descriptor:
            os.posix_fallocate(descriptor, 0, SPACE_RESERVE_BYTES)
    except OSError:
        path.unlink(missing_ok=True)  # the next marker tries again
