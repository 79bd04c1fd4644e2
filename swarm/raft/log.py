"""Holds a member's in-memory Raft log, the memberships it contains, and how much of it is durable.

Three indexes advance along the log: `_write_index` (handed out for writing), `persisted` (known to be durable) and
`commit`. The tail of the log may be replaced while it is being written. Each in-flight write therefore records how much
of it is still valid, so that its completion never marks a replaced entry as durable. This module does no disk I/O and
never replaces a committed entry.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from swarm.raft.codec import decode_membership
from swarm.raft.errors import InvariantBroken
from swarm.raft.messages import Entry, EntryKind, Index, RaftMembership, SnapshotMeta, Term


class Log:
    """The in-memory Raft log: the contiguous entries after `base_index`."""

    def __init__(self, snapshot: SnapshotMeta, entries: Sequence[Entry], commit: Index) -> None:
        self.snapshot = snapshot
        """The latest durable snapshot. It is sent to followers that need compacted entries."""
        self.base_index, self.base_term = snapshot.index, snapshot.term
        """The index and term of the last compacted entry. The index never exceeds `snapshot.index`, so there is no gap
        between the snapshot and the log.
        """
        self._entries: list[Entry] = []
        self.last_index: Index = self.base_index
        """The index of the last entry, or `base_index` if the log is empty."""
        self._memberships: list[tuple[Index, RaftMembership]] = [(snapshot.index, snapshot.membership)]
        self.membership = snapshot.membership
        """The effective membership: the latest one in the log, whether or not it is committed (thesis 4.1)."""
        self.voters = snapshot.membership.voters
        """The voters of `membership`, cached because they are needed for every acknowledgment."""
        self.size_bytes = 0
        """The total size of the data in the in-memory entries."""
        self._load_entries(entries)
        self.commit = max(commit, snapshot.index)
        if self.commit > self.last_index:
            raise InvariantBroken(
                f"the log ends at index {self.last_index} but was committed through index {self.commit}"
            )
        self.persisted = self.last_index
        """The highest index that is durable on this member."""
        self._write_index = self.last_index
        self._inflight_writes: deque[Index] = deque()
        """For each in-flight write, oldest first, the last index that will be durable when it completes."""

    def _load_entries(self, entries: Sequence[Entry]) -> None:
        retained_entries = [entry for entry in entries if entry.index >= self.base_index]
        if not retained_entries:
            return
        if retained_entries[0].index > self.base_index + 1:
            raise InvariantBroken(
                f"the log begins at index {retained_entries[0].index}, but the snapshot ends at index {self.base_index}"
            )
        if retained_entries[0].index == self.base_index and retained_entries[0].term != self.base_term:
            return  # The snapshot superseded a conflicting log, so the remaining entries are invalid.
        if entries[0].index <= self.base_index:
            # The first entry on disk becomes the base, since the term of its predecessor is no longer known.
            self.base_index, self.base_term = entries[0].index, entries[0].term
            retained_entries = list(entries[1:])
        for offset, entry in enumerate(retained_entries):
            if entry.index != self.base_index + 1 + offset:
                raise InvariantBroken(
                    f"the log has entry {entry.index} where entry {self.base_index + 1 + offset} was expected"
                )
        self.last_index = self.base_index
        self._extend(retained_entries)

    # --- reading ---------------------------------------------------------------------------------------------------
    @property
    def first_index(self) -> Index:
        """The index of the first entry that has not been compacted."""
        return self.base_index + 1

    @property
    def last_term(self) -> Term:
        return self._entries[-1].term if self._entries else self.base_term

    def term_at(self, index: Index) -> Term | None:
        """Return the term of the entry at `index`, or None if the entry is compacted or does not exist yet."""
        offset = index - self.base_index - 1
        if 0 <= offset < len(self._entries):
            return self._entries[offset].term
        return self.base_term if offset == -1 else None

    def matches(self, index: Index, term: Term) -> bool:
        """Return True if the entry at `index` exists and has this term (the consistency check, paper 5.3)."""
        return self.term_at(index) == term

    def find_committed_conflict(self, prev_index: Index, prev_term: Term, entries: Sequence[Entry]) -> Index:
        """Compare the leader's entries with the committed entries in this log. Return the first index at which their
        terms differ, or 0 if no conflict is found.
        """
        positions = [(prev_index, prev_term), *[(entry.index, entry.term) for entry in entries]]
        for index, term in positions:
            if index > self.commit:
                break
            # A compacted entry has no known term and is assumed to match.
            if (self.term_at(index) or term) != term:
                return index
        return 0

    def is_up_to_date(self, last_index: Index, last_term: Term) -> bool:
        """Return True if a log with the given last entry is at least as up to date as this one (paper 5.4.1)."""
        return (last_term, last_index) >= (self.last_term, self.last_index)

    def slice(self, low: Index, high: Index, bytes_max: int, entries_max: int) -> tuple[Entry, ...]:
        """Return the entries from `low` to `high` inclusive, cut off at the limits. The first entry is returned even if
        it exceeds `bytes_max`.
        """
        start = low - self.base_index - 1
        if start < 0:
            raise InvariantBroken(f"entry {low} is compacted; the log begins at index {self.first_index}")
        entries = self._entries[start : min(high - self.base_index, start + entries_max)]
        size = 0
        for count, entry in enumerate(entries):
            size += len(entry.data)
            if size > bytes_max and count:
                return tuple(entries[:count])
        return tuple(entries)

    def count_bytes_after(self, index: Index) -> int:
        """Return the total data size of the entries after `index`, which must not be compacted."""
        return sum([len(entry.data) for entry in self._entries[index - self.base_index :]])

    def find_conflict_by_term(self, index: Index, term: Term) -> tuple[Index, Term]:
        """Return the index and term of the last entry that is at or before `index` and has a term of at most `term`.
        This is the last point at which the leader's and the follower's logs could match.

        This lets either side skip a whole term of conflicting entries in one round trip (paper 5.3).
        """
        index = min(index, self.last_index)
        while index > self.base_index and self._entries[index - self.base_index - 1].term > term:
            index -= 1
        return index, self.term_at(index) or 0

    # --- membership ------------------------------------------------------------------------------------------------
    @property
    def membership_index(self) -> Index:
        """The index of the entry that holds the current membership."""
        return self._memberships[-1][0]

    def membership_at(self, index: Index) -> RaftMembership:
        """Return the membership as of `index`, which must not precede the snapshot."""
        for since, membership in reversed(self._memberships):
            if since <= index:
                return membership
        raise InvariantBroken(
            f"the membership as of index {index} was compacted; the oldest known membership is at index {self._memberships[0][0]}"
        )

    def _refresh_membership(self) -> None:
        self.membership = self._memberships[-1][1]
        self.voters = self.membership.voters

    # --- appending -------------------------------------------------------------------------------------------------
    def append(self, entries: Sequence[Entry]) -> None:
        """Append the leader's own new entries, which must directly follow the last entry."""
        self._extend(entries)

    def append_from_leader(self, prev_index: Index, entries: Sequence[Entry]) -> Index:
        """Append the leader's entries after `prev_index`, which must already match. Return the last index known to
        match the leader's log.

        Entries that are already present are kept. A conflict removes the existing entry and all that follow it (paper
        5.3).
        """
        for offset, entry in enumerate(entries):
            if entry.index > self.last_index:
                self._extend(entries[offset:])
                break
            if not self.matches(entry.index, entry.term):
                self._truncate(entry.index)
                self._extend(entries[offset:])
                break
        return prev_index + len(entries)

    def _extend(self, entries: Sequence[Entry]) -> None:
        self._entries.extend(entries)
        self.last_index += len(entries)
        size = 0
        for entry in entries:
            size += len(entry.data)
            if entry.kind is EntryKind.MEMBERSHIP and entry.index > self._memberships[-1][0]:
                self._memberships.append((entry.index, decode_membership(entry.data)))
                self._refresh_membership()
        self.size_bytes += size

    def _truncate(self, index: Index) -> None:
        if index <= self.commit:
            raise InvariantBroken(f"cannot replace entry {index}: the log is committed through index {self.commit}")
        offset = index - self.base_index - 1
        self.size_bytes -= sum(len(entry.data) for entry in self._entries[offset:])
        del self._entries[offset:]
        self.last_index = index - 1
        while self._memberships[-1][0] >= index:
            self._memberships.pop()
        self._refresh_membership()
        # Writes in flight may contain the removed entries. Their completion must not mark the replacements durable.
        self._write_index = min(self._write_index, index - 1)
        self.persisted = min(self.persisted, index - 1)
        self._inflight_writes = deque(min(mark, index - 1) for mark in self._inflight_writes)

    # --- writing ---------------------------------------------------------------------------------------------------
    @property
    def has_entries_to_write(self) -> bool:
        """True if some entries have not yet been handed out for writing."""
        return self._write_index < self.last_index

    def start_write(self) -> tuple[Entry, ...]:
        """Start a write and return its entries. They replace everything on disk from their first index onward."""
        entries = tuple(self._entries[max(self._write_index - self.base_index, 0) :])
        self._write_index = self.last_index
        self._inflight_writes.append(self._write_index)
        return entries

    def finish_write(self) -> None:
        """Record that the oldest in-flight write is durable."""
        self.persisted = max(self.persisted, self._inflight_writes.popleft())

    # --- compaction ------------------------------------------------------------------------------------------------
    def restore(self, meta: SnapshotMeta) -> None:
        """Reset the log to a snapshot from the leader. The snapshot becomes durable with the next write."""
        if meta.index <= self.commit:
            raise InvariantBroken(
                f"a snapshot at index {meta.index} cannot replace a log committed through index {self.commit}"
            )
        self.snapshot = meta
        self.base_index, self.base_term = meta.index, meta.term
        self._entries.clear()
        self.last_index = meta.index
        self._memberships = [(meta.index, meta.membership)]
        self._refresh_membership()
        self.size_bytes = 0
        self.commit = self._write_index = meta.index
        # Nothing is durable until the snapshot is saved, and writes in flight belong to the discarded log.
        self.persisted = 0
        self._inflight_writes = deque(0 for _ in self._inflight_writes)

    def compact(self, last_discarded_index: Index) -> None:
        """Discard the entries up to `last_discarded_index`, which must be covered by a durable snapshot."""
        last_discarded_index = min(last_discarded_index, self.snapshot.index)
        term = self.term_at(last_discarded_index)
        if term is None or last_discarded_index <= self.base_index:
            return
        count = last_discarded_index - self.base_index
        self.size_bytes -= sum(len(entry.data) for entry in self._entries[:count])
        del self._entries[:count]
        self.base_index, self.base_term = last_discarded_index, term
        while len(self._memberships) > 1 and self._memberships[1][0] <= self.snapshot.index:
            self._memberships.pop(0)
