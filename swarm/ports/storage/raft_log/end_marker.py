"""Records the length of the Raft log in a small marker file, so that a truncated log can be detected.

SQLite replays its write-ahead log up to the first invalid frame and discards the rest. The log alone cannot show
whether the discarded writes had been acknowledged. The marker is updated after each durable write, without an fsync. It
survives a process crash, and the kernel writes it to disk within half a minute. It is therefore exact until the host
goes down, and a lower bound after that.

The marker also stores any detected `LogGap` until the other managers have filled it.
"""

from __future__ import annotations

import os
import struct
import threading
import zlib
from pathlib import Path

from attrs import evolve

from swarm.classes import frozen
from swarm.ports.storage.disk import sync_directory
from swarm.ports.storage.raft_log.store import LogGap

FILE_NAME = "log.end"
_MARKER_MAGIC = b"swarmend"
_MARKER_STRUCT = struct.Struct(">8sQQQB36s")
_CHECKSUM_STRUCT = struct.Struct(">I")


@frozen
class LogEnd:
    """The furthest position that a Raft log is known to have reached."""

    row: int = 0
    """The sequence number of the log's newest durable row."""
    index: int = 0
    """The index of the log's last entry. If the log has lost entries (a `LogGap`), this is instead the last index that
    the log is known to have contained.
    """
    snapshot: int = 0
    """The number of the current snapshot file."""
    gap: LogGap = LogGap.NONE
    boot: str = ""
    """The host's boot ID at the time the marker was written."""


def detect_gap(marker: LogEnd | None, actual_end: LogEnd, *, may_have_lost_writes: bool) -> LogGap:
    """Return whether a newly opened log has lost writes.

    `actual_end` is where the log really ends, and `marker` is the stored end marker, or None if there is none.
    `may_have_lost_writes` is true after a torn write or if the marker was lost.
    """
    if not actual_end.row:
        return LogGap.NONE  # The whole log is missing, which is reported as a separate error.
    if marker is None:
        return LogGap.POSSIBLE if may_have_lost_writes else LogGap.NONE
    if actual_end.row < marker.row or actual_end.snapshot < marker.snapshot:
        return LogGap.CERTAIN
    if marker.gap:
        return marker.gap
    # Within one boot the marker is exact, so a torn write beyond it was never acknowledged.
    return LogGap.POSSIBLE if may_have_lost_writes and actual_end.boot != marker.boot else LogGap.NONE


def compute_end_marker(marker: LogEnd | None, actual_end: LogEnd, *, may_have_lost_writes: bool) -> LogEnd:
    """Return the end marker for a newly opened log. The marker records whether the log has lost writes, and the last
    index that the log is known to have contained.
    """
    gap = detect_gap(marker, actual_end, may_have_lost_writes=may_have_lost_writes)
    return evolve(actual_end, gap=gap, index=max(actual_end.index, marker.index if marker is not None and gap else 0))


class LogEndFile:
    """The file that holds the end marker. A failed write to this file loses only the marker, not any log data."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / FILE_NAME
        self._descriptor = -1
        self._written = LogEnd()
        self._lock = threading.Lock()
        """A lock that prevents writing to the descriptor while it is being replaced."""

    def read(self) -> LogEnd | None:
        """Return the marker, or None if it is missing or corrupt."""
        try:
            data = self._path.read_bytes()
        except OSError:
            return None
        if (
            len(data) != _MARKER_STRUCT.size + _CHECKSUM_STRUCT.size
            or _CHECKSUM_STRUCT.pack(zlib.crc32(data[: _MARKER_STRUCT.size])) != data[_MARKER_STRUCT.size :]
        ):
            return None
        magic, row, index, snapshot, gap, boot = _MARKER_STRUCT.unpack(data[: _MARKER_STRUCT.size])
        if magic != _MARKER_MAGIC or gap not in tuple(LogGap):
            return None
        return LogEnd(row, index, snapshot, LogGap(gap), boot.rstrip(b"\0").decode("ascii", "replace"))

    def write(self, end: LogEnd, *, flush: bool = False) -> bool:
        """Overwrite the marker, and return False if the write fails. Pass `flush` if the marker must survive a power loss."""
        with self._lock:
            if end == self._written and not flush:
                return True
            try:
                is_new = self._open()
                os.pwrite(self._descriptor, _encode_marker(end), 0)
                self._written = end
                if flush:
                    os.fdatasync(self._descriptor)
                if flush and is_new:
                    sync_directory(str(self._path.parent))
            except OSError:
                return False
        return True

    def record_possible_gap(self, marker: LogEnd | None, boot_id: str) -> None:
        """Record a torn write before SQLite discards it. Otherwise the evidence would be lost if this process crashed now."""
        if marker is None or (marker.boot != boot_id and not marker.gap):
            self.write(evolve(marker or LogEnd(), gap=LogGap.POSSIBLE), flush=True)

    def _open(self) -> bool:
        if self._descriptor >= 0:
            return False
        is_new = not self._path.exists()
        self._descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT, 0o600)
        return is_new

    def close(self) -> None:
        with self._lock:
            if self._descriptor >= 0:
                os.close(self._descriptor)
            self._descriptor, self._written = -1, LogEnd()

    def erase(self) -> None:
        self.close()
        self._path.unlink(missing_ok=True)


def _encode_marker(end: LogEnd) -> bytes:
    plain = _MARKER_STRUCT.pack(
        _MARKER_MAGIC, end.row, end.index, end.snapshot, end.gap, end.boot.encode("ascii", "replace")[:36]
    )
    return plain + _CHECKSUM_STRUCT.pack(zlib.crc32(plain))
