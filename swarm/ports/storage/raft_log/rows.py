"""The rows of `log.db`, which give the log when they are read in order.

A row has the whole hard state and the entries of one batch. It replaces the entries of earlier rows from its first index
on, so each row counts up to an index that later rows can only lower.
"""

from __future__ import annotations

import sqlite3
from collections import deque
from collections.abc import Sequence
from itertools import islice, takewhile
from pathlib import Path

from attrs import frozen

from swarm.ports.storage.raft_log.errors import damaged
from swarm.ports.storage.raft_log.records import BadRecord, place_of, unpack_record
from swarm.ports.storage.seal import SealBroken, Sealer
from swarm.raft.messages import Entry, HardState, Index


@frozen
class Row:
    """A stored row, and the last index of the log after it, unless later rows replaced that."""

    seq: int
    end: Index


class Rows:
    """The rows that are stored, oldest first. The newest one always stays, since it holds the hard state."""

    def __init__(self) -> None:
        self.next_seq = 1
        self._rows: deque[Row] = deque()

    @property
    def end(self) -> Index:
        """The last index of the log; 0 for a log without entries."""
        return self._rows[-1].end if self._rows else 0

    def add(self, seq: int, first: Index, last: Index) -> None:
        """Note a new row with these entries; `first` is above `last` when it has none."""
        self.next_seq = seq + 1
        if first > last:
            self._rows.append(Row(seq, self.end))
            return
        replaced: list[Row] = []
        while self._rows and self._rows[-1].end >= first:
            replaced.append(self._rows.pop())
        self._rows.extend(Row(old.seq, first - 1) for old in reversed(replaced))
        self._rows.append(Row(seq, last))

    def ended_before(self, index: Index, most: int) -> Sequence[Row]:
        """The oldest rows whose entries all lie before this index, up to `most` of them."""
        old = islice(self._rows, min(len(self._rows) - 1, most)) if self._rows else ()
        return list(takewhile(lambda row: row.end < index, old))

    def drop(self, count: int) -> None:
        """Forget the oldest rows."""
        for _ in range(count):
            self._rows.popleft()

    def clear(self) -> None:
        """Forget all rows. Their numbers are not used again."""
        self._rows.clear()


def read_rows(
    db: sqlite3.Connection, path: Path, sealer: Sealer, snapshot: Index
) -> tuple[HardState, list[Entry], Rows]:
    """The log in `db`: it has to continue the snapshot, which ends at this index, and to have no gap.

    Raises `LogDamaged`, which names the file at `path`.
    """
    hard_state, rows = HardState(), Rows()
    entries: list[Entry] = []
    for at, (seq, first, last, record) in enumerate(db.execute("SELECT * FROM records ORDER BY seq")):
        span = f"entries {first} to {last}" if first <= last else "the hard state"
        if at and seq != rows.next_seq:
            raise damaged(path, f"rows {rows.next_seq} to {seq - 1} are missing", f"so are entries before {first}")
        try:
            hard_state, start, added = unpack_record(sealer.open(record, place_of(seq, first, last)))
        except (SealBroken, BadRecord) as error:
            raise damaged(path, f"row {seq} ({span}): {error}", f"{span} and what follows cannot be trusted") from None
        if added and entries:
            if entries[-1].index + 1 < start <= snapshot + 1:
                entries.clear()  # the log had lost what follows them, and the snapshot has it
            elif start > entries[-1].index + 1:
                raise damaged(path, f"entries {entries[-1].index + 1} to {start - 1} are missing", "the log has a gap")
            else:
                del entries[max(start - entries[0].index, 0) :]
        entries += added
        rows.add(seq, first, last)
    if entries and entries[0].index > snapshot + 1:
        missing = f"entries {snapshot + 1} to {entries[0].index - 1}"
        raise damaged(path, f"{missing} are missing", "neither the snapshot nor the log has them")
    return hard_state, entries if entries and entries[-1].index >= snapshot else [], rows
