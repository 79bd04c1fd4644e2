"""Gives the simulated restic access to the directories on a `VolumeDisk`.

`VOLUMES_ROOT/VOLUME/NAME` is the directory NAME in the folder of VOLUME. NAME may contain slashes. restic sees one file
for each write in the directory.
"""

from __future__ import annotations

from pathlib import Path

from swarm.model.ids import NEVER, Instant
from swarm.model.volumes import contents
from swarm.testing.doubles.restic import DirectoryContent, MemoryDirectories
from swarm.testing.sim.volume_disk import (
    BYTES_PER_WRITE,
    VOLUMES_ROOT,
    SimDirectory,
    VolumeDisk,
    Writes,
    split_directory_path,
)

_WRITE_CONTENT = bytes(BYTES_PER_WRITE)
_WRITTEN_AT_PREFIX = "written-at-"
"""The prefix of an empty file whose name preserves `SimDirectory.written_at`."""
_MARKER_FILES = {f"marker-of-{kind}": kind for kind in contents.DirectoryContent if kind.is_database}
"""The empty files that preserve `SimDirectory.database`."""


def decode_writes(content: DirectoryContent) -> Writes:
    """Return the writes in a directory of a simulated snapshot."""
    return frozenset(int(name) for name in content if name.isdigit())


class VolumeDirectories(MemoryDirectories):
    """The directories of a host with a volume disk. Paths outside of `VOLUMES_ROOT` are kept in memory."""

    def __init__(self, disk: VolumeDisk) -> None:
        super().__init__()
        self._disk = disk

    def read(self, path: Path) -> DirectoryContent:
        if not path.is_relative_to(VOLUMES_ROOT):
            return super().read(path)
        volume, name = split_directory_path(path)
        # The simulator may store the data in the parent of the directory that restic reads, so fall back to the parent.
        tree = self._disk.find_directory(volume, name) or self._disk.find_directory(volume, name.rpartition("/")[0])
        if tree is None:
            raise FileNotFoundError(f"{path} does not exist")
        files = {str(write): _WRITE_CONTENT for write in sorted(tree.writes)}
        files |= {name: b"" for name, kind in _MARKER_FILES.items() if kind is tree.database}
        return {**files, f"{_WRITTEN_AT_PREFIX}{tree.written_at}": b""}

    def write(self, path: Path, content: DirectoryContent) -> None:
        if not path.is_relative_to(VOLUMES_ROOT):
            super().write(path, content)
            return
        times = (
            float(name.removeprefix(_WRITTEN_AT_PREFIX)) for name in content if name.startswith(_WRITTEN_AT_PREFIX)
        )
        tree = SimDirectory(decode_writes(content), written_at=Instant(next(times, NEVER)))
        tree.database = next((kind for name, kind in _MARKER_FILES.items() if name in content), None)
        # A scheduled crash interrupts only the procedures of the daemon and the transfer process.
        before_change, self._disk.before_change = self._disk.before_change, lambda: None
        try:
            self._disk.receive(*split_directory_path(path), tree)
        finally:
            self._disk.before_change = before_change
