"""Tracks the rows of `log.db`, and rebuilds the log by replaying them in order.

A row holds the complete hard state and the entries of one batch. It overrides the entries of earlier rows from its
first index onward, so each row is valid up to an index that later rows can only lower.
"""

from __future__ import annotations

import sqlite3
from collections import deque
from collections.abc import Sequence
from itertools import islice, takewhile
from pathlib import Path

from swarm.classes import frozen
from swarm.ports.storage.raft_log.errors import make_corruption_error
from swarm.ports.storage.raft_log.records import InvalidRecordError, make_row_associated_data, unpack_record
from swarm.ports.storage.seal import DecryptionError, Sealer
from swarm.raft.messages import Entry, HardState, Index


@frozen
class RowExtent:
    """A stored row's sequence number, and the last log index as of that row. The index is lowered if later rows have
    overwritten the row's entries.
    """

    seq: int
    end: Index


class RowIndex:
    """An in-memory index of the stored rows, oldest first. The newest row is always kept, because it holds the hard state."""

    def __init__(self) -> None:
        self.next_seq = 1
        self._rows: deque[RowExtent] = deque()

    @property
    def end(self) -> Index:
        """The last index of the log, or 0 if it has no entries."""
        return self._rows[-1].end if self._rows else 0

    def add(self, seq: int, first: Index, last: Index) -> None:
        """Record a new row with the entries from `first` to `last`. If it has no entries, `first` is greater than `last`."""
        self.next_seq = seq + 1
        if first > last:
            self._rows.append(RowExtent(seq, self.end))
            return
        # The new row overrides everything from `first` onward, so earlier rows now end before it.
        replaced: list[RowExtent] = []
        while self._rows and self._rows[-1].end >= first:
            replaced.append(self._rows.pop())
        self._rows.extend(RowExtent(old.seq, first - 1) for old in reversed(replaced))
        self._rows.append(RowExtent(seq, last))

    def list_compactable_rows(self, index: Index, limit: int) -> Sequence[RowExtent]:
        """Return up to `limit` of the oldest rows whose entries all precede `index`."""
        old = islice(self._rows, min(len(self._rows) - 1, limit)) if self._rows else ()
        return list(takewhile(lambda row: row.end < index, old))

    def drop(self, count: int) -> None:
        """Remove the oldest `count` rows from the index."""
        for _ in range(count):
            self._rows.popleft()

    def clear(self) -> None:
        """Remove all rows from the index. Their sequence numbers are not reused."""
        self._rows.clear()


def read_rows(
    db: sqlite3.Connection, path: Path, sealer: Sealer, snapshot_index: Index
) -> tuple[HardState, list[Entry], RowIndex]:
    """Replay the rows in `db`, and return the hard state, the entries and the row index.

    The log must have no gaps and must continue from the snapshot, which ends at index `snapshot_index`. Otherwise raise
    `LogDamaged`, naming the file at `path`.
    """
    hard_state, rows = HardState(), RowIndex()
    entries: list[Entry] = []
    for position, (seq, first, last, record) in enumerate(db.execute("SELECT * FROM records ORDER BY seq")):
        span = f"entries {first} to {last}" if first <= last else "the hard state"
        if position and seq != rows.next_seq:
            raise make_corruption_error(
                path, f"rows {rows.next_seq} to {seq - 1} are missing", f"entries before index {first} are lost"
            )
        try:
            hard_state, start, added = unpack_record(sealer.open(record, make_row_associated_data(seq, first, last)))
        except (DecryptionError, InvalidRecordError) as error:
            raise make_corruption_error(
                path, f"row {seq} ({span}): {error}", f"{span} and all later entries cannot be trusted"
            ) from None
        if added and entries:
            if entries[-1].index + 1 < start <= snapshot_index + 1:
                entries.clear()  # The entries in between are missing from the log, but the snapshot covers them.
            elif start > entries[-1].index + 1:
                raise make_corruption_error(
                    path, f"entries {entries[-1].index + 1} to {start - 1} are missing", "the log has a gap"
                )
            else:
                del entries[max(start - entries[0].index, 0) :]
        entries += added
        rows.add(seq, first, last)
    if entries and entries[0].index > snapshot_index + 1:
        missing = f"entries {snapshot_index + 1} to {entries[0].index - 1}"
        raise make_corruption_error(
            path, f"{missing} are missing", "neither the snapshot nor the log contains these entries"
        )
    return hard_state, entries if entries and entries[-1].index >= snapshot_index else [], rows
