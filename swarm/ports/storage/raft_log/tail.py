"""Migrates `log.tail`, the file in which an earlier version kept the newest rows until they reached `log.db`.

The file is left behind only if the manager was killed. Nothing records how many rows it held, so a file that was rolled
back or lost its newest blocks still looks complete. The log may therefore be missing acknowledged writes, and this
`LogGap` is persisted before the file is deleted.

The file is a ring of 4 KiB blocks, zero-filled where unused. A row occupies one or more blocks, each laid out as

    magic (4 bytes), CRC-32 of the rest (4), row (8), first and last index (8 each), size of the encrypted record (4),
    position of this block in its row (2), number of blocks in the row (2), this block's part of the encrypted record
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
from swarm.ports.storage.raft_log.opening import FORMAT_WITH_TAIL, set_current_log_format
from swarm.ports.storage.raft_log.records import SealedRow, insert_rows
from swarm.ports.storage.raft_log.store import LogGap
from swarm.ports.storage.sqlite_files import SqliteTransaction

FILE_NAME = "log.tail"
BLOCK_BYTES = 4096
_BLOCK_HEADER = struct.Struct(">4sIQqqIHH")
_CHECKSUMMED_DATA_OFFSET = 8
BLOCK_PAYLOAD_BYTES = BLOCK_BYTES - _BLOCK_HEADER.size


def migrate_tail(
    db: sqlite3.Connection, directory: Path, end_file: LogEndFile, marker: LogEnd | None, format: int
) -> LogEnd | None:
    """Move the tail file's rows into the database and delete the file. Return the end marker, updated with what the
    file shows about the log's length.

    After a crash at any step, reopening the log gives the same result.
    """
    path = directory / FILE_NAME
    if format != FORMAT_WITH_TAIL and not path.exists():
        return marker
    rows = _parse_rows(path.read_bytes() if path.exists() else b"")
    last: int = db.execute("SELECT coalesce(max(seq), 0) FROM records").fetchone()[0]
    newest = max(rows, default=0)
    if format == FORMAT_WITH_TAIL or newest > last:
        old_marker = marker or LogEnd()
        marker = evolve(old_marker, row=max(old_marker.row, newest), gap=old_marker.gap or LogGap.POSSIBLE)
        end_file.write(marker, flush=True)
    with SqliteTransaction(db):
        insert_rows(db, list(_iter_rows_after(rows, last)))
        set_current_log_format(db)
    path.unlink(missing_ok=True)
    sync_directory(str(directory))
    return marker


def _iter_rows_after(rows: Mapping[int, SealedRow], seq: int) -> Iterator[SealedRow]:
    """Yield the consecutive rows that follow `seq`, stopping at the first gap."""
    while (row := rows.get(seq + 1)) is not None:
        yield row
        seq += 1


def _parse_rows(data: bytes) -> dict[int, SealedRow]:
    """Return the complete rows in the tail file, by sequence number. Most of them are also in `log.db`."""
    shares: dict[tuple[int, int, int, int], dict[int, bytes]] = {}
    for start in range(0, len(data) - BLOCK_BYTES + 1, BLOCK_BYTES):
        block = data[start : start + BLOCK_BYTES]
        magic, checksum, seq, first, last, size, number, _ = _BLOCK_HEADER.unpack_from(block)
        end = _BLOCK_HEADER.size + max(0, min(size - number * BLOCK_PAYLOAD_BYTES, BLOCK_PAYLOAD_BYTES))
        if magic == b"tail" and zlib.crc32(block[_CHECKSUMMED_DATA_OFFSET:end]) == checksum:
            shares.setdefault((seq, first, last, size), {})[number] = block[_BLOCK_HEADER.size : end]
    rows = {}
    for (seq, first, last, size), parts in shares.items():
        record = b"".join(parts[number] for number in sorted(parts))
        if len(record) == size:
            rows[seq] = SealedRow(seq, first, last, record)
    return rows
