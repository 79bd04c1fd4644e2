"""Remembers how long the Raft log was, in a small file beside it, so that a log that has become shorter is noticed.

SQLite replays its write-ahead log up to the first frame that is invalid, and drops the rest. The log alone cannot show
whether the rest had been acknowledged. The mark is written after each durable write, without a flush. It survives the
end of the process, and the kernel writes it to disk within half a minute. So it is exact until the machine stops, and a
lower bound afterwards.

The mark also keeps a `Gap` that was found, until the other managers have filled it.
"""

from __future__ import annotations

import os
import struct
import threading
import zlib
from pathlib import Path

from attrs import evolve, frozen

from swarm.ports.storage.disk import sync_directory
from swarm.ports.storage.raft_log.store import Gap

FILE_NAME = "log.end"
_MAGIC = b"swarmend"
_LAYOUT = struct.Struct(">8sQQQB36s")
_SUM = struct.Struct(">I")


@frozen
class LogEnd:
    """The position that a log had reached."""

    row: int = 0
    """The log's newest durable row."""
    index: int = 0
    """The log's last entry. While there is a gap, the last entry that the log is known to have had."""
    snapshot: int = 0
    """The number of the snapshot's file."""
    gap: Gap = Gap.NONE
    boot: str = ""
    """The boot of the machine in which this was written."""


def gap_after(before: LogEnd | None, found: LogEnd, *, is_doubtful: bool) -> Gap:
    """What a log that was just opened lacks. `found` is its present end, `before` the mark, or None when there is none. It
    is doubtful after a torn write, and when it has lost its mark."""
    if not found.row:
        return Gap.NONE  # the whole log is gone, which is an error of its own
    if before is None:
        return Gap.POSSIBLE if is_doubtful else Gap.NONE
    if found.row < before.row or found.snapshot < before.snapshot:
        return Gap.CERTAIN
    if before.gap:
        return before.gap
    return Gap.POSSIBLE if is_doubtful and found.boot != before.boot else Gap.NONE


def end_after(before: LogEnd | None, found: LogEnd, *, is_doubtful: bool) -> LogEnd:
    """The mark for a log that was just opened, with its gap and the last entry that it is known to have had."""
    gap = gap_after(before, found, is_doubtful=is_doubtful)
    return evolve(found, gap=gap, index=max(found.index, before.index if before is not None and gap else 0))


class LogEndFile:
    """The mark on disk. If the disk refuses it, only the mark is lost."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / FILE_NAME
        self._descriptor = -1
        self._written = LogEnd()
        self._lock = threading.Lock()
        """Prevents a write to the descriptor while it is being replaced."""

    def read(self) -> LogEnd | None:
        """The mark; None when it is missing or damaged."""
        try:
            data = self._path.read_bytes()
        except OSError:
            return None
        if len(data) != _LAYOUT.size + _SUM.size or _SUM.pack(zlib.crc32(data[: _LAYOUT.size])) != data[_LAYOUT.size :]:
            return None
        magic, row, index, snapshot, gap, boot = _LAYOUT.unpack(data[: _LAYOUT.size])
        if magic != _MAGIC or gap not in tuple(Gap):
            return None
        return LogEnd(row, index, snapshot, Gap(gap), boot.rstrip(b"\0").decode("ascii", "replace"))

    def write(self, end: LogEnd, *, flush: bool = False) -> bool:
        """Replace the mark. Use `flush` for one that must survive a loss of power. False when the disk refuses."""
        with self._lock:
            if end == self._written and not flush:
                return True
            try:
                is_new = self._open()
                os.pwrite(self._descriptor, _encode(end), 0)
                self._written = end
                if flush:
                    os.fdatasync(self._descriptor)
                if flush and is_new:
                    sync_directory(str(self._path.parent))
            except OSError:
                return False
        return True

    def doubt(self, mark: LogEnd | None, boot: str) -> None:
        """Note a torn write before SQLite drops it. Otherwise it would be forgotten if this process ended now."""
        if mark is None or (mark.boot != boot and not mark.gap):
            self.write(evolve(mark or LogEnd(), gap=Gap.POSSIBLE), flush=True)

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


def _encode(end: LogEnd) -> bytes:
    plain = _LAYOUT.pack(_MAGIC, end.row, end.index, end.snapshot, end.gap, end.boot.encode("ascii", "replace")[:36])
    return plain + _SUM.pack(zlib.crc32(plain))
