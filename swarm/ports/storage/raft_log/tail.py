"""Takes over `log.tail`, in which a former version kept the newest rows until `log.db` had them.

Only a manager that was killed left the file. Nothing tells how many rows it had: one that was set back, or lost its newest
blocks, looks whole. So its log may lack acknowledged writes (`Gap`), which is on the disk before the file goes.

The file is a ring of blocks of 4 KiB, zeros where nothing was written. A row takes one or a few blocks, each of them

    magic (4 bytes), CRC-32 of the rest (4), row (8), first and last index (8 each), size of the sealed record (4),
    number of this block in its row (2), number of the row's blocks (2), this block's share of the sealed record
"""

from __future__ import annotations

import sqlite3
import struct
import zlib
from collections.abc import Iterator, Mapping
from pathlib import Path

from attrs import evolve

from swarm.ports.storage.disk import sync_directory
from swarm.ports.storage.raft_log.end_marker import LogEnd, LogEndFile
from swarm.ports.storage.raft_log.opening import FORMAT_WITH_TAIL, set_format
from swarm.ports.storage.raft_log.records import SealedRow, insert_rows
from swarm.ports.storage.raft_log.store import Gap
from swarm.ports.storage.sqlite_files import Transaction

FILE_NAME = "log.tail"
BLOCK_BYTES = 4096
_HEADER = struct.Struct(">4sIQqqIHH")
_CHECKED_FROM = 8
SHARE_BYTES = BLOCK_BYTES - _HEADER.size


def take_over_tail(
    db: sqlite3.Connection, directory: Path, end_file: LogEndFile, mark: LogEnd | None, format: int
) -> LogEnd | None:
    """Move the file's rows into the database, and remove it. Returns the mark of how long the log was, with what the file
    shows of that. A crash at any step leaves a log that can be opened again, with the same result."""
    path = directory / FILE_NAME
    if format != FORMAT_WITH_TAIL and not path.exists():
        return mark
    rows = _read(path.read_bytes() if path.exists() else b"")
    last: int = db.execute("SELECT coalesce(max(seq), 0) FROM records").fetchone()[0]
    newest = max(rows, default=0)
    if format == FORMAT_WITH_TAIL or newest > last:
        known = mark or LogEnd()
        mark = evolve(known, row=max(known.row, newest), gap=known.gap or Gap.POSSIBLE)
        end_file.write(mark, flush=True)
    with Transaction(db):
        insert_rows(db, list(_after(rows, last)))
        set_format(db)
    path.unlink(missing_ok=True)
    sync_directory(str(directory))
    return mark


def _after(rows: Mapping[int, SealedRow], seq: int) -> Iterator[SealedRow]:
    """The rows that follow this one, in order and without a gap."""
    while (row := rows.get(seq + 1)) is not None:
        yield row
        seq += 1


def _read(data: bytes) -> dict[int, SealedRow]:
    """The complete rows by number. Most of them are in `log.db` too."""
    shares: dict[tuple[int, int, int, int], dict[int, bytes]] = {}
    for start in range(0, len(data) - BLOCK_BYTES + 1, BLOCK_BYTES):
        block = data[start : start + BLOCK_BYTES]
        magic, checksum, seq, first, last, size, number, _ = _HEADER.unpack_from(block)
        end = _HEADER.size + max(0, min(size - number * SHARE_BYTES, SHARE_BYTES))
        if magic == b"tail" and zlib.crc32(block[_CHECKED_FROM:end]) == checksum:
            shares.setdefault((seq, first, last, size), {})[number] = block[_HEADER.size : end]
    rows = {}
    for (seq, first, last, size), parts in shares.items():
        record = b"".join(parts[number] for number in sorted(parts))
        if len(record) == size:
            rows[seq] = SealedRow(seq, first, last, record)
    return rows
