"""Flushes the files of a copy pass: each by itself if there are few, and otherwise with their whole file system.

An fsync takes a round trip to the disk even for a clean file, which adds up to hours for a million files on a hard disk. One
syncfs covers any number of files, but also waits for the writes of every other program.
"""

from __future__ import annotations

import os
import time
from pathlib import Path

from swarm.ports.storage import disk
from swarm.ports.volumes import tree_files

INDIVIDUAL_FSYNCS_MAX = 200
"""The maximum number of files that are flushed individually before the whole file system is flushed instead. Waiting for
other programs' writes would prolong the service's downtime during a small final pass.
"""


class SourceFlusher:
    """Writes back the sender's files before they are read, so that any later write through a memory map changes their
    timestamps.
    """

    def __init__(self) -> None:
        self._fsyncs = 0
        """The number of individual flushes since the last syncfs."""
        self._synced_at: dict[int, tuple[int, int]] = {}
        """The start of each device's last syncfs, in nanoseconds on the system clock and on the monotonic clock."""

    def flush(self, descriptor: int, unchanged_since_ns: int) -> None:
        """Write back a file whose timestamps show no change since `unchanged_since_ns`.

        A syncfs that began after that time has done so already: dirtying a page again would have changed the timestamps.
        """
        device = os.fstat(descriptor).st_dev
        if device in self._synced_at:
            system_ns, monotonic_ns = self._synced_at[device]
            # The second term is the earlier one if the system clock has been set back.
            if unchanged_since_ns < min(system_ns, time.time_ns() - (time.monotonic_ns() - monotonic_ns)):
                return
        if self._fsyncs < INDIVIDUAL_FSYNCS_MAX:
            self._fsyncs += 1
            os.fsync(descriptor)
        else:
            started_at = time.time_ns(), time.monotonic_ns()
            disk.sync_file_system(descriptor)
            self._fsyncs, self._synced_at[device] = 0, started_at


class TargetFlusher:
    """Makes the receiver's changes durable. Create it before the first change, so that it learns of every failed write."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._descriptor = os.open(root, os.O_RDONLY | os.O_DIRECTORY)
        self._changed: dict[Path, None] = {}

    def add(self, *paths: Path) -> None:
        """Record that the content, the entries or the metadata of these paths have changed."""
        if len(self._changed) <= INDIVIDUAL_FSYNCS_MAX:
            self._changed |= dict.fromkeys(paths)

    def flush(self) -> None:
        """Make every change durable, or raise `OSError`.

        On ext4 and XFS, one fsync usually commits all earlier metadata changes as well. On btrfs it does not, so each changed
        inode needs its own, even if only its owner has changed.
        """
        # A symbolic link cannot be opened for fsync.
        if len(self._changed) > INDIVIDUAL_FSYNCS_MAX or any(path.is_symlink() for path in self._changed):
            disk.sync_file_system(self._descriptor)
            return
        for path in (*self._changed, self._root):
            if path.exists():  # otherwise it has been renamed since
                tree_files.fsync_path(path)

    def close(self) -> None:
        """Close the descriptor of the root."""
        os.close(self._descriptor)
