"""Defines Raft's data types: entries, memberships, snapshot metadata, and the messages between members.

Messages are immutable and carry the sender's term at the time they were created. This module contains no protocol
logic.

`RaftId`, `Index` and `Term` are plain ints because they are added and compared on the hot path, and because this
package must not import the model's ID types.
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple, TypeAlias

from attrs import field, frozen

RaftId: TypeAlias = int
"""A member's ID. It is random, never 0, and never reused after the member is removed."""
Index: TypeAlias = int
"""The position of an entry in the log. The first entry has index 1, and 0 is the position before it."""
Term: TypeAlias = int

NO_MEMBER: RaftId = 0
"""The null member ID, used when no vote has been cast or no leader is known."""


class EntryKind(IntEnum):
    """The type of a log entry. The values are persisted, so their meaning must not change."""

    NORMAL = 0
    """Application data, opaque to the Raft core."""
    MEMBERSHIP = 1
    """The complete new membership, encoded by `codec.encode_membership`."""
    EMPTY = 2
    """The no-op entry that a new leader appends so that entries from earlier terms can commit (thesis 6.4)."""


class Entry(NamedTuple):
    """A Raft log entry. The class is a named tuple for speed: a leader creates tens of thousands of entries per second,
    and the codec can pack a tuple directly.
    """

    index: Index  # type: ignore[assignment]  # shadows tuple.index, which nobody calls on an entry
    term: Term
    kind: EntryKind
    data: bytes

    def __repr__(self) -> str:
        """Omit the data, which may contain secrets."""
        return f"Entry({self.index}, term {self.term}, {self.kind.name}, {len(self.data)} bytes)"


@frozen
class HardState:
    """The state that a member must persist (paper, figure 2: currentTerm and votedFor).

    `commit` is only a hint that speeds up a restart. It is saved along with other data and never causes a write by
    itself.
    """

    term: Term = 0
    vote: RaftId = NO_MEMBER
    commit: Index = 0


@frozen
class Member:
    """A member of the Raft cluster. A learner receives entries but does not count toward a quorum (thesis 4.2.1)."""

    raft_id: RaftId
    node_id: str
    address: str
    learner: bool = False


@frozen
class RaftMembership:
    """The members of the Raft cluster, and the removed IDs that must never rejoin it."""

    members: tuple[Member, ...] = ()
    """The current members, sorted by Raft ID, without duplicates."""
    removed: tuple[RaftId, ...] = ()
    """The IDs of removed members, oldest first. Only the last `config.REMOVED_MEMBER_IDS_MAX` are kept."""

    @property
    def voters(self) -> frozenset[RaftId]:
        """The IDs of the members that count toward a quorum."""
        return frozenset(member.raft_id for member in self.members if not member.learner)

    @property
    def ids(self) -> frozenset[RaftId]:
        """IDs of all members, voters and learners."""
        return frozenset(member.raft_id for member in self.members)

    def find(self, raft_id: RaftId) -> Member | None:
        """Return the member with this ID, or None if there is none."""
        return next((member for member in self.members if member.raft_id == raft_id), None)


@frozen
class SnapshotMeta:
    """The metadata of a snapshot: the last entry that it replaces, and the membership as of that entry."""

    index: Index = 0
    term: Term = 0
    membership: RaftMembership = RaftMembership()


@frozen
class RaftSnapshot:
    """A complete snapshot: its metadata and the application data. The data is kept in the same chunks in which it was
    saved.
    """

    meta: SnapshotMeta
    chunks: tuple[bytes, ...] = field(repr=False)


@frozen
class AddLearner:
    """A membership change that adds a learner. The leader promotes it to voter once it has caught up."""

    member: Member


@frozen
class Promote:
    """A membership change that promotes a learner to voter."""

    raft_id: RaftId


@frozen
class Remove:
    """A membership change that removes a member permanently."""

    raft_id: RaftId


@frozen
class UpdateAddress:
    """A membership change that updates a member's address."""

    raft_id: RaftId
    address: str


MembershipChange: TypeAlias = AddLearner | Promote | Remove | UpdateAddress


@frozen
class RaftMessage:
    """A message from one member to another."""

    to: RaftId
    sender: RaftId
    term: Term
    """The sender's term. In a `PreVote`, and in a `PreVoteReply` that grants the vote, this is instead the term in
    which the candidate would campaign.
    """


@frozen
class PreVote(RaftMessage):
    """A request that asks whether the receiver would vote for the sender. It does not change the receiver's state
    (thesis 9.6).
    """

    last_index: Index
    last_term: Term


@frozen
class PreVoteReply(RaftMessage):
    """The reply to `PreVote`."""

    granted: bool


@frozen
class Vote(RaftMessage):
    """The RequestVote RPC (paper 5.2)."""

    last_index: Index
    last_term: Term
    transfer: bool = False
    """True if the election is part of a leadership transfer. Followers then vote even though they have a live leader
    (thesis 3.10, 4.2.3).
    """


@frozen
class VoteReply(RaftMessage):
    """The reply to `Vote`. It is sent only after the vote is durable."""

    granted: bool


@frozen
class Append(RaftMessage):
    """The AppendEntries RPC (paper 5.3). The entries directly follow (`prev_index`, `prev_term`)."""

    prev_index: Index
    prev_term: Term
    commit: Index
    entries: tuple[Entry, ...]


@frozen
class AppendReply(RaftMessage):
    """The reply to `Append`. An acceptance is sent once the entries are durable. A rejection is sent immediately and
    includes a hint (thesis 2.1, paper 5.3).
    """

    index: Index
    """On acceptance, the index up to which the log is durable and matches the leader's. On rejection, the `prev_index`
    that did not match.
    """
    rejected: bool = False
    hint_index: Index = 0
    """On rejection, the highest index at which the logs could still match."""
    hint_term: Term = 0
    """On rejection, the term of the entry at `hint_index`."""


@frozen
class Heartbeat(RaftMessage):
    """A heartbeat from the leader. `round` identifies the ReadIndex round (thesis 6.4) and is echoed in the reply."""

    commit: Index
    """The leader's commit index, capped at the receiver's match index."""
    round: int


@frozen
class HeartbeatReply(RaftMessage):
    """The reply to `Heartbeat`. It confirms that the sender knew of no newer leader when it replied."""

    round: int
    last_index: Index = -1
    """The sender's last log index, or -1 if it is not reported. If the value is lower than an index that the sender has
    already acknowledged, the sender's disk has lost writes.
    """
    differs_at: Index = 0
    """The index of the first entry that is committed on the sender but missing from the leader's log, or 0 if there is
    none.
    """


@frozen
class Commit(RaftMessage):
    """A message that tells a member the leader's new commit index, because reads on that member are waiting for it. The
    message has no reply.
    """

    commit: Index
    """The leader's commit index, capped at the receiver's match index."""


@frozen
class SnapshotChunk(RaftMessage):
    """One chunk of a snapshot. The leader sends a snapshot when a member needs entries that have already been compacted
    (paper 7, thesis 5).
    """

    meta: SnapshotMeta
    number: int
    """The zero-based position of this chunk in the snapshot."""
    total: int
    """The number of chunks, at least 1."""
    data: bytes = field(repr=False)


@frozen
class SnapshotReply(RaftMessage):
    """The reply to `SnapshotChunk`, reporting how much of the snapshot has been received."""

    index: Index
    """The `meta.index` of the snapshot that this reply refers to."""
    next_number: int
    """The number of the first missing chunk."""
    gap: bool = False
    """True if a later chunk arrived while chunk `next_number` was still missing. The leader should then resend the
    chunks from `next_number` onward.
    """
    installed: bool = False
    """True if all chunks have been received and are durable."""


@frozen
class ReadRequest(RaftMessage):
    """A follower's request to the leader for a read index (thesis 6.4)."""

    context: int


@frozen
class ReadReply(RaftMessage):
    """The reply to `ReadRequest`. The read is linearizable once the receiver has applied the log up to `index`."""

    context: int
    index: Index


@frozen
class TimeoutNow(RaftMessage):
    """A leadership transfer message that tells the receiver to start an election immediately (thesis 3.10)."""


@frozen
class Removed(RaftMessage):
    """A notice that the receiver's removal from the cluster has been committed."""
