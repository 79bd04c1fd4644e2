"""Defines the tables of `log.db` and the format of a row.

A row holds one batch: the complete hard state and a run of consecutive entries.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from typing import Any

import msgpack
from attrs import field

from swarm.classes import frozen
from swarm.ports.storage.seal import Sealer
from swarm.raft.messages import Entry, EntryKind, HardState, Index

SCHEMA = """
CREATE TABLE IF NOT EXISTS meta (key TEXT PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS records (seq INTEGER PRIMARY KEY, first INTEGER NOT NULL, last INTEGER NOT NULL, record BLOB NOT NULL);
"""
_ENTRY_KINDS_BY_VALUE = {int(kind): kind for kind in EntryKind}


@frozen
class SealedRow:
    """An encrypted row, as stored in `log.db`."""

    seq: int
    first: int
    last: int
    record: bytes = field(repr=False)


class InvalidRecordError(Exception):
    """Raised when a record decrypts successfully but cannot be parsed."""


def make_row_associated_data(seq: int, first: int, last: int) -> bytes:
    """Return the associated data that binds an encrypted record to its row."""
    return b"record %d %d %d" % (seq, first, last)


def pack_record(hard_state: HardState, entries: Sequence[Entry]) -> bytes:
    """Serialize one batch."""
    first = entries[0].index if entries else 0
    packed = [(entry.term, int(entry.kind), entry.data) for entry in entries]
    data: bytes = msgpack.packb((hard_state.term, hard_state.vote, hard_state.commit, first, packed))
    return data


def seal_row(sealer: Sealer, seq: int, hard_state: HardState, entries: Sequence[Entry]) -> SealedRow:
    """Serialize and encrypt one batch as a row."""
    first = entries[0].index if entries else 0
    last = first + len(entries) - 1
    return SealedRow(
        seq, first, last, sealer.seal(pack_record(hard_state, entries), make_row_associated_data(seq, first, last))
    )


def insert_rows(db: sqlite3.Connection, rows: Sequence[SealedRow]) -> None:
    """Insert the rows into `log.db`. Each row is inserted with a single SQL statement, so this thread competes with a
    busy event loop for the GIL at most twice per row.
    """
    for row in rows:
        db.execute("INSERT INTO records VALUES (?, ?, ?, ?)", (row.seq, row.first, row.last, row.record))


def unpack_record(data: bytes) -> tuple[HardState, Index, list[Entry]]:
    """Parse a record into its hard state, first index and entries. Raise `InvalidRecordError` if it was not produced by
    `pack_record`.
    """
    try:
        term, vote, commit, first, packed = msgpack.unpackb(data)[:5]
        entries = [Entry(first + offset, *_parse_entry_fields(fields)) for offset, fields in enumerate(packed)]
    except (ValueError, TypeError, KeyError, IndexError, msgpack.UnpackException) as error:
        raise InvalidRecordError(f"the data is not a valid log record: {type(error).__name__}") from None
    numbers = {type(number) for number in (term, vote, commit, first, *[entry.term for entry in entries])}
    if numbers != {int} or not {type(entry.data) for entry in entries} <= {bytes}:
        raise InvalidRecordError("a field of the log record has the wrong type")
    return HardState(term, vote, commit), first, entries


def _parse_entry_fields(fields: list[Any]) -> tuple[int, EntryKind, bytes]:
    return fields[0], _ENTRY_KINDS_BY_VALUE[fields[1]], fields[2]
