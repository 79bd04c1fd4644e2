"""Inspects SQLite's write-ahead log before SQLite opens it, to distinguish a torn last write from corruption.

After a crash, SQLite replays the WAL up to the first frame with a bad checksum and silently skips the rest. That is
correct for a torn last write, which was never acknowledged. However, a flipped byte earlier in the file would make
acknowledged writes disappear in the same way. The difference is that nothing can follow a torn write. The WAL is
therefore considered corrupt if a transaction that SQLite rejects is complete and is followed by another frame of the
same generation (with the same salts).

Complete writes can follow an invalid one for two reasons. Either the invalid one is corrupt and the later ones were
acknowledged, or an fsync failed. In that case SQLite overwrites the failed transaction with the next one, and if the
failed one was longer, its tail remains. The marker in `end_marker.py` distinguishes the two cases until the host
reboots.

For the format, see section 4 of https://www.sqlite.org/fileformat2.html (a 32-byte header, followed by frames that each
have a 24-byte header and one page).
"""

from __future__ import annotations

import operator
import shutil
import sqlite3
import struct
import tempfile
from pathlib import Path

from swarm.classes import frozen
from swarm.ports.storage.raft_log.end_marker import LogEnd
from swarm.ports.storage.raft_log.errors import make_corruption_error
from swarm.ports.storage.sqlite_files import READ_ERRORS

HEADER_BYTES, FRAME_HEADER_BYTES = 32, 24
MATCHING_SALT_BYTES_MIN = 6
_WAL_MAGIC_NUMBERS = (0x377F0682, 0x377F0683)


@frozen
class WalFrames:
    """A summary of the frames in the WAL's current generation. Positions start at 1."""

    valid: int
    """The number of frames that SQLite will replay. These are the frames of complete transactions with valid checksums."""
    last: int
    """The position of the last frame of this generation, whether or not it is valid."""
    ended_after: int
    """The number of complete transactions after `valid`, which SQLite will skip."""
    ended_at: int
    """The position of the first commit frame after `valid`, or 0 if there is none."""

    @property
    def is_torn(self) -> bool:
        """True if the last write was torn, and so was never acknowledged."""
        return self.last > self.valid and not self.is_damaged

    @property
    def is_damaged(self) -> bool:
        """True if SQLite would skip acknowledged writes, because more frames follow the end of an invalid transaction."""
        return self.ended_after > 1 or (self.ended_after == 1 and self.last > self.ended_at)


def check_wal(log_path: Path, marker: LogEnd | None, boot_id: str) -> str:
    """Describe the WAL contents that SQLite will discard, or return an empty string if it will discard nothing. Raise
    `LogDamaged` if SQLite would discard acknowledged writes.
    """
    path = log_path.with_name(f"{log_path.name}-wal")
    try:
        wal = read_wal(path)
    except ValueError as error:
        raise make_corruption_error(log_path, f"{path.name}: {error}", "the newest writes cannot be read") from None
    if wal is None or not (wal.is_torn or wal.is_damaged):
        return ""
    # Within one boot the marker is exact. If SQLite still finds the marked row, nothing acknowledged is lost.
    if wal.is_damaged and not (
        marker is not None and marker.boot == boot_id and _find_last_row(log_path) >= marker.row
    ):
        problem = (
            f"{path.name} has a bad checksum at or after frame {wal.valid + 1}, and complete writes follow the "
            "damaged frame"
        )
        raise make_corruption_error(log_path, problem, "the later writes may have been acknowledged and would be lost")
    return f"dropped an incomplete write from {path} ({wal.last - wal.valid} of {wal.last} pages)"


def _find_last_row(log_path: Path) -> int:
    """Return the sequence number of the newest row that SQLite will find, or -1 if the log is unreadable. This reads a
    copy of the database files, so that the original files are preserved for diagnosis.
    """
    try:
        with tempfile.TemporaryDirectory(dir=log_path.parent, prefix="look-") as directory:
            for suffix in ("", "-wal"):
                shutil.copyfile(log_path.with_name(log_path.name + suffix), Path(directory, log_path.name + suffix))
            db = sqlite3.connect(Path(directory, log_path.name))
            try:
                return int(db.execute("SELECT coalesce(max(seq), 0) FROM records").fetchone()[0])
            finally:
                db.close()
    except (OSError, *READ_ERRORS):
        return -1


def read_wal(path: Path) -> WalFrames | None:
    """Scan the WAL at `path`. Return None if it is missing or empty, and raise ValueError if its header is invalid.

    The header reaches the disk before the first frame is written, so a crash cannot tear it.
    """
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        return None
    if not data:
        return None
    if len(data) < HEADER_BYTES:
        raise ValueError("the WAL header is truncated")
    magic, _version, page_bytes = struct.unpack(">3I", data[:12])
    if magic not in _WAL_MAGIC_NUMBERS or page_bytes < 512:
        raise ValueError("the file does not have an SQLite WAL header")
    order = ">" if magic & 1 else "<"
    sums = _compute_checksum(data[:24], order, (0, 0))
    if sums != struct.unpack(">2I", data[24:32]):
        raise ValueError("the WAL header has a bad checksum")
    return _scan_frames(data, FRAME_HEADER_BYTES + page_bytes, order, sums)


def _scan_frames(data: bytes, frame_bytes: int, byte_order: str, running_checksum: tuple[int, int]) -> WalFrames:
    salts = data[16:24]
    chain = True
    valid = last = ended_after = ended_at = 0
    for position, start in enumerate(range(HEADER_BYTES, len(data) - FRAME_HEADER_BYTES + 1, frame_bytes), start=1):
        same_generation = _is_same_generation(data[start + 8 : start + 16], salts)
        # A commit frame has a nonzero database size.
        ends = data[start + 4 : start + 8] != b"\0\0\0\0"
        # Checksums are cumulative, so every frame after the first bad one is invalid too.
        if chain:
            body = data[start + FRAME_HEADER_BYTES : start + frame_bytes]
            if data[start + 8 : start + 16] == salts and len(body) == frame_bytes - FRAME_HEADER_BYTES:
                running_checksum = _compute_checksum(
                    body, byte_order, _compute_checksum(data[start : start + 8], byte_order, running_checksum)
                )
                chain = running_checksum == struct.unpack(">2I", data[start + 16 : start + 24])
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


def _is_same_generation(frame_salts: bytes, salts: bytes) -> bool:
    """Return True if a frame was written since the WAL was last reset, tolerating a flipped byte in its salts.

    The second salt is random for each generation, so an older frame matches in only about three or four of the eight
    bytes.
    """
    return frame_salts == salts or sum(map(operator.eq, frame_salts, salts)) >= MATCHING_SALT_BYTES_MIN


def _compute_checksum(data: bytes, byte_order: str, running_checksum: tuple[int, int]) -> tuple[int, int]:
    s0, s1 = running_checksum
    for first, second in struct.iter_unpack(f"{byte_order}2I", data):
        s0 = (s0 + first + s1) & 0xFFFFFFFF
        s1 = (s1 + second + s0) & 0xFFFFFFFF
    return s0, s1
