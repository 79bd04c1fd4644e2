"""Maintains a copy of a group of volumes on their own node, as `DIRECTORY/VOLUME` for each volume.

The copy is updated in place by the passes of `tree_copy.py`. Between updates, the senders' block digests are kept in
`DIRECTORY/.index`, so the transfer process can exit. The index is deleted before an update changes anything. Without a
matching index, both trees are read and compared (`tree_manifest.py`), which makes any interrupted update safe to repeat.

The copy shares a disk with the running service, so it never takes the last free space. Every method blocks. Long operations
are generators that yield after each bounded amount of work, so that the caller can cancel them.
"""

from __future__ import annotations

import fcntl
import os
import stat
import sys
import time
from collections.abc import Generator, Iterator, Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import TypeAlias

import msgpack
from attrs import field
from xxhash import xxh3_128
from xxhash import xxh3_128_digest as digest_of

from swarm.classes import frozen
from swarm.model.disk_usage import DiskUsage
from swarm.ports.storage import disk
from swarm.ports.volumes import tree_clones, tree_files, tree_manifest
from swarm.ports.volumes.disk_reserve import DiskReserve
from swarm.ports.volumes.replica_records import HeldSnapshot
from swarm.ports.volumes.snapshot_procedures import USAGE_FILE
from swarm.ports.volumes.storage import VolumeError
from swarm.ports.volumes.tree_copy import SentFile, TreeSender, get_stamp
from swarm.ports.volumes.tree_receiver import TreeReceiver

Steps: TypeAlias = Generator[None, None, None]

DIRECT_CAPTURE_BYTES_MAX = 32 << 20
"""The maximum size of the changed files that may be read during the pause without an earlier copy pass. Reading that
much takes a few tens of milliseconds.
"""
STEP_BATCH_S = 0.2
"""Seconds of work after which `run_steps` returns, so that a cancellation takes effect."""
_INDEX_FILE = ".index"
_STAGING_DIRECTORY = ".clones"
_INDEX_FORMAT = 3
_INDEX_FORMAT_WITHOUT_METADATA = 2
_DIGEST_BYTES = 16
_ST_BLOCKS_UNIT_BYTES = 512
_FILE_COST_BYTES = 64 << 10
"""The amount of data that could be read in the time that it takes to open a file."""


class SnapshotDoesNotFit(VolumeError):
    """A snapshot was not started, because the disk has too little free space."""

    def __init__(
        self, needed_bytes: int, available_bytes: int, needed_inodes: int = 0, available_inodes: int = 0
    ) -> None:
        super().__init__("there is not enough disk space for the snapshot")
        self.needed = DiskUsage(needed_bytes, needed_inodes)
        self.room = DiskUsage(available_bytes, available_inodes)
        self.needed_bytes = needed_bytes
        self.available_bytes = available_bytes


@frozen
class _TreeSizes:
    """Measurements of the files in a tree."""

    total_bytes: int
    """The disk space of all files."""
    small_bytes: int
    """The disk space of the files that are too small to be cloned."""
    changed_bytes: int = 0
    """The amount of data that the next pass must read."""
    inodes: int = 0


@frozen
class _VolumeCopy:
    sender: TreeSender
    receiver: TreeReceiver
    sizes: _TreeSizes
    """The size of the volume's live data, measured when this update of the snapshot began."""
    new_bytes: int
    """An estimate of the additional disk space that the update needs."""
    new_inodes: int = 0

    @property
    def usage(self) -> DiskUsage:
        """The part of the finished copy that it does not share with the volume."""
        is_cloned = isinstance(self.sender, tree_clones.CloningSender)
        return DiskUsage(self.sizes.small_bytes if is_cloned else self.sizes.total_bytes, self.sizes.inodes)


@frozen
class _IndexEntry:
    """The record of one volume's copy."""

    files: dict[str, SentFile]
    signature: bytes = field(repr=False)
    """The result of `_sign_files` when the index was written."""
    sizes: _TreeSizes


def run_steps(steps: Steps) -> bool:
    """Advance a long operation for about `STEP_BATCH_S`. Return True once it has finished."""
    until = time.monotonic() + STEP_BATCH_S
    return all(time.monotonic() < until for _ in steps)


class LocalSnapshot:
    """One update of the copy in `directory`. Call `open`, `copy_pass` any number of times, `finish`, and always `close`.

    Methods raise `TreeCopyError` or `OSError`. An update that would use the reserved space fails with ENOSPC.
    """

    def __init__(self, sources: Mapping[str, Path], directory: Path) -> None:
        self._sources = sources
        self._directory = directory
        self._copies: dict[str, _VolumeCopy] = {}
        self._lock: int | None = None
        self._reserve: DiskReserve | None = None
        self._sent_bytes = 0

    @property
    def senders(self) -> dict[str, TreeSender]:
        """The sender of each volume, for capturing the last pass."""
        return {volume: copy.sender for volume, copy in self._copies.items()}

    @property
    def progress(self) -> tuple[int, int]:
        """The number of bytes copied so far, and an estimate of the total. Any thread may read this."""
        return self._sent_bytes, max(self._sent_bytes, sum(copy.new_bytes for copy in list(self._copies.values())))

    @property
    def needs_catching_up(self) -> bool:
        """Whether a `copy_pass` must come before the capture. The pass is unnecessary if `open` found few changes."""
        copies = self._copies.values()
        is_in_sync = all(copy.sender.base == copy.receiver.number for copy in copies)
        return not is_in_sync or sum(copy.sizes.changed_bytes for copy in copies) > DIRECT_CAPTURE_BYTES_MAX

    def open(self, base: Path | None = None) -> Steps:
        """Prepare the directory, and raise `SnapshotDoesNotFit` if the disk is too full.

        A new copy starts with hard links to the copy in `base`, if there is one. The receiver replaces a linked file
        before it changes it, so the two copies never affect each other.
        """
        self._directory.mkdir(0o700, exist_ok=True)
        # The transfer process of a killed daemon may still be finishing a write.
        self._lock = os.open(self._directory, os.O_RDONLY | os.O_DIRECTORY)
        fcntl.flock(self._lock, fcntl.LOCK_EX)
        index = _read_index((base or self._directory) / _INDEX_FILE)
        for path in list(self._directory.iterdir()):
            if path.name not in self._sources:  # the index, staged clones, and volumes that have left the group
                tree_files.remove(path)
        os.fsync(self._lock)
        for volume, source in self._sources.items():
            target = self._directory / volume
            if base is not None and (base / volume).is_dir():
                tree_files.link_tree(base / volume, target)
            target.mkdir(exist_ok=True)
            self._copies[volume] = self._open_copy(source, target, index.get(volume))
            yield
        self._check_capacity()
        self._record_usage(is_private=base is not None)

    def _open_copy(self, source: Path, target: Path, entry: _IndexEntry | None) -> _VolumeCopy:
        # If another program has changed the copy, the index is wrong, and no later pass would repair the changed files.
        if entry is not None and entry.signature != _sign_files(target, entry.files):
            entry = None
        wanted = _measure_files(source, {} if entry is None else entry.files)
        held = _measure_files(target, {}) if entry is None else entry.sizes
        new_inodes = max(0, wanted.inodes - held.inodes) if entry is None else 0
        if wanted.total_bytes > wanted.small_bytes and tree_clones.can_clone(source, self._directory):
            staging = self._directory / _STAGING_DIRECTORY / target.name
            staging.mkdir(parents=True)
            sender, receiver = tree_clones.CloningSender(source, staging), tree_clones.CloningReceiver(target, staging)
            copy = _VolumeCopy(sender, receiver, wanted, max(0, wanted.small_bytes - held.small_bytes), new_inodes)
        else:
            new_bytes = max(0, wanted.total_bytes - held.total_bytes)
            copy = _VolumeCopy(TreeSender(source), TreeReceiver(target), wanted, new_bytes, new_inodes)
        if entry is not None:
            copy.receiver.number = copy.sender.seed(entry.files)
        return copy

    def _check_capacity(self) -> None:
        self._reserve = DiskReserve(self._directory)
        needed = DiskUsage(self.progress[1], sum(copy.new_inodes for copy in self._copies.values()))
        if not needed.fits_in(room := self._reserve.measure_room()):
            raise SnapshotDoesNotFit(needed.size_bytes, room.size_bytes, needed.inodes, room.inodes)

    def _record_usage(self, *, is_private: bool) -> None:
        """Note what deleting the copy would free. A private copy shares its other files with the backups' copy."""
        copies = self._copies.values()
        usage = sum((DiskUsage(it.new_bytes, it.new_inodes) if is_private else it.usage for it in copies), DiskUsage())
        (self._directory / USAGE_FILE).write_text(f"{usage.size_bytes} {usage.inodes}")

    def copy_pass(self) -> Steps:
        """Copy what has changed since the previous pass. The volumes may be written to meanwhile."""
        for copy in self._copies.values():
            if copy.sender.base != copy.receiver.number:
                yield from _resynchronize(copy)
            with closing(copy.sender.generate_chunks(copy.receiver.number)) as chunks:
                yield from self._receive(copy, chunks)

    def finish(self, changes: Mapping[str, HeldSnapshot]) -> Steps:
        """Apply the last pass of each volume, and write the index."""
        for volume, copy in self._copies.items():
            yield from self._receive(copy, changes[volume].generate_chunks())
        index = {
            volume: _IndexEntry(copy.sender.files, _sign_files(copy.receiver.root, copy.sender.files), copy.sizes)
            for volume, copy in self._copies.items()
        }
        # The receivers have flushed their changes, so the index cannot become durable before the data.
        _write_index(self._directory / _INDEX_FILE, index)

    def _receive(self, copy: _VolumeCopy, chunks: Iterator[bytes]) -> Steps:
        assert self._reserve is not None, "`open` must come first"
        copy.receiver.start_pass()
        for chunk in chunks:
            copy.receiver.write(chunk)
            self._sent_bytes += len(chunk)
            self._reserve.check()
            yield
        assert copy.receiver.is_whole, "a local pass cannot end early"

    def close(self) -> None:
        """Release the directory and the open files."""
        for copy in self._copies.values():
            copy.receiver.close()
        with suppress(OSError):  # the next update tries again
            tree_files.remove(self._directory / _STAGING_DIRECTORY)
        if self._lock is not None:
            os.close(self._lock)
            self._lock = None


def _resynchronize(copy: _VolumeCopy) -> Steps:
    """Tell the sender which files the receiver has, by reading both trees."""
    copy.receiver.number = 0  # unless it is set below, the next pass starts from an empty directory
    if isinstance(copy.sender, tree_clones.CloningSender) or tree_files.is_empty(copy.receiver.root):
        return
    # The interrupted update has not flushed its writes, and no later pass would write these blocks again.
    disk.sync_file_system(str(copy.receiver.root))
    reader = tree_manifest.ManifestReader()
    with closing(tree_manifest.generate_manifest(copy.receiver.root)) as chunks:
        for chunk in chunks:
            reader.feed(chunk)
            yield
    with suppress(tree_manifest.BadManifest):  # it is too large for memory
        with closing(tree_manifest.seed_sender_from_manifest(copy.sender, reader.finish())) as keepalives:
            for _ in keepalives:
                yield
        copy.receiver.number = copy.sender.number


def _measure_files(root: Path, copied: Mapping[str, SentFile]) -> _TreeSizes:
    """Measure a tree. A file counts as changed unless `copied` has its current stamp and its metadata."""
    total_bytes, small_bytes, changed_bytes, inodes, linked = 0, 0, 0, 0, set[int]()
    with closing(tree_files.scan(root)) as tree:
        for name, info in tree:
            inodes += info.st_ino not in linked
            if not stat.S_ISREG(info.st_mode) or info.st_ino in linked:
                continue
            if info.st_nlink > 1:
                linked.add(info.st_ino)
            size_bytes = info.st_blocks * _ST_BLOCKS_UNIT_BYTES
            total_bytes += size_bytes
            small_bytes += size_bytes if info.st_size < tree_clones.CLONED_FILE_BYTES_MIN else 0
            before = copied.get(name)
            if before is None or before.stamp != get_stamp(info) or not before.metadata:
                changed_bytes += info.st_size + _FILE_COST_BYTES
    return _TreeSizes(total_bytes, small_bytes, changed_bytes, inodes)


def _sign_files(root: Path, files: Mapping[str, SentFile]) -> bytes:
    """Return a digest of the inodes, sizes and modification times of the named files, or empty bytes if a file is
    missing.
    """
    signature = xxh3_128()
    for name in files:
        try:
            info = os.lstat(f"{root}/{name}")
        except OSError:
            return b""
        signature.update(b"%d %d %d," % (info.st_ino, info.st_size, info.st_mtime_ns))
    return signature.digest()


def _write_index(path: Path, index: Mapping[str, _IndexEntry]) -> None:
    rows = {
        volume: (
            entry.signature,
            (entry.sizes.total_bytes, entry.sizes.small_bytes),
            [
                (os.fsencode(name), file.inode, file.stamp, file.digests, file.metadata)
                for name, file in entry.files.items()
            ],
        )
        for volume, entry in index.items()
        if entry.signature
    }
    # `default=str` handles file times that do not fit in msgpack's 64-bit integers.
    body = msgpack.packb((_INDEX_FORMAT, (disk.read_boot_id(), rows)), default=str)
    disk.replace_bytes(str(path), digest_of(body) + body, is_durable=False)


def _read_index(path: Path) -> dict[str, _IndexEntry]:
    """Return the index by volume. It is empty if the file is missing, is damaged, or has another format."""
    try:
        data = memoryview(path.read_bytes())
    except FileNotFoundError:
        return {}
    if data[:_DIGEST_BYTES] != digest_of(data[_DIGEST_BYTES:]):
        return {}
    index_format, content = msgpack.unpackb(data[_DIGEST_BYTES:], use_list=False)
    if index_format not in (_INDEX_FORMAT, _INDEX_FORMAT_WITHOUT_METADATA):
        return {}
    boot_id, rows = content
    # `fdatasync` does not flush timestamps, so after a power failure a file may have new data and its old stamp.
    trusts_stamps = boot_id == disk.read_boot_id()
    return {
        volume: _IndexEntry(
            {
                os.fsdecode(name): SentFile(inode, stamp if trusts_stamps else (), digests, *map(sys.intern, metadata))
                for name, inode, stamp, digests, *metadata in files
            },
            signature,
            _TreeSizes(*sizes),
        )
        for volume, (signature, sizes, files) in rows.items()
    }
