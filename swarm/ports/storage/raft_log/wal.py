"""Checks SQLite's write-ahead log before SQLite opens it.

The question is whether the frames that SQLite would skip are a torn last write, or damage. After a crash, SQLite
replays the log up to the first frame whose checksum fails, and silently skips the rest. That is right for the last
write, which was not acknowledged. But a flipped byte further up would make acknowledged writes disappear in the same
way. The two differ in what follows: nothing can be written after a torn write. So it is damage if a transaction that
SQLite does not accept is complete, and another frame of the same generation (with the same salts) follows it.

Complete writes after an invalid one can have two causes. Either the invalid one is damaged, and the others were
acknowledged. Or the disk refused a flush: SQLite then overwrites the refused transaction with the next one, and the end
of a longer one remains behind it. The mark of `end_marker.py` tells the two apart until the machine stops.

Format: https://www.sqlite.org/fileformat2.html section 4 (a header of 32 bytes, then frames of 24 bytes and a page).
"""

from __future__ import annotations

import operator
import shutil
import sqlite3
import struct
import tempfile
from pathlib import Path

from attrs import frozen

from swarm.ports.storage.raft_log.end_marker import LogEnd
from swarm.ports.storage.raft_log.errors import damaged
from swarm.ports.storage.sqlite_files import READ_ERRORS

HEADER_BYTES, FRAME_HEADER_BYTES = 32, 24
SALT_BYTES_ALIKE = 6
_MAGIC = (0x377F0682, 0x377F0683)


@frozen
class WalFrames:
    """The frames of the log's present generation. Positions start at 1."""

    valid: int
    """Frames that SQLite will replay: complete transactions with valid checksums."""
    last: int
    """The last frame of this generation, valid or not."""
    ended_after: int
    """Complete transactions after `valid`, which SQLite will skip."""
    ended_at: int
    """The first frame after `valid` that ends a transaction; 0 when there is none."""

    @property
    def is_torn(self) -> bool:
        """Whether the last write was cut short. It was not acknowledged."""
        return self.last > self.valid and not self.is_damaged

    @property
    def is_damaged(self) -> bool:
        """Whether SQLite would skip acknowledged writes: frames follow the end of an invalid transaction."""
        return self.ended_after > 1 or (self.ended_after == 1 and self.last > self.ended_at)


def check_wal(log: Path, mark: LogEnd | None, boot: str) -> str:
    """What SQLite will drop, in words; empty for nothing. `LogDamaged` when those writes were acknowledged."""
    path = log.with_name(f"{log.name}-wal")
    try:
        wal = read_wal(path)
    except ValueError as error:
        raise damaged(log, f"{path.name}: {error}", "the newest writes cannot be read") from None
    if wal is None or not (wal.is_torn or wal.is_damaged):
        return ""
    if wal.is_damaged and not (mark is not None and mark.boot == boot and _last_row(log) >= mark.row):
        what = f"frame {wal.valid + 1} of {path.name} or one after it fails its check, and whole writes follow it"
        raise damaged(log, what, "unless the disk had refused them, those writes were acknowledged and would be lost")
    return f"a write that was cut short was dropped from {path} ({wal.last - wal.valid} of {wal.last} pages)"


def _last_row(log: Path) -> int:
    """The newest row that SQLite will find. Reads a copy, since the files are evidence. -1 when it cannot be read."""
    try:
        with tempfile.TemporaryDirectory(dir=log.parent, prefix="look-") as directory:
            for suffix in ("", "-wal"):
                shutil.copyfile(log.with_name(log.name + suffix), Path(directory, log.name + suffix))
            db = sqlite3.connect(Path(directory, log.name))
            try:
                return int(db.execute("SELECT coalesce(max(seq), 0) FROM records").fetchone()[0])
            finally:
                db.close()
    except (OSError, *READ_ERRORS):
        return -1


def read_wal(path: Path) -> WalFrames | None:
    """The frames in the log at `path`; None when it is absent or empty. ValueError when its header is invalid.

    The header is on disk before the first frame is written, so a crash does not tear it.
    """
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        return None
    if not data:
        return None
    if len(data) < HEADER_BYTES:
        raise ValueError("its header is cut short")
    magic, _version, page_bytes = struct.unpack(">3I", data[:12])
    if magic not in _MAGIC or page_bytes < 512:
        raise ValueError("its header is not SQLite's")
    order = ">" if magic & 1 else "<"
    sums = _checksum(data[:24], order, (0, 0))
    if sums != struct.unpack(">2I", data[24:32]):
        raise ValueError("its header fails its check")
    return _scan(data, FRAME_HEADER_BYTES + page_bytes, order, sums)


def _scan(data: bytes, step: int, order: str, sums: tuple[int, int]) -> WalFrames:
    salts = data[16:24]
    chain = True
    valid = last = ended_after = ended_at = 0
    for position, start in enumerate(range(HEADER_BYTES, len(data) - FRAME_HEADER_BYTES + 1, step), start=1):
        same_generation = _same_generation(data[start + 8 : start + 16], salts)
        ends = data[start + 4 : start + 8] != b"\0\0\0\0"
        if chain:
            body = data[start + FRAME_HEADER_BYTES : start + step]
            if data[start + 8 : start + 16] == salts and len(body) == step - FRAME_HEADER_BYTES:
                sums = _checksum(body, order, _checksum(data[start : start + 8], order, sums))
                chain = sums == struct.unpack(">2I", data[start + 16 : start + 24])
            else:
                chain = False
        if not same_generation:
            continue
        last = position
        if ends and chain:
            valid = position
        elif ends:
            ended_after += 1
            ended_at = ended_at or position
    return WalFrames(valid, last, ended_after, ended_at)


def _same_generation(frame_salts: bytes, salts: bytes) -> bool:
    """Whether a frame was written since the log last started over. A flipped byte in its salts does not make it an
    older one.

    The second salt is drawn again for each generation, so an older frame matches in only about three or four of eight
    bytes.
    """
    return frame_salts == salts or sum(map(operator.eq, frame_salts, salts)) >= SALT_BYTES_ALIKE


def _checksum(data: bytes, order: str, sums: tuple[int, int]) -> tuple[int, int]:
    s0, s1 = sums
    for first, second in struct.iter_unpack(f"{order}2I", data):
        s0 = (s0 + first + s1) & 0xFFFFFFFF
        s1 = (s1 + second + s0) & 0xFFFFFFFF
    return s0, s1
