"""One member's log in memory, with the memberships in it and a record of which part is durable.

Three marks move along the log: `taken` (passed on to be written), `persisted` (known to be durable) and `commit`. The
end of the log may be replaced while it is being written. Every open write records how much of it still counts, so that
its completion never marks a replaced entry as durable. The log never uses the disk, and never replaces a committed
entry.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from swarm.raft.codec import decode_membership
from swarm.raft.errors import InvariantBroken
from swarm.raft.messages import Entry, EntryKind, Index, RaftMembership, SnapshotMeta, Term


class Log:
    """The entries after `base_index`, in order and without a gap."""

    def __init__(self, snapshot: SnapshotMeta, entries: Sequence[Entry], commit: Index) -> None:
        self.snapshot = snapshot
        """The newest durable snapshot. It is sent to followers that need compacted entries."""
        self.base_index, self.base_term = snapshot.index, snapshot.term
        """The last compacted entry. It is never beyond `snapshot.index`, so there is no gap between snapshot and
        log."""
        self._entries: list[Entry] = []
        self.last_index: Index = self.base_index
        """The last entry, or the base when there is none."""
        self._memberships: list[tuple[Index, RaftMembership]] = [(snapshot.index, snapshot.membership)]
        self.membership = snapshot.membership
        """The membership in force: the last one in the log, committed or not (thesis 4.1)."""
        self.voters = snapshot.membership.voters
        """The voters of `membership`, cached because every acknowledgement needs them."""
        self.size_bytes = 0
        """Bytes of data in the entries in memory."""
        self._load(entries)
        self.commit = max(commit, snapshot.index)
        if self.commit > self.last_index:
            raise InvariantBroken(f"the log ends at {self.last_index} but was committed through {self.commit}")
        self.persisted = self.last_index
        """Everything up to here is durable on this member."""
        self._taken = self.last_index
        self._writing: deque[Index] = deque()
        """One mark per open write, oldest first: the last index that is durable once it completes."""

    def _load(self, entries: Sequence[Entry]) -> None:
        kept = [entry for entry in entries if entry.index >= self.base_index]
        if not kept:
            return
        if kept[0].index > self.base_index + 1:
            raise InvariantBroken(f"the log begins at {kept[0].index}, the snapshot ends at {self.base_index}")
        if kept[0].index == self.base_index and kept[0].term != self.base_term:
            return  # The snapshot replaced another history, so the rest of that one is void.
        if entries[0].index <= self.base_index:
            # The first entry on disk becomes the base, since the term of its predecessor is no longer known.
            self.base_index, self.base_term = entries[0].index, entries[0].term
            kept = list(entries[1:])
        for place, entry in enumerate(kept):
            if entry.index != self.base_index + 1 + place:
                raise InvariantBroken(f"the log has {entry.index} where {self.base_index + 1 + place} belongs")
        self.last_index = self.base_index
        self._extend(kept)

    # --- reading ---------------------------------------------------------------------------------------------------
    @property
    def first_index(self) -> Index:
        """The first entry that is not compacted."""
        return self.base_index + 1

    @property
    def last_term(self) -> Term:
        return self._entries[-1].term if self._entries else self.base_term

    def term_at(self, index: Index) -> Term | None:
        """The term of the entry at `index`; None when it is compacted or does not exist yet."""
        place = index - self.base_index - 1
        if 0 <= place < len(self._entries):
            return self._entries[place].term
        return self.base_term if place == -1 else None

    def matches(self, index: Index, term: Term) -> bool:
        """Whether the entry at `index` exists and has this term (paper 5.3, the consistency check)."""
        return self.term_at(index) == term

    def first_difference(self, prev_index: Index, prev_term: Term, entries: Sequence[Entry]) -> Index:
        """The first committed entry here whose term differs from the leader's entry at the same index. 0 when none is
        known."""
        places = [(prev_index, prev_term), *[(entry.index, entry.term) for entry in entries]]
        for index, term in places:
            if index > self.commit:
                break
            if (self.term_at(index) or term) != term:
                return index
        return 0

    def is_up_to_date(self, last_index: Index, last_term: Term) -> bool:
        """Whether a log with this last entry is at least as new as this one (paper 5.4.1)."""
        return (last_term, last_index) >= (self.last_term, self.last_index)

    def slice(self, low: Index, high: Index, bytes_max: int, entries_max: int) -> tuple[Entry, ...]:
        """The entries from `low` to `high`, as far as the limits allow, but at least one if there is any."""
        start = low - self.base_index - 1
        if start < 0:
            raise InvariantBroken(f"entry {low} is compacted, the log begins at {self.first_index}")
        found = self._entries[start : min(high - self.base_index, start + entries_max)]
        size = 0
        for count, entry in enumerate(found):
            size += len(entry.data)
            if size > bytes_max and count:
                return tuple(found[:count])
        return tuple(found)

    def bytes_after(self, index: Index) -> int:
        """Bytes of data in the entries after `index`, which must not be compacted."""
        return sum([len(entry.data) for entry in self._entries[index - self.base_index :]])

    def last_agreeing(self, index: Index, term: Term) -> tuple[Index, Term]:
        """The last index at or before `index` whose term is at most `term`. Two logs may agree up to there.

        One round thereby skips a whole term of conflicting entries, on either side (paper 5.3).
        """
        index = min(index, self.last_index)
        while index > self.base_index and self._entries[index - self.base_index - 1].term > term:
            index -= 1
        return index, self.term_at(index) or 0

    # --- membership ------------------------------------------------------------------------------------------------
    @property
    def membership_index(self) -> Index:
        """The index of the entry with the present membership."""
        return self._memberships[-1][0]

    def membership_at(self, index: Index) -> RaftMembership:
        """The membership as of `index`, which must not be before the snapshot."""
        for since, membership in reversed(self._memberships):
            if since <= index:
                return membership
        raise InvariantBroken(f"the membership as of {index} is forgotten, {self._memberships[0][0]} is the first")

    def _follow_memberships(self) -> None:
        self.membership = self._memberships[-1][1]
        self.voters = self.membership.voters

    # --- growing ---------------------------------------------------------------------------------------------------
    def append(self, entries: Sequence[Entry]) -> None:
        """Add entries that follow the last one (a leader's own)."""
        self._extend(entries)

    def accept(self, prev_index: Index, entries: Sequence[Entry]) -> Index:
        """Take a leader's entries that follow `prev_index`, which must match. Returns the last index that now agrees.

        Entries that already exist stay. A conflict removes the old entry and all that follow it (paper 5.3).
        """
        for place, entry in enumerate(entries):
            if entry.index > self.last_index:
                self._extend(entries[place:])
                break
            if not self.matches(entry.index, entry.term):
                self._truncate(entry.index)
                self._extend(entries[place:])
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
                self._follow_memberships()
        self.size_bytes += size

    def _truncate(self, index: Index) -> None:
        if index <= self.commit:
            raise InvariantBroken(f"entry {index} was to be replaced but {self.commit} is committed")
        place = index - self.base_index - 1
        self.size_bytes -= sum(len(entry.data) for entry in self._entries[place:])
        del self._entries[place:]
        self.last_index = index - 1
        while self._memberships[-1][0] >= index:
            self._memberships.pop()
        self._follow_memberships()
        self._taken = min(self._taken, index - 1)
        self.persisted = min(self.persisted, index - 1)
        self._writing = deque(min(mark, index - 1) for mark in self._writing)

    # --- writing ---------------------------------------------------------------------------------------------------
    @property
    def has_untaken(self) -> bool:
        """Whether there are entries to write."""
        return self._taken < self.last_index

    def take(self) -> tuple[Entry, ...]:
        """The entries to write next, which replace everything on disk from their first index on. Opens a write."""
        taken = tuple(self._entries[max(self._taken - self.base_index, 0) :])
        self._taken = self.last_index
        self._writing.append(self._taken)
        return taken

    def written(self) -> None:
        """Note that the oldest open write is durable."""
        self.persisted = max(self.persisted, self._writing.popleft())

    # --- compaction ------------------------------------------------------------------------------------------------
    def restore(self, meta: SnapshotMeta) -> None:
        """Start over from a leader's snapshot, which is durable once the next write is."""
        if meta.index <= self.commit:
            raise InvariantBroken(f"a snapshot of {meta.index} was to replace a log committed through {self.commit}")
        self.snapshot = meta
        self.base_index, self.base_term = meta.index, meta.term
        self._entries.clear()
        self.last_index = meta.index
        self._memberships = [(meta.index, meta.membership)]
        self._follow_memberships()
        self.size_bytes = 0
        self.commit = self._taken = meta.index
        self.persisted = 0
        self._writing = deque(0 for _ in self._writing)

    def compact(self, through: Index) -> None:
        """Forget the entries up to `through`, which must be covered by a durable snapshot."""
        through = min(through, self.snapshot.index)
        term = self.term_at(through)
        if term is None or through <= self.base_index:
            return
        gone = through - self.base_index
        self.size_bytes -= sum(len(entry.data) for entry in self._entries[:gone])
        del self._entries[:gone]
        self.base_index, self.base_term = through, term
        while len(self._memberships) > 1 and self._memberships[1][0] <= self.snapshot.index:
            self._memberships.pop(0)
